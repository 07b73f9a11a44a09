//! Keys with TTLs. None may expire early or come back, a put replaces or removes the TTL, and all expire in the end.
//! With true clocks, none is read long after its TTL either, whatever outage lies between.
//!
//! Each client has its own keys, and reads all of them by a reverse scan after every put.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use client::{Client, Expiry, KeyRange};
use futures_util::future::join_all;

use super::run::{PLACES, Run, earliest_end};

/// Keys are retired, since a put of unknown outcome weakens the check of its key for good.
const PUTS_PER_KEY: usize = 3;
const KEYS_LIVE: usize = 3;
/// A snapshot postpones expiry by up to 3 s, and a quick election may go uncounted.
const LATE_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
struct Version {
    value: i64,
    /// `None` without a TTL.
    earliest_end: Option<Duration>,
}

/// What a key with one sequential client may hold.
#[derive(Debug, Default)]
struct Model {
    current: Option<Version>,
    /// Puts of unknown outcome, which may take effect at any time, once.
    pending: Vec<Version>,
    /// The last acknowledged put, if it has a TTL.
    timed: Option<TimedPut>,
}

#[derive(Debug)]
struct TimedPut {
    value: i64,
    latest_end: Duration,
    /// The range of its shard. A merge may lose time.
    range: KeyRange,
}

impl Model {
    /// For a read that was sent at `sent`, and answered by the shard of `range`.
    fn check_lateness(&self, found: Option<i64>, sent: Duration, range: &KeyRange) -> anyhow::Result<()> {
        let read = self
            .timed
            .as_ref()
            .filter(|put| Some(put.value) == found && put.range == *range);
        let late = read.map_or(Duration::ZERO, |put| sent.saturating_sub(put.latest_end));
        ensure!(late <= LATE_MAX, "{found:?} was read {late:?} after its TTL");
        Ok(())
    }

    fn read(&mut self, found: Option<i64>, returned: Duration) -> anyhow::Result<()> {
        if found == self.current.map(|version| version.value) {
            return Ok(());
        }
        let former = self.current.take();
        if let Some(value) = found {
            let at = self.pending.iter().position(|version| version.value == value);
            let at = at.with_context(|| format!("holds {value} instead of {former:?}"))?;
            self.current = Some(self.pending.remove(at));
        } else {
            let mut ends = former
                .iter()
                .chain(&self.pending)
                .filter_map(|version| version.earliest_end);
            ensure!(ends.any(|end| end <= returned), "expired early: {former:?}");
        }
        Ok(())
    }
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let clients = run.connect::<{ PLACES.len() }>().await;
    join_all(
        clients
            .iter()
            .flatten()
            .enumerate()
            .map(|(place, client)| write(run, client, place)),
    )
    .await;
}

async fn write(run: &Run<'_>, client: &Client, place: usize) {
    let (prefix, mut models) = (run.key(place, ""), BTreeMap::<String, Model>::new());
    for step in (0..usize::MAX).take_while(|_| run.is_on()) {
        let key = run.key(place, step / PUTS_PER_KEY + run.below(KEYS_LIVE));
        let ttl = (run.below(10) > 0).then(|| Duration::from_millis(400 << run.below(4)));
        let version = Version {
            value: step as i64,
            earliest_end: ttl.map(|ttl| earliest_end(run.now(), ttl)),
        };
        let range = client.locate(key.as_bytes()).range;
        let model = models.entry(key.clone()).or_default();
        match client
            .put_with_ttl(key, step.to_string(), ttl.map_or(Expiry::Never, Expiry::After))
            .await
        {
            Ok(_) => {
                model.current = Some(version);
                model.timed = ttl.filter(|_| run.has_true_clocks()).map(|ttl| TimedPut {
                    value: version.value,
                    latest_end: run.now() + ttl,
                    range,
                });
            }
            Err(error) => model
                .pending
                .extend(error.is_outcome_unknown().then_some(version)),
        }
        run.pause(300).await;
        drop(read(run, client, &prefix, &mut models).await);
    }
    run.settle(&prefix, async || {
        read(run, client, &prefix, &mut models).await?;
        for (key, model) in &models {
            ensure!(
                model.current.is_none_or(|it| it.earliest_end.is_none()),
                "{key} has not expired"
            );
        }
        Ok(())
    })
    .await;
}

/// Fails only if the scan does.
async fn read(
    run: &Run<'_>,
    client: &Client,
    prefix: &str,
    models: &mut BTreeMap<String, Model>,
) -> anyhow::Result<()> {
    let scan = client.scan(KeyRange::prefix(prefix.to_owned()), usize::MAX);
    let sent = run.now();
    let mut pairs = scan.reverse().collect().await?;
    for (key, model) in models {
        let found = pairs
            .pop_if(|pair| pair.key == *key)
            .map(|pair| pair.number().unwrap_or(-1));
        if found.is_none() && model.current.is_some() {
            run.count();
        }
        run.report(key, model.read(found, run.now()));
        run.report(
            key,
            model.check_lateness(found, sent, &client.locate(key.as_bytes()).range),
        );
    }
    if let Some(pair) = pairs.last() {
        run.report(
            prefix,
            Err(anyhow!("{:?} is out of order, or was never written", pair.key)),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Value 1 is acknowledged, and value 2 is pending if it has an end.
    fn allows(end: Option<u64>, pending_end: Option<u64>, reads: &[(Option<i64>, u64)]) -> bool {
        let version = |value, end: Option<u64>| Version {
            value,
            earliest_end: end.map(Duration::from_secs),
        };
        let mut model = Model {
            current: Some(version(1, end)),
            pending: Vec::from_iter(pending_end.map(|end| version(2, Some(end)))),
            timed: None,
        };
        reads
            .iter()
            .all(|(found, at)| model.read(*found, Duration::from_secs(*at)).is_ok())
    }

    #[test]
    fn a_key_may_expire_late_but_not_early_and_stays_deleted() {
        assert!(allows(Some(5), None, &[(Some(1), 9), (None, 10)]));
        assert!(!allows(Some(5), None, &[(None, 4)]));
        assert!(!allows(None, None, &[(None, 99)]));
        assert!(!allows(Some(5), None, &[(None, 5), (Some(1), 6)]));
    }

    #[test]
    fn a_key_is_not_read_long_after_its_ttl_unless_its_shard_has_changed() {
        let (range, at) = (KeyRange::prefix("a"), Duration::from_secs);
        let model = Model {
            timed: Some(TimedPut {
                value: 1,
                latest_end: at(5),
                range: range.clone(),
            }),
            ..Model::default()
        };
        assert!(model.check_lateness(Some(1), at(6), &range).is_ok());
        assert!(model.check_lateness(Some(1), at(10), &range).is_err());
        assert!(model.check_lateness(Some(2), at(10), &range).is_ok());
        assert!(
            model
                .check_lateness(Some(1), at(10), &KeyRange::prefix("b"))
                .is_ok()
        );
    }

    #[test]
    fn a_put_of_unknown_outcome_takes_effect_at_most_once() {
        assert!(allows(None, Some(3), &[(None, 3)]));
        assert!(allows(Some(1), Some(3), &[(None, 1), (Some(2), 9)]));
        assert!(!allows(Some(1), Some(3), &[(Some(2), 1), (None, 2)]));
        assert!(!allows(None, Some(3), &[(Some(2), 1), (None, 3), (Some(2), 4)]));
    }
}
