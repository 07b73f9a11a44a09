//! Creating a collection whose replicas stay in some regions.
//!
//! The prefix rule comes first, and the collection only once the rule is met. Until then its prefix shares a shard, and
//! so a WAL, with hosts elsewhere.

use std::collections::BTreeSet;
use std::time::Duration;

use client::proto::{ConfinedCollectionReply, ConfinedCollectionRequest};
use placement::{CollectionError, Collections, Command, Placement, PrefixRule, Region, RulesChange, Scope};
use tonic::Status;

use super::collections::{Claim, obstacle};
use super::jurisdictions::unless_confined;
use super::rpc::AdminService;

/// The caller repeats its request after this long.
const WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Collection(#[from] CollectionError),
    #[error("no host is in the region {0:?}")]
    UnknownRegion(String),
    #[error("these regions have {hosts} hosts, and a shard needs {voters}")]
    TooFewHosts { hosts: usize, voters: u32 },
}

impl AdminService {
    pub(super) async fn create_confined(
        &self,
        ConfinedCollectionRequest { name, regions }: ConfinedCollectionRequest,
    ) -> Result<ConfinedCollectionReply, Status> {
        let reply = |refused: String| {
            Ok(ConfinedCollectionReply {
                refused,
                waiting: false,
            })
        };
        let regions = BTreeSet::from_iter(regions.into_iter().map(Region));
        let change = match self.look(|state| rule_change(state, &name, regions))? {
            Ok(change) => change,
            Err(refusal) => return reply(refusal.to_string()),
        };
        if let Some(change) = change {
            // The rule would move plain keys.
            if let Some(obstacle) = obstacle(&self.client().await?, &name, Claim::Create).await? {
                return reply(obstacle.to_string());
            }
            let (reason, now_ms) = (format!("for the collection {name}"), self.host.now_ms());
            let refused = self
                .change(Command::ChangeRules {
                    change,
                    reason,
                    now_ms,
                })
                .await?;
            if !refused.is_empty() {
                return reply(refused);
            }
        }
        let confinement = self
            .await_confinement(&Scope::Prefix(format!("{name}/").into()), WAIT)
            .await?;
        match confinement.unmeetable.is_empty() {
            true if confinement.holds => reply(self.check_and_change(&name, Claim::Create).await?),
            true => Ok(ConfinedCollectionReply {
                refused: String::new(),
                waiting: true,
            }),
            false => reply(unless_confined(&confinement)),
        }
    }
}

/// `None` if the rule is set already.
fn rule_change(
    state: &Placement,
    name: &str,
    regions: BTreeSet<Region>,
) -> Result<Option<RulesChange>, Refusal> {
    Collections::check_name(name)?;
    if state.collections().iter().any(|(known, _)| known == name) {
        return Err(CollectionError::Exists(name.to_owned()).into());
    }
    let hosts = state
        .hosts()
        .values()
        .filter(|host| host.stays() && regions.contains(&host.region));
    if let Some(empty) = regions
        .iter()
        .find(|it| hosts.clone().all(|host| host.region != **it))
    {
        return Err(Refusal::UnknownRegion(empty.0.clone()));
    }
    let (hosts, voters) = (hosts.count(), state.rules().replication_factor);
    if hosts < voters as usize {
        return Err(Refusal::TooFewHosts { hosts, voters });
    }
    let prefix = format!("{name}/").into_bytes();
    let known = state.intent().rule_for(&prefix);
    let rule = PrefixRule {
        home: known.and_then(|rule| rule.home.clone()),
        prefix,
        regions,
    };
    Ok((known != Some(&rule)).then(|| RulesChange {
        set_prefix: Some(rule),
        ..RulesChange::default()
    }))
}
