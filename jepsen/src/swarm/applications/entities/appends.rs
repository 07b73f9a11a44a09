//! Appends, which must take effect once and in real-time order, and which a following reader must not miss.
//!
//! Two *logs* are prefixes of plain keys, and two lie in entities that move. A call appends one value to one log, or to
//! two in a transaction. Beside them, a queue is emptied before each move, in a shard whose numbers are far ahead.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use client::entity::{Entity, EntityTransaction};
use client::{Action, Client, KeyRange};
use futures_util::future::{join_all, join5};
use godwit_plain::proto::operation::Kind;
use godwit_plain::proto::{AppendRequest, EntityOperation, EntityTxnRequest, Operation, TxnResponse};

use super::history::text;
use super::regions::Regions;
use crate::swarm::applications::Run;

const LOGS: usize = 4;
/// The logs below this are entities.
const ENTITIES: usize = 2;
const PREFIX: &str = "log/";
const QUEUE: &str = "queue";
/// About an hour, in the numbers of appended keys.
const SKEW: u64 = 1 << 38;

/// Its value is its position among all calls.
#[derive(Clone, Debug)]
struct Call {
    logs: Vec<usize>,
    sent: Duration,
    outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq)]
enum Outcome {
    /// With the key in each log.
    Done {
        keys: Vec<Bytes>,
        at: Duration,
    },
    Failed,
    Unknown,
}

/// Keys in order, each with its call.
type Log = Vec<(Bytes, usize)>;

struct Logs<'a> {
    regions: &'a Regions<'a>,
    calls: RefCell<Vec<Call>>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let calls = RefCell::default();
    let logs = Logs { regions, calls };
    let moving = async {
        while run.is_on() {
            regions.move_away(run.below(ENTITIES)).await;
            run.pause(1_500).await;
        }
    };
    let queuing = async {
        let mut last = Bytes::new();
        while run.is_on() {
            drop(Box::pin(move_empty_queue(regions, &mut last)).await);
            run.pause(1_000).await;
        }
    };
    let writers = join_all(regions.clients.iter().map(|client| logs.keep_appending(client)));
    let readers = join_all(regions.clients.iter().map(|client| logs.follow(client)));
    let (readers, ..) = join5(readers, writers, logs.keep_retrying(), moving, queuing).await;
    for log in 0..LOGS {
        let (name, client) = (format!("log {log}"), &regions.clients[0]);
        // An unknown outcome may still take effect between two reads, so only what precedes the whole read counts.
        let conclude = async || {
            let mut followed = Vec::from_iter(readers.iter().map(|reader| reader[log].clone()));
            for own in &mut followed {
                logs.read_on(client, log, own).await?;
            }
            let mut whole = Log::new();
            logs.read_on(client, log, &mut whole).await?;
            run.report(&name, check(log, &logs.calls.borrow(), &whole, &followed));
            Ok(())
        };
        run.settle(&name, conclude).await;
    }
    regions.check_layout().await;
}

impl Logs<'_> {
    fn entity(&self, client: &Client, log: usize) -> Option<Entity> {
        (log < ENTITIES).then(|| self.regions.entity(client, log))
    }

    fn prefix(&self, log: usize) -> String {
        match log < ENTITIES {
            true => PREFIX.to_owned(),
            false => self.regions.run.key(log, PREFIX),
        }
    }

    /// Draws the logs of a call, and returns them with its value.
    fn begin(&self) -> (usize, Vec<usize>) {
        let run = self.regions.run;
        let mut logs = vec![run.below(LOGS), run.below(LOGS)];
        logs.dedup();
        let mut calls = self.calls.borrow_mut();
        calls.push(Call {
            logs: logs.clone(),
            sent: run.now(),
            outcome: Outcome::Unknown,
        });
        (calls.len() - 1, logs)
    }

    fn succeed(&self, value: usize, keys: Vec<Bytes>) {
        let at = self.regions.run.now();
        self.regions.run.count();
        self.calls.borrow_mut()[value].outcome = Outcome::Done { keys, at };
    }

    async fn keep_appending(&self, client: &Client) {
        let run = self.regions.run;
        while run.is_on() {
            let (value, logs) = self.begin();
            let appended = match run.below(2) {
                0 => Box::pin(self.append_by_actions(client, value, &logs)).await,
                _ => Box::pin(self.append_by_function(client, value, &logs)).await,
            };
            match appended {
                Ok(keys) => self.succeed(value, keys),
                Err(outcome) => self.calls.borrow_mut()[value].outcome = outcome,
            }
            run.pause(100).await;
        }
    }

    async fn append_by_actions(
        &self,
        client: &Client,
        value: usize,
        logs: &[usize],
    ) -> Result<Vec<Bytes>, Outcome> {
        let mut transaction = EntityTransaction::new();
        for &log in logs {
            let action = Action::append(self.prefix(log), value.to_string());
            transaction = match self.entity(client, log) {
                Some(entity) => transaction.then_in(&entity, action),
                None => transaction.then(action),
            };
        }
        match client.transact_entities(transaction).await {
            Ok(outcome) => Ok(outcome.appended_keys().to_vec()),
            Err(error) if error.is_outcome_unknown() => Err(Outcome::Unknown),
            Err(_) => Err(Outcome::Failed),
        }
    }

    async fn append_by_function(
        &self,
        client: &Client,
        value: usize,
        logs: &[usize],
    ) -> Result<Vec<Bytes>, Outcome> {
        let running = client.run(|tx| async move {
            let mut pending = Vec::new();
            for &log in logs {
                pending.push(match self.entity(client, log) {
                    Some(entity) => tx.entity(&entity).await?.append(PREFIX, value.to_string())?,
                    None => tx.append(self.prefix(log), value.to_string()),
                });
            }
            Ok(pending)
        });
        match running.await {
            Ok(pending) => Ok(pending.iter().map(|it| it.key().unwrap_or_default()).collect()),
            Err(error) if error.is_outcome_unknown() => Err(Outcome::Unknown),
            Err(_) => Err(Outcome::Failed),
        }
    }

    /// Sends each request to two hosts, with a move in between.
    async fn keep_retrying(&self) {
        let (run, client) = (self.regions.run, &self.regions.clients[0]);
        while run.is_on() {
            let (value, logs) = self.begin();
            let operation = |log: &usize| EntityOperation {
                entity: self
                    .entity(client, *log)
                    .map_or_else(String::new, |it| it.name().to_owned()),
                operation: Some(Operation {
                    kind: Some(Kind::Append(AppendRequest {
                        prefix: self.prefix(*log).into(),
                        value: value.to_string().into(),
                        ..Default::default()
                    })),
                }),
            };
            let request = EntityTxnRequest {
                success: logs.iter().map(operation).collect(),
                request_id: format!("append {value}"),
                ..Default::default()
            };
            let (host, mut answers) = (run.below(1_000), Vec::new());
            for host in [host, host + 1] {
                let answer: Result<TxnResponse, _> =
                    run.json_client(host).call("EntityTxn", request.clone()).await;
                if let Ok(answer) = answer {
                    if answers.is_empty() {
                        self.succeed(value, answer.appended_keys.clone());
                    }
                    answers.push(answer.appended_keys);
                }
                self.regions.move_away(run.below(ENTITIES)).await;
            }
            if let [first, second] = &answers[..] {
                run.note("json-replays");
                if first != second {
                    run.report("a retry", Err(anyhow!("it returned {second:?} after {first:?}")));
                }
            }
            run.pause(1_000).await;
        }
    }

    /// Reads the logs in turn. A call that one log has shown, or that has returned, must be in every later read.
    async fn follow(&self, client: &Client) -> Vec<Log> {
        let (run, mut followed) = (self.regions.run, vec![Log::new(); LOGS]);
        while run.is_on() {
            let log = run.below(LOGS);
            let mut due = Vec::from_iter(followed.iter().flatten().map(|(_, value)| *value));
            let is_done = |(_, call): &(usize, &Call)| matches!(call.outcome, Outcome::Done { .. });
            due.extend(
                self.calls
                    .borrow()
                    .iter()
                    .enumerate()
                    .filter(is_done)
                    .map(|(value, _)| value),
            );
            due.retain(|value| self.calls.borrow()[*value].logs.contains(&log));
            if Box::pin(self.read_on(client, log, &mut followed[log]))
                .await
                .is_ok()
            {
                let found = BTreeMap::from_iter(followed[log].iter().map(|(key, value)| (*value, key)));
                if let Some(value) = due.iter().find(|value| !found.contains_key(*value)) {
                    let missed = anyhow!(
                        "a reader has missed call {value}: {:?}",
                        self.calls.borrow()[*value]
                    );
                    run.report(&format!("log {log}"), Err(missed));
                }
            }
            run.pause(20).await;
        }
        followed
    }

    /// Continues after the last key of `read`.
    async fn read_on(&self, client: &Client, log: usize, read: &mut Log) -> anyhow::Result<()> {
        let mut range = KeyRange::prefix(self.prefix(log));
        if let Some((last, _)) = read.last() {
            range.start = [&last[..], &[0]].concat().into();
        }
        let pairs: Vec<(Bytes, Bytes)> = match self.entity(client, log) {
            Some(entity) => {
                let mut pairs = Vec::new();
                loop {
                    let page = entity.scan(range.clone(), 1_000).await?;
                    pairs.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.value)));
                    let Some(next) = page.next else { break pairs };
                    range.start = next;
                }
            }
            None => {
                let pairs = client.scan(range, usize::MAX).collect().await?;
                pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
            }
        };
        for (key, value) in pairs {
            read.push((key, text(&value).parse()?));
        }
        Ok(())
    }
}

/// Fails only if a call does. The stored key plays an import from a cluster whose clock is ahead.
async fn move_empty_queue(regions: &Regions<'_>, last: &mut Bytes) -> anyhow::Result<()> {
    let (run, queue) = (regions.run, regions.entity(&regions.clients[0], QUEUE));
    let key = append_after(run, &queue, last).await?;
    let digits = key.get(PREFIX.len() + 1..).context("the key has no number")?;
    let number = u64::from_str_radix(&String::from_utf8_lossy(digits), 16)?;
    let importer = regions.entity(&regions.clients[0].with_user(Client::IMPORT_USER), QUEUE);
    importer
        .put(format!("imported/~{:016x}", number + SKEW), "")
        .await?;
    append_after(run, &queue, last).await?;
    queue.delete_range(KeyRange::all()).await?;
    regions.move_away(QUEUE).await;
    append_after(run, &queue, last).await?;
    run.note("empty-moves");
    Ok(())
}

async fn append_after(run: &Run<'_>, queue: &Entity, last: &mut Bytes) -> anyhow::Result<Bytes> {
    let key = queue.append(PREFIX, "").await?;
    if key <= *last {
        run.report(queue.name(), Err(anyhow!("{key:?} was appended after {last:?}")));
    }
    *last = key.clone();
    Ok(key)
}

/// `whole` was read last, and after all calls had returned.
fn check(log: usize, calls: &[Call], whole: &Log, followed: &[Log]) -> anyhow::Result<()> {
    for own in followed {
        let skipped = whole.iter().zip(own).find(|(stored, read)| stored != read);
        ensure!(
            skipped.is_none() && own.len() <= whole.len(),
            "a reader has {} of {} keys, and they differ at {skipped:?}",
            own.len(),
            whole.len()
        );
    }
    let (mut keys, mut latest_sent) = (BTreeMap::new(), Duration::ZERO);
    for (key, value) in whole {
        let call = calls.get(*value).filter(|call| call.logs.contains(&log));
        let call = call.with_context(|| format!("nobody appended {value}"))?;
        ensure!(keys.insert(*value, key).is_none(), "{call:?} took effect twice");
        ensure!(call.outcome != Outcome::Failed, "{call:?} took effect");
        ensure!(
            !matches!(call.outcome, Outcome::Done { at, .. } if at < latest_sent),
            "{call:?} sorts after a call that was sent at {latest_sent:?}"
        );
        latest_sent = latest_sent.max(call.sent);
    }
    for (value, call) in calls.iter().enumerate() {
        if let Some(at) = call.logs.iter().position(|own| *own == log)
            && let Outcome::Done { keys: returned, .. } = &call.outcome
        {
            let stored = keys.get(&value).copied();
            ensure!(
                stored.is_some() && stored == returned.get(at),
                "{call:?} is stored at {stored:?}"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_holds_each_call_once_under_its_key_and_in_order() {
        let call = |sent, outcome| Call {
            logs: vec![0],
            sent: Duration::from_secs(sent),
            outcome,
        };
        let done = Outcome::Done {
            keys: vec!["b".into()],
            at: Duration::from_secs(1),
        };
        let calls = [call(0, done), call(2, Outcome::Unknown), call(0, Outcome::Failed)];
        let log = |pairs: &[(&'static str, usize)]| -> Log {
            pairs
                .iter()
                .map(|(key, value)| (Bytes::from(*key), *value))
                .collect()
        };
        let good = log(&[("b", 0), ("c", 1)]);
        check(0, &calls, &good, &[log(&[("b", 0)])]).unwrap();
        assert!(check(0, &calls, &good, &[log(&[("c", 1)])]).is_err(), "missed");
        for (whole, case) in [
            (log(&[]), "lost"),
            (log(&[("a", 0)]), "another key"),
            (log(&[("a", 1), ("b", 0)]), "out of order"),
            (log(&[("b", 0), ("c", 1), ("d", 1)]), "twice"),
            (log(&[("b", 0), ("c", 2)]), "failed"),
        ] {
            assert!(check(0, &calls, &whole, &[]).is_err(), "{case}");
        }
    }
}
