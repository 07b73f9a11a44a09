//! `godwit admin erase`: has every host remove from its files what is past its retention.

use std::time::Duration;

use client::proto::{ErasureState, HostErasure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::admin::Operator;
use super::listing::Report;
use super::text::{self, escaped, numbers, words};
use super::{Exit, VerbError};
use crate::cli::EraseArgs;
use crate::output::notice;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Consecutive polls that may miss a host, or fail, before it counts as unreached.
const MISSES_MAX: u32 = 6;

impl Operator<'_> {
    pub(super) async fn erase(&self, args: EraseArgs) -> Result<Report, VerbError> {
        let id = rand::random_range(1..=u64::MAX);
        let mut hosts = self.calls.erase(id).await.map_err(self.failed())?.hosts;
        let deadline = Instant::now() + Duration::from_secs(args.timeout);
        let (mut misses, mut reported) = (0, Instant::now());
        while args.wait && Instant::now() < deadline {
            let running = named(&hosts, ErasureState::Running);
            if running.is_none() && (misses >= MISSES_MAX || named(&hosts, ErasureState::Unreached).is_none())
            {
                break;
            }
            if let Some(running) = running
                .as_ref()
                .filter(|_| reported.elapsed() >= PROGRESS_INTERVAL)
            {
                reported = Instant::now();
                notice(format!("still erasing: {running}"));
            }
            sleep(POLL_INTERVAL).await;
            match self.calls.erase(id).await {
                Ok(reply) => {
                    hosts = keeping_done(&hosts, reply.hosts);
                    misses = if running.is_some() { 0 } else { misses + 1 };
                }
                Err(_) if misses < MISSES_MAX => misses += 1,
                Err(error) => return Err(self.failed()(error)),
            }
        }
        Ok(report(&hosts, &args))
    }
}

/// A host that has finished stays so, even if it stops answering.
fn keeping_done(old: &[HostErasure], new: Vec<HostErasure>) -> Vec<HostErasure> {
    let done = |id: u64| {
        old.iter()
            .find(|it| it.host_id == id && it.state() == ErasureState::Done)
    };
    Vec::from_iter(
        new.into_iter()
            .map(|host| done(host.host_id).cloned().unwrap_or(host)),
    )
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

fn report(hosts: &[HostErasure], args: &EraseArgs) -> Report {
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
            "still running after {} s: {hosts}. The erasure continues",
            args.timeout
        ),
        false => "the erasure continues; `godwit admin erase --wait` starts one and waits for it".to_owned(),
    }));
    lines.extend(named(hosts, ErasureState::Unreached).map(|hosts| {
        format!(
            "not reached: {hosts}. Deleted data may remain there. Run `godwit admin erase --wait` again once they are \
             back, or decommission them and wipe their disks"
        )
    }));
    lines.extend(named(hosts, ErasureState::Failed).map(|hosts| {
        format!(
            "failed: {hosts}. Deleted data may remain there. Remove the cause, and run `godwit admin erase --wait` again"
        )
    }));
    let is_done = |host: &HostErasure| host.state() == ErasureState::Done;
    let is_well = |host: &HostErasure| is_done(host) || (!args.wait && host.state() == ErasureState::Running);
    Report {
        text: lines.join("\n"),
        document: json!({ "done": hosts.iter().all(is_done), "hosts": Vec::from_iter(hosts.iter().map(document)) }),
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
            (Done, true, Exit::Ok, "done"),
            (Running, false, Exit::Ok, "continues"),
            (Running, true, Exit::Unsound, "after 9 s: host 2."),
            (Unreached, true, Exit::Unsound, "not reached: host 2."),
            (Failed, false, Exit::Unsound, "failed: host 2."),
        ] {
            let report = report(&hosts([Done, state]), &EraseArgs { wait, timeout: 9 });
            assert_eq!(report.exit, exit, "{state:?}");
            assert!(report.text.contains(words), "{}", report.text);
        }
    }

    #[test]
    fn a_host_that_has_finished_stays_so() {
        let merged = keeping_done(&hosts([Done, Running]), hosts([Unreached, Unreached]));
        assert_eq!(merged, hosts([Done, Unreached]));
    }
}
