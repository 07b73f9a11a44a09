//! Reconciles the collections after a forced recovery, which can keep half of a transaction.
//!
//! Range generations show for good that there was one. Nothing records that the repair is complete, so each new controller
//! of such a cluster checks once more. That reads only the key indexes.

use std::collections::BTreeMap;
use std::time::Duration;

use client::entity::{Collection, EntityError};
use godwit_control::confined::Confined;
use placement::{Era, Lineage, Placement};
use tokio::time::sleep;

use super::Collections;

const PAUSE: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);

/// The newest recoveries of a shard and of the placement group.
pub(super) type Recovery = (Lineage, Era);

#[derive(Default)]
struct Progress {
    /// By collection, the id to go on from; `None` when it is done.
    next: BTreeMap<String, Option<String>>,
    /// By the name of the mismatch.
    repaired: BTreeMap<&'static str, u64>,
    unrepaired: u64,
}

impl Collections {
    pub(crate) async fn reconcile_entities(&self) {
        let (mut known, mut progress) = (None, Progress::default());
        loop {
            sleep(PAUSE).await;
            let Some((recovery, names)) = recovered(&self.term.state()) else {
                continue;
            };
            if known.replace(recovery) != Some(recovery) {
                progress.next.clear();
            }
            progress.next.retain(|name, _| names.contains(name));
            for name in names {
                let Some(start) = progress
                    .next
                    .entry(name.clone())
                    .or_insert(Some(String::new()))
                    .clone()
                else {
                    continue;
                };
                self.term.published().reconciliation = progress.summary();
                if let Err(error) = Box::pin(self.reconcile(&name, start, &mut progress)).await {
                    tracing::debug!(collection = name, %error, "entities are not reconciled yet");
                }
            }
            self.term.published().reconciliation = progress.summary();
        }
    }

    async fn reconcile(
        &self,
        name: &str,
        mut start: String,
        progress: &mut Progress,
    ) -> Result<(), EntityError> {
        let Ok(client) = self.term.hosts().client(DEADLINE).await else {
            return Ok(());
        };
        let collection = client.collection(name)?;
        loop {
            let checked = collection.check(&start).await?;
            let is_confined = Confined::of(&self.term.state()).contains(format!("{name}/").as_bytes());
            for (id, _) in checked.mismatches {
                let logged = (!is_confined).then_some(id.as_str());
                progress.repair(&collection, name, &id, logged).await?;
            }
            progress.next.insert(name.to_owned(), checked.next.clone());
            let Some(next) = checked.next else { return Ok(()) };
            start = next;
        }
    }
}

impl Progress {
    /// `logged` is the id, unless that must stay out of this host's log. The description of a repair can name
    /// it too.
    async fn repair(
        &mut self,
        collection: &Collection,
        name: &str,
        id: &str,
        logged: Option<&str>,
    ) -> Result<(), EntityError> {
        match collection.repair(id).await {
            Ok(repairs) => {
                for repair in repairs {
                    let told = logged.map_or(repair.mismatch.name().to_owned(), |_| repair.to_string());
                    tracing::warn!(collection = name, id = logged, repair = %told, "repaired an entity after a forced recovery");
                    *self.repaired.entry(repair.mismatch.name()).or_default() += 1;
                }
            }
            Err(EntityError::Write(error @ client::MutationError::TooLarge { .. })) => {
                tracing::error!(collection = name, id = logged, %error, "a surplus copy of an entity cannot be set aside");
                self.unrepaired += 1;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn summary(&self) -> String {
        let count = |kind| self.repaired.get(kind).copied().unwrap_or(0);
        let state = match self.next.values().any(Option::is_some) {
            true => "being reconciled",
            false => "reconciled",
        };
        format!(
            "{state} after a forced recovery: {} listed again, {} lost, {} surplus copies set aside, {} not repaired",
            count("unlisted"),
            count("lost"),
            count("duplicate"),
            self.unrepaired
        )
    }
}

/// `None` unless the cluster has collections, and was ever recovered.
pub(super) fn recovered(state: &Placement) -> Option<(Recovery, Vec<String>)> {
    if state.collections().is_empty() {
        return None;
    }
    let generation = state.native_shards().map(|shard| shard.epoch.generation).max()?;
    let recovery = (Lineage::of(generation), state.era());
    let names = state.collections().iter().map(|(name, _)| name.to_owned());
    (recovery != (Lineage::of(0), Era(0))).then(|| (recovery, names.collect()))
}
