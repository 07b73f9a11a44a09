//! `godwit admin alarms`, and the same list for `admin health` and `top`.

use client::Alarms;
use client::proto::{Alarm, AlarmShard};
use futures_util::future::join_all;
use serde_json::json;

use crate::calls::{connect, probe};
use crate::commands::admin::command::Operator;
use crate::commands::admin::documents;
use crate::commands::admin::health::with_silent;
use crate::commands::admin::listing::{Report, SilentHost};
use crate::text::{self, escaped, id, numbers, utc, words};
use crate::{Exit, VerbError};

/// Alarms of one kind that a summary shows.
pub(crate) const SUMMARY_ROWS: usize = 3;

impl Operator<'_> {
    pub(crate) async fn alarms(&self) -> Result<Report, VerbError> {
        let members = self.members().await;
        let calls = members
            .iter()
            .map(|(_, address)| probe::unless_hung(&self.calls, address, self.calls.usage_of(address)));
        let (mut replies, mut failures) = (Vec::new(), Vec::new());
        for ((host_id, _), reply) in members.iter().zip(join_all(calls).await) {
            match reply {
                Ok(reply) => replies.push(reply),
                Err(error) => failures.push((host_id.unwrap_or_default(), error)),
            }
        }
        // Host 0 has not joined a cluster.
        if replies.iter().all(|reply| reply.host_id == 0) {
            return Err(match failures.pop() {
                Some((_, error)) => connect::failed(self.connect, "godwit admin hosts")(error),
                None => VerbError::NotInitialized {
                    addresses: connect::addresses(self.connect),
                },
            });
        }
        let silent = Vec::from_iter(failures.into_iter().map(|(host_id, error)| SilentHost {
            host_id,
            cause: probe::cause(error),
        }));
        let alarms = Alarms::merge(&replies);
        let text = match (&alarms.listed[..], &silent[..]) {
            (_, []) => alarms_text(&alarms, usize::MAX),
            ([], _) => "no alarms from the hosts that answered, but these did not:".to_owned(),
            _ => alarms_text(&alarms, usize::MAX) + "\n\nno answer from:",
        };
        Ok(Report {
            text: with_silent(text, &silent),
            document: json!({
                "alarms": documents::each(&alarms.listed, documents::alarm),
                "omitted": alarms.omitted,
                "silent_hosts": documents::each(&silent, documents::silent_host),
            }),
            exit: Exit::Ok,
        })
    }
}

/// A table with up to `rows_max` alarms of each kind, and below it what to do about each kind.
pub(crate) fn alarms_text(alarms: &Alarms, rows_max: usize) -> String {
    if alarms.listed.is_empty() {
        return "no alarms".to_owned();
    }
    let columns = [
        words("alarm"),
        numbers("host"),
        numbers("shard"),
        numbers("replica"),
        words("since"),
        words("detail"),
    ];
    let shown = Vec::from_iter(alarms.by_kind().flat_map(|kind| kind.iter().take(rows_max)));
    let hidden = alarms.listed.len() - shown.len();
    let mut lines = vec![text::table(columns, shown.into_iter().map(row))];
    match (hidden as u64, alarms.omitted) {
        (0, 0) => {}
        (0, omitted) => lines.push(format!(
            " and {omitted} more, which the hosts' replies had no room for"
        )),
        (hidden, omitted) => lines.push(format!(
            " and {} more; see `godwit admin alarms`",
            hidden + omitted
        )),
    }
    lines.push(String::new());
    let advised = alarms
        .by_kind()
        .filter_map(|kind| kind.iter().find(|alarm| !alarm.advice.is_empty()));
    lines.extend(advised.map(|alarm| escaped(format!("{}: {}", alarm.kind, alarm.advice).as_bytes())));
    lines.join("\n")
}

fn row(alarm: &Alarm) -> [String; 6] {
    let keys = |shard: &AlarmShard| match shard.keyspace.as_str() {
        "" => format!("{}: ", text::range(&shard.start, &shard.end)),
        name => format!("keyspace {}: ", escaped(name.as_bytes())),
    };
    [
        escaped(alarm.kind.as_bytes()),
        id(alarm.host_id),
        id(alarm.shard_id),
        id(alarm.replica_id),
        utc(alarm.since_ms),
        alarm.shard.as_ref().map(keys).unwrap_or_default() + &escaped(alarm.detail.as_bytes()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_escapes_keys_counts_the_rest_and_advises_once() {
        let alarm = Alarm {
            advice: "Restart.".into(),
            shard: Some(AlarmShard {
                start: "\x1b".into(),
                ..AlarmShard::default()
            }),
            ..Alarm::default()
        };
        let mut alarms = Alarms::default();
        (alarms.listed, alarms.omitted) = (vec![alarm; 5], 10);
        let text = alarms_text(&alarms, 2);
        let counts = [r#"["\x1b", end)"#, "and 13 more", "Restart."].map(|part| text.matches(part).count());
        assert_eq!(counts, [2, 1, 1], "{text}");
    }
}
