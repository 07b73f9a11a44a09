//! The wait of every command that confines keys to regions.

use std::time::Duration;

use client::Confined;
use tokio::time::Instant;

use super::connect::operator_of;
use crate::VerbError;
use crate::cli::ConnectArgs;
use crate::output::notice;
use crate::text::{counted, escaped};

/// A rule that holds sooner is not reported on.
const FIRST_REPORT: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns once the rules of the keys hold, and prints its progress.
pub(crate) async fn wait(connect: &ConnectArgs, keys: Confined) -> Result<(), VerbError> {
    let mut report_at = Instant::now() + FIRST_REPORT;
    let admin = operator_of(&connect.connect)?;
    let waiting = admin.wait_until_confined(keys, |progress| {
        if Instant::now() >= report_at {
            report_at = Instant::now() + REPORT_INTERVAL;
            notice(format!(
                "the rule does not hold yet: {} left, waiting for {}",
                counted(progress.shards_left, "shard"),
                escaped(progress.waits_for.as_bytes())
            ));
        }
    });
    Ok(Box::pin(waiting).await?)
}
