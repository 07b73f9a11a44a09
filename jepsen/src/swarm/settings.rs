//! Changes of the limits and of the survival goals of prefixes, during the faults.
//!
//! No limit falls below what the other parts need. The comparison of replicas shows that all take a change at the same
//! entry, and the simulator's final loss of a region that the goals hold.

use std::time::Duration;

use anyhow::ensure;
use client::proto::{ChangeDataLimitsRequest, ChangeGoalRequest, DataLimit, Survive};
use client::{Client, MutationError};
use futures_util::future::join;
use tokio::time::sleep;

use super::operator::retry;
use super::{Operator, Part};

/// Prefixes of one byte, so that no split parts the keys of a transaction.
const PREFIXES: [&[u8]; 2] = [b"H", b"p"];
/// Between the two limits, of which the higher is the default: a backup must fit a new cluster.
const LONG_KEY_BYTES: usize = 1_500;
const KEY_LIMITS: [u64; 2] = [1_024, 4_096];

impl Operator {
    /// Runs until it is dropped.
    pub(super) async fn keep_changing_settings(&self) {
        join(Box::pin(self.keep_changing_limits()), self.keep_changing_goals()).await;
    }

    async fn keep_changing_goals(&self) {
        while self.parts.has(Part::PrefixGoals) {
            let goals = [
                Survive::Region,
                Survive::Region,
                Survive::Zone,
                Survive::Unspecified,
            ];
            let (prefix, goal) = (PREFIXES[self.below(2) as usize], goals[self.below(4) as usize]);
            if self
                .change_goal(prefix, goal)
                .await
                .is_ok_and(|is_changed| is_changed)
            {
                self.count(Part::PrefixGoals);
            }
            sleep(Duration::from_millis(500 + self.below(4_000))).await;
        }
    }

    /// For a cluster that has lost the hosts to meet them.
    pub(super) async fn lift_prefix_goals(&self) -> anyhow::Result<()> {
        for prefix in PREFIXES.into_iter().filter(|_| self.parts.has(Part::PrefixGoals)) {
            self.change_goal(prefix, Survive::Unspecified).await?;
        }
        Ok(())
    }

    async fn change_goal(&self, prefix: &'static [u8], goal: Survive) -> anyhow::Result<bool> {
        let request = ChangeGoalRequest {
            prefix: prefix.into(),
            survive: goal.into(),
            reason: "jepsen".to_owned(),
        };
        Ok(self.admin.change_goal(request).await?.refused.is_empty())
    }

    async fn keep_changing_limits(&self) {
        if self.parts.has(Part::Limits)
            && let Ok(client) = self.connect().await
        {
            loop {
                drop(Box::pin(self.lower_under_a_key(&client)).await);
                sleep(Duration::from_millis(200 + self.below(1_000))).await;
            }
        }
    }

    /// Stores a long key, and reads and deletes it once its shard refuses new ones.
    async fn lower_under_a_key(&self, client: &Client) -> anyhow::Result<()> {
        let (place, number) = (char::from(b'"' + self.below(93) as u8), self.below(u64::MAX));
        let key = format!("{:.<LONG_KEY_BYTES$}", format!("{place}/app/long-{number}"));
        self.change_limits(KEY_LIMITS[1]).await?;
        retry(async || Ok(client.put(key.clone(), "stored").await?)).await?;
        self.change_limits(KEY_LIMITS[0]).await?;
        retry(async || {
            let other = format!("{key}{}", self.below(u64::MAX));
            let put = client.put(other.clone(), "stored").await;
            if put.is_ok() {
                client.delete(other).await?;
            }
            ensure!(
                matches!(put, Err(MutationError::TooLarge { .. })),
                "it is not refused yet"
            );
            Ok(())
        })
        .await?;
        let harm = match (client.get(key.clone()).await?.pair, client.delete(key).await) {
            (None, _) => Some("is missing".to_owned()),
            (_, Err(MutationError::TooLarge { message })) => Some(format!("cannot be deleted: {message}")),
            (_, deleted) => deleted.map(|_| None)?,
        };
        let finding =
            harm.map(|harm| format!("under a lower limit, the key {place}/app/long-{number} {harm}"));
        self.found.borrow_mut().broken_guarantees.extend(finding);
        self.count(Part::Limits);
        Ok(())
    }

    async fn change_limits(&self, key_bytes_max: u64) -> anyhow::Result<()> {
        let mut limits = vec![
            ("key_bytes_max", key_bytes_max),
            ("value_bytes_max", (2 + self.below(2)) << 19),
            ("transaction_actions_max", 128 + self.below(128)),
            ("transaction_pairs_max", 1_000 + self.below(1_000)),
            ("lease_keys_max", 10_000 + self.below(1_000)),
        ];
        if self.parts.has(Part::ShortRetention) {
            limits.push(("retention_ms", 3_000 + 1_000 * self.below(3)));
        }
        let limit = |(name, value): (&str, u64)| DataLimit {
            name: name.to_owned(),
            value,
        };
        let request = ChangeDataLimitsRequest {
            limits: limits.into_iter().map(limit).collect(),
            reason: "jepsen".to_owned(),
        };
        let refused = self.admin.change_data_limits(request).await?.refused;
        ensure!(refused.is_empty(), "{refused}");
        Ok(())
    }
}
