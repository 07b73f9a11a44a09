//! `godwit elect`: the holder of a lock as a leader.

use std::io::{self, Write};

use bytes::Bytes;
use client::{Leader, Lock, LockError};
use serde_json::json;

use super::flags::{ElectVerb, LeaderArgs};
use crate::VerbError;
use crate::calls::connect;
use crate::cli::ConnectArgs;
use crate::commands::lock::command::{CALL_TIMEOUT, failed, lock};
use crate::output::notice;
use crate::text::{escaped, octets};

/// Returns the exit code.
pub(crate) async fn elect(
    connect: &ConnectArgs,
    verb: ElectVerb,
    out: &mut dyn Write,
) -> Result<u8, VerbError> {
    match verb {
        ElectVerb::Campaign(args) => lock(connect, args, out).await,
        ElectVerb::Leader(args) => {
            let key = args.encoding.decode(&args.name)?;
            let leader = open(connect, &key)
                .await?
                .leader()
                .await
                .map_err(|error| failed(&key, error))?;
            writeln!(out, "{}", line(&args, leader.as_ref()))?;
            Ok(if leader.is_some() { 0 } else { 2 })
        }
        ElectVerb::Observe(args) => observe(connect, &args).await,
        ElectVerb::Proclaim { term, value } => {
            let (key, value) = (term.encoding.decode(&term.name)?, term.encoding.decode(&value)?);
            let proclaimed = open(connect, &key)
                .await?
                .proclaim(term.token, value, Bytes::new())
                .await;
            exit_code(&key, proclaimed.map(|()| true))
        }
        ElectVerb::Resign(term) => {
            let key = term.encoding.decode(&term.name)?;
            exit_code(&key, open(connect, &key).await?.resign(term.token).await)
        }
    }
}

async fn open(connect: &ConnectArgs, key: &Bytes) -> Result<Lock, VerbError> {
    Ok(connect::client_of(connect, None, CALL_TIMEOUT)
        .await?
        .lock(key.clone()))
}

/// Ends when the reader of standard output has gone.
async fn observe(connect: &ConnectArgs, args: &LeaderArgs) -> Result<u8, VerbError> {
    let key = args.encoding.decode(&args.name)?;
    let mut observer = open(connect, &key).await?.observe();
    loop {
        let leader = observer.next().await.map_err(|error| failed(&key, error))?;
        match writeln!(io::stdout(), "{}", line(args, leader.as_ref())) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(0),
            written => written?,
        }
    }
}

fn line(args: &LeaderArgs, leader: Option<&Leader>) -> String {
    let document = |leader: &Leader| json!({"token": leader.token, "value": octets(&leader.value)});
    match leader {
        _ if args.json => json!({"leader": leader.map(document)}).to_string(),
        Some(leader) => format!("{}\t{}", leader.token, escaped(&leader.value)),
        None => "no leader".to_owned(),
    }
}

fn exit_code(key: &[u8], was_leader: Result<bool, LockError>) -> Result<u8, VerbError> {
    match was_leader {
        Ok(true) => Ok(0),
        Ok(false) | Err(LockError::NotHeld) => {
            notice(LockError::NotHeld.to_string());
            Ok(2)
        }
        Err(error) => Err(failed(key, error)),
    }
}
