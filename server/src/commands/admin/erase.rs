//! `godwit admin erase`: has every host remove from its files what was deleted or overwritten before.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::{EraseReply, ErasureState, HostErasure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::command::Operator;
use super::flags::EraseArgs;
use super::listing::Report;
use crate::output::notice;
use crate::text::{self, escaped, numbers, words};
use crate::{Exit, VerbError};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Consecutive polls that may miss a host, or fail, before it counts as unreached.
const MISSES_MAX: u32 = 6;

impl Operator<'_> {
    pub(crate) async fn erase(&self, args: EraseArgs) -> Result<Report, VerbError> {
        // JSON readers keep integers exact up to 2^53.
        let id = args.resume.unwrap_or_else(|| rand::random_range(1..1 << 53));
        let mut reply = self.calls.erase(id).await.map_err(self.failed())?;
        let deadline = Instant::now() + Duration::from_secs(args.timeout);
        let (mut misses, mut reported) = (0, BTreeMap::new());
        while args.wait && Instant::now() < deadline {
            let running = named(&reply.hosts, ErasureState::Running);
            if running.is_none()
                && (misses >= MISSES_MAX || named(&reply.hosts, ErasureState::Unreached).is_none())
            {
                break;
            }
            announce(&reply.hosts, &mut reported);
            sleep(POLL_INTERVAL).await;
            match self.calls.erase(id).await {
                Ok(next) => {
                    reply = next;
                    misses = if running.is_some() { 0 } else { misses + 1 };
                }
                Err(_) if misses < MISSES_MAX => misses += 1,
                Err(error) => return Err(self.failed()(error)),
            }
        }
        Ok(report(&reply, id, &args))
    }
}

/// Says what hosts wait for, each kind of wait at once and then at intervals.
fn announce(hosts: &[HostErasure], reported: &mut BTreeMap<String, Instant>) {
    for host in hosts.iter().filter(|host| host.state() == ErasureState::Running) {
        let kind = host.reason.replace(char::is_numeric, "");
        if reported
            .get(&kind)
            .is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL)
        {
            reported.insert(kind, Instant::now());
            notice(format!(
                "host {}: {}",
                host.host_id,
                escaped(host.reason.as_bytes())
            ));
        }
    }
}

/// The hosts in a state, as in `host 1, host 3`.
fn named(hosts: &[HostErasure], state: ErasureState) -> Option<String> {
    let hosts = hosts.iter().filter(|host| host.state() == state);
    let names = Vec::from_iter(hosts.map(|host| format!("host {}", host.host_id)));
    (!names.is_empty()).then(|| names.join(", "))
}

fn state_name(host: &HostErasure) -> &'static str {
    match host.state() {
        ErasureState::Unreached => "unreached",
        ErasureState::Running => "running",
        ErasureState::Done => "done",
        ErasureState::Failed => "failed",
    }
}

fn report(reply: &EraseReply, id: u64, args: &EraseArgs) -> Report {
    let (hosts, resume) = (
        &reply.hosts[..],
        format!("`godwit admin erase --wait --resume {id}`"),
    );
    let columns = [numbers("host"), words("address"), words("state"), words("reason")];
    let row = |host: &HostErasure| {
        [
            host.host_id.to_string(),
            escaped(host.address.as_bytes()),
            state_name(host).to_owned(),
            escaped(host.reason.as_bytes()),
        ]
    };
    let document = |host: &HostErasure| {
        json!({
            "host_id": host.host_id,
            "address": host.address,
            "state": state_name(host),
            "reason": (!host.reason.is_empty()).then_some(&host.reason),
        })
    };
    let mut lines = vec![text::table(columns, hosts.iter().map(row))];
    lines.extend(named(hosts, ErasureState::Running).map(|hosts| match args.wait {
        true => format!(
            "still running after {} s: {hosts}. The erasure continues; {resume} waits for it",
            args.timeout
        ),
        false => format!("the erasure continues; {resume} waits for it"),
    }));
    lines.extend(named(hosts, ErasureState::Unreached).map(|hosts| {
        format!(
            "not reached: {hosts}. Deleted data may remain there. Run `godwit admin erase --wait` again once they are \
             back, or decommission them and wipe their disks"
        )
    }));
    lines.extend(named(hosts, ErasureState::Failed).map(|hosts| {
        format!(
            "failed: {hosts}. Deleted data may remain there. Remove the cause, and run the command again. If the cause is a \
             keyspace's history, compact it and run {resume}"
        )
    }));
    let is_done = |host: &HostErasure| host.state() == ErasureState::Done;
    if hosts.iter().all(is_done) {
        lines
            .push("no host's files hold what was deleted or overwritten before the erasure began".to_owned());
        lines.push(escaped(reply.remains.as_bytes()));
    }
    let is_well = |host: &HostErasure| is_done(host) || (!args.wait && host.state() == ErasureState::Running);
    Report {
        text: lines.join("\n"),
        document: json!({
            "id": id,
            "done": hosts.iter().all(is_done),
            "hosts": Vec::from_iter(hosts.iter().map(document)),
            "remains": reply.remains,
        }),
        exit: if hosts.iter().all(is_well) {
            Exit::Ok
        } else {
            Exit::Unsound
        },
    }
}

#[cfg(test)]
mod tests {
    use ErasureState::{Done, Failed, Running, Unreached};

    use super::*;

    fn hosts(states: [ErasureState; 2]) -> Vec<HostErasure> {
        let host = |(host_id, state): (u64, ErasureState)| HostErasure {
            host_id,
            state: state.into(),
            ..HostErasure::default()
        };
        (1..).zip(states).map(host).collect()
    }

    #[test]
    fn a_host_that_may_keep_data_is_named_and_fails_the_command() {
        for (state, wait, exit, words) in [
            (Done, true, Exit::Ok, "backups"),
            (Running, false, Exit::Ok, "--resume 7"),
            (Running, true, Exit::Unsound, "after 9 s: host 2."),
            (Unreached, true, Exit::Unsound, "not reached: host 2."),
            (Failed, false, Exit::Unsound, "failed: host 2."),
        ] {
            let reply = EraseReply {
                hosts: hosts([Done, state]),
                remains: "backups".to_owned(),
            };
            let report = report(
                &reply,
                7,
                &EraseArgs {
                    wait,
                    timeout: 9,
                    resume: None,
                },
            );
            assert_eq!(report.exit, exit, "{state:?}");
            assert!(report.text.contains(words), "{}", report.text);
        }
    }
}
