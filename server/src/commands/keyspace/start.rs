//! What `keyspace create` says while the new keyspace does not serve.

use std::time::Duration;

use client::{AdminClient, Alarms};

use crate::calls::{connect, probe, stale};
use crate::cli::ConnectArgs;
use crate::commands::security;
use crate::text;

const INTERVAL: Duration = Duration::from_secs(3);

/// Prints each new reason for the wait, if a keyspace is being `created`.
pub(super) async fn report_wait(hosts: &ConnectArgs, created: Option<&str>) -> ! {
    let admin = connect::operator_from(security::client_config(&hosts.connect));
    let (Some(name), Ok(admin)) = (created, admin) else {
        std::future::pending::<!>().await
    };
    let (admin, mut reported) = (stale::for_display(&admin), String::new());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let reason = reason(&admin, name).await;
        if reason != reported {
            crate::output::notice(format!(
                "waiting for keyspace {name}: {}",
                text::escaped(reason.as_bytes())
            ));
            reported = reason;
        }
    }
}

/// The alarm of the keyspace's shard, or of the placement group.
async fn reason(admin: &AdminClient, name: &str) -> String {
    let hosts = match admin.hosts().await {
        Ok(reply) => reply.hosts,
        Err(error) => return error.to_string(),
    };
    let (replies, _) = probe::call_each(admin, &hosts, |address| admin.usage_of(address)).await;
    let alarms = Alarms::merge(replies.iter().map(|(_, reply)| reply)).listed;
    let explains = |alarm: &client::proto::Alarm| {
        alarm.kind == "NOCONTROLLER" || alarm.shard.as_ref().is_some_and(|shard| shard.keyspace == name)
    };
    let alarm = alarms.into_iter().find(explains);
    alarm.map_or_else(|| "its shard has no leader yet".to_owned(), |alarm| alarm.detail)
}
