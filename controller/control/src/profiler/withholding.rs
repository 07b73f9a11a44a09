//! Taking the names of [confined](Confined) keys out of samples, reports and archived windows.
//!
//! A sampled key is replaced by a *stand-in*, the first key of its shard, so the controller can still judge
//! the present boundaries. Touches are dropped, since a guessed name can be checked against their digests. So
//! are users, whose ids are often part of their keys.

use std::collections::BTreeSet;

use ml::{TrailKeys, WindowCounts};
use placement::ShardId;

use super::{KeySample, WindowReport};
use crate::confined::Confined;

impl KeySample {
    /// Replaces each key that has a stand-in, and returns whether there was one.
    pub fn withhold(&mut self, stand_in: impl Fn(&[u8]) -> Option<Vec<u8>>) -> bool {
        let mut has_replaced = false;
        for access in &mut self.accesses {
            let span = &mut access.span;
            span.take_if(|span| stand_in(&span.first).or_else(|| stand_in(&span.last)).is_some());
            if let Some(key) = stand_in(&access.key) {
                (access.key, has_replaced) = (key, true);
            }
        }
        self.accesses.sort();
        has_replaced
    }
}

impl WindowReport {
    /// Removes all that names a key with a stand-in. The counts stay.
    pub fn withhold(&mut self, stand_in: impl Fn(ShardId, &[u8]) -> Option<Vec<u8>>) {
        let mut affected = remove_keys(&mut self.keys, |shard, key| stand_in(shard, key).is_some());
        for (shard, seen) in &mut self.shards {
            seen.hot_keys.retain(|hot| stand_in(*shard, &hot.key).is_none());
            if seen.keys.withhold(|key| stand_in(*shard, key)) || affected.contains(shard) {
                seen.hot_users.clear();
                affected.insert(*shard);
            }
        }
        let (named, touches) = (self.keys.by_digest(), self.trail.len());
        self.trail
            .retain(|it| !affected.contains(&it.shard) || named.contains_key(&(it.shard, it.key)));
        self.untrailed += (touches - self.trail.len()) as u64;
    }
}

/// Removes the confined keys of a window, and the touches that may be theirs.
pub(super) fn withhold(counts: &mut WindowCounts, confined: &Confined) {
    let affected = remove_keys(&mut counts.keys, |_, key| confined.contains(key));
    let named = counts.keys.by_digest();
    counts.trail.retain(|it| {
        let is_affected = affected.contains(&it.shard) || confined.has_keyspace(it.shard);
        !is_affected || named.contains_key(&(it.shard, it.key))
    });
}

/// Returns the shards that had one.
pub(super) fn remove_keys(
    keys: &mut TrailKeys,
    is_meant: impl Fn(ShardId, &[u8]) -> bool,
) -> BTreeSet<ShardId> {
    let (removed, kept): (Vec<_>, Vec<_>) = keys.iter().partition(|(shard, key)| is_meant(*shard, key));
    let shards = removed.into_iter().map(|(shard, _)| shard).collect();
    *keys = kept.into_iter().collect();
    shards
}

#[cfg(test)]
mod tests {
    use placement::{HostId, WindowId};

    use super::*;
    use crate::profiler::{Access, ClusterWindow, Op, Profiler};

    /// Shard 1 was not split at the rule yet, shard 2 is confined, and shard 3 holds a confined keyspace.
    fn report() -> WindowReport {
        let profiler = Profiler::new(HostId(1), 1);
        let accesses = [
            (1, "a", ""),
            (1, "eu/ann", "ann"),
            (2, "eu/bob", "bob"),
            (3, "kim", "kim"),
            (4, "z", "zoe"),
        ];
        for (shard, key, user) in accesses {
            profiler.record(Access {
                shard: ShardId(shard),
                origin: profiler.origin("east"),
                op: Op::Put,
                by_lease: false,
                is_quorumless: false,
                rule_read: None,
                key: key.as_bytes(),
                span: Some((&b"eu/cy"[..], &b"z"[..])),
                user,
                bytes: 1,
                at_ms: shard,
            });
        }
        profiler.take_window(WindowId(0))
    }

    #[test]
    fn a_report_keeps_its_counts_and_loses_the_confined_names_with_their_digests() {
        let (mut report, whole) = (report(), report());
        report.withhold(|shard, key| (shard.0 == 3 || key.starts_with(b"eu/")).then(|| b"eu/".to_vec()));
        let [sent, before] = [&report, &whole].map(|it| serde_json::to_string(it).unwrap());
        for name in ["eu/ann", "eu/bob", "kim"] {
            let digest = ml::digest(name.as_bytes()).to_string();
            for form in [name.trim_start_matches("eu/"), &hex::encode(name), &digest] {
                assert!(before.contains(form) && !sent.contains(form), "{name} as {form}");
            }
        }
        assert!(!sent.contains(&hex::encode("eu/cy")));
        assert_eq!((report.trail.len(), report.untrailed), (2, 3));
        assert_eq!(report.shards[&ShardId(4)].hot_users.len(), 1);
        for (shard, seen) in &report.shards {
            assert_eq!(seen.origins, whole.shards[shard].origins);
        }
    }

    #[test]
    fn a_window_from_before_the_rule_keeps_the_other_keys_and_touches() {
        let mut window = ClusterWindow::empty(WindowId(0));
        window.merge(report()).unwrap();
        let mut counts = window.counts(0);
        // The controller archives no key of a keyspace.
        remove_keys(&mut counts.keys, |shard, _| shard.0 == 3);
        withhold(&mut counts, &Confined::to_eu("eu/", "eu0", ShardId(3)));
        assert!(counts.keys.iter().map(|(_, key)| key).eq([b"a", b"z"]));
        let touched = counts.trail.iter().map(|touch| touch.key);
        assert!(touched.eq([ml::digest(b"a"), ml::digest(b"z")]));
        assert_eq!(counts.accesses(), 5);
    }
}
