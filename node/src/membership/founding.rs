//! `init` where every host has the same `--join` list.
//!
//! The host that is asked must first claim a majority of the list, and each host grants one claim. So two
//! concurrent calls create one cluster, and a repeated call finds the existing one even on a wiped host.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use godwit_control::proto::ClaimRequest;
use godwit_control::proto::control_client::ControlClient;

use super::Membership;
use super::discovery::PROBE_TIMEOUT;
use super::join::InitError;
use crate::sync;

/// A claim whose holder never created its cluster expires.
const CLAIM_LIFE: Duration = Duration::from_secs(60);
/// How long `init` waits for hosts that are still starting.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The incarnation that has claimed this host, and the uptime until which that holds.
#[derive(Default)]
pub(crate) struct Claim(Mutex<(u64, Duration)>);

/// The hosts of the `join` list.
struct Seeds {
    /// All callers get one order, so one wins the first claim.
    answering: Vec<String>,
    majority: usize,
    /// A host that answers under several names counts once, and each silent address as one host.
    hosts: usize,
}

impl Membership {
    pub(crate) fn grant_claim(&self, incarnation: u64) -> bool {
        let mut claim = sync::lock(&self.shared.claim.0);
        let ((holder, until), now) = (*claim, self.host.uptime());
        let is_granted = self.host.cluster_id().is_none() && (holder == incarnation || now >= until);
        if is_granted {
            *claim = (incarnation, now + CLAIM_LIFE);
        }
        is_granted
    }

    /// Wins the right to create the cluster of the hosts in `join`, and returns their number.
    pub(super) async fn claim_seeds(&self) -> Result<u32, InitError> {
        let began = self.host.uptime();
        let seeds = loop {
            match self.fresh_seeds().await {
                Err(InitError::TooFewSeeds { .. }) if self.host.uptime() < began + MAJORITY_TIMEOUT => {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                found => break found?,
            }
        };
        let (mut reached, needed) = (0, seeds.majority);
        for seed in seeds.answering {
            match self.claim(&seed).await {
                Some(true) => reached += 1,
                Some(false) => return Err(InitError::Contended),
                None => {}
            }
        }
        match reached >= needed {
            true => Ok(u32::try_from(seeds.hosts).unwrap_or(u32::MAX)),
            false => Err(InitError::TooFewSeeds { reached, needed }),
        }
    }

    async fn fresh_seeds(&self) -> Result<Seeds, InitError> {
        let seeds = self.resolve_seeds(PROBE_TIMEOUT).await;
        let (listed, needed) = (seeds.len(), seeds.len() / 2 + 1);
        let probes = seeds
            .into_iter()
            .map(|seed| async move { Some((self.probe(&seed, PROBE_TIMEOUT).await.ok()?, seed)) });
        let mut found: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
        if let Some((reply, seed)) = found.iter().find(|(reply, _)| !reply.cluster_id.is_empty()) {
            return Err(InitError::SeedIsMember {
                seed: seed.clone(),
                cluster: reply.cluster_id.clone(),
            });
        }
        if found
            .iter()
            .all(|(reply, _)| reply.incarnation != self.shared.incarnation)
        {
            return Err(InitError::Joining);
        }
        if found.len() < needed {
            return Err(InitError::TooFewSeeds {
                reached: found.len(),
                needed,
            });
        }
        found.sort_by_key(|(reply, _)| reply.incarnation);
        let distinct = BTreeSet::from_iter(found.iter().map(|(reply, _)| reply.incarnation)).len();
        Ok(Seeds {
            hosts: distinct + listed - found.len(),
            answering: found.into_iter().map(|(_, seed)| seed).collect(),
            majority: needed,
        })
    }

    async fn claim(&self, seed: &str) -> Option<bool> {
        let mut control = ControlClient::new(self.host.channels().connect(seed).await.ok()?);
        let request = ClaimRequest {
            incarnation: self.shared.incarnation,
        };
        let reply = wire::stall_timeout(PROBE_TIMEOUT, control.claim(request)).await;
        Some(reply.ok()?.ok()?.into_inner().granted)
    }
}
