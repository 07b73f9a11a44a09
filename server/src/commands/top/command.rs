//! `godwit top`: looks at all hosts again and again, and shows what happened in between.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use client::proto::{MigrationsRequest, ShardsRequest};
use storage::clock::Clock;

use super::flags::TopArgs;
use super::frame::{Look, frame};
use crate::calls::{connect, probe};
use crate::cli::ConnectArgs;
use crate::commands::serve::SystemClock;
use crate::{Exit, VerbError};

/// Another screen, no cursor, and lines cut where the screen ends; and back.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// To the first line; what is left of one; what is left of the screen.
const TOP: &str = "\x1b[H";
const REST_OF_LINE: &str = "\x1b[K";
const REST_OF_SCREEN: &str = "\x1b[J";

/// Shows frames until it is interrupted, or one.
///
/// # Errors
/// When no host answers, or there is neither a terminal nor `--once`.
pub async fn top(connect: &ConnectArgs, args: &TopArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let watcher = Watcher {
        connect,
        migrations: args.migrations,
    };
    let pause = Duration::from_millis(args.interval);
    let first = watcher.look().await?;
    if args.once {
        tokio::time::sleep(pause).await;
        writeln!(out, "{}", frame(&first, &watcher.look().await?))?;
        return Ok(Exit::Ok);
    }
    if !std::io::stdout().is_terminal() {
        return Err(VerbError::NoTerminal);
    }
    write!(out, "{ENTER}")?;
    out.flush()?;
    let shown = tokio::select! {
        shown = watcher.show(first, pause, out) => shown,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    // The terminal is given back whatever happened.
    write!(out, "{LEAVE}")?;
    out.flush()?;
    shown.map(|()| Exit::Ok)
}

struct Watcher<'a> {
    connect: &'a ConnectArgs,
    migrations: u32,
}

impl Watcher<'_> {
    async fn show(&self, first: Look, pause: Duration, out: &mut dyn Write) -> Result<(), VerbError> {
        let mut before = first;
        loop {
            tokio::time::sleep(pause).await;
            let now = self.look().await?;
            write!(out, "{TOP}")?;
            for line in frame(&before, &now).lines() {
                write!(out, "{line}{REST_OF_LINE}\r\n")?;
            }
            write!(out, "{REST_OF_SCREEN}")?;
            out.flush()?;
            before = now;
        }
    }

    /// Asks everything; hosts that do not answer are left out.
    async fn look(&self) -> Result<Look, VerbError> {
        let calls = connect::operator_for_display(self.connect).await?;
        let request = MigrationsRequest {
            include_ended: false,
            limit: self.migrations,
        };
        // At once, since each call waits for seconds while the placement group has no quorum.
        let (status, hosts, shards, migrations, limits) = tokio::try_join!(
            Box::pin(calls.status()),
            Box::pin(calls.hosts()),
            Box::pin(calls.shards(ShardsRequest::default())),
            Box::pin(calls.migrations(request)),
            Box::pin(calls.limits())
        )
        .map_err(connect::failed(self.connect, "godwit admin status"))?;
        let hosts = hosts.hosts;
        let ((usage, _), (loads, _)) = tokio::join!(
            probe::call_each(&calls, &hosts, |address| calls.usage_of(address)),
            probe::call_each(&calls, &hosts, |address| calls.load_of(address))
        );
        Ok(Look {
            at_ms: SystemClock.now_ms(),
            status,
            hosts,
            shards: shards.shards,
            migrations: migrations.migrations,
            limits: limits.limits.unwrap_or_default(),
            usage: usage.into_iter().collect(),
            loads: loads.into_iter().collect(),
        })
    }
}
