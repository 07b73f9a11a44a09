//! Random changes of placement, for simulated clusters and real processes: standbys, vote shifts and rules.

use client::proto::change_replicas_request::Change;
use client::proto::{
    ChangeReplicasRequest, ChangeRulesReply, ChangeRulesRequest, SetPrefixRuleRequest, ShardStatus, Survive,
    VoteShift,
};
use client::{AdminClient, AdminError};
use godwit_testnet::REGIONS;

use crate::generate::Chance;

/// Prefixes of one byte, so that no split parts the keys of a transaction.
const PREFIXES: [&[u8]; 2] = [&[], &[0x70]];

/// A kind of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlacementChange {
    /// A standby is added or removed.
    Standby,
    /// Votes and the home shift to standbys.
    Shift,
    /// The survival goal, the limit on standbys or a prefix rule changes.
    Rules,
}

/// Hosts go round the regions by their number.
pub(crate) fn region_of(host: usize) -> String {
    format!("region-{}", host % REGIONS)
}

impl PlacementChange {
    pub(crate) const ALL: [Self; 3] = [Self::Standby, Self::Shift, Self::Rules];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Shift => "shift",
            Self::Rules => "change-rules",
        }
    }

    /// Requests a change of this kind, and returns the kind that was accepted: a shift needs a standby first.
    pub(crate) async fn request(
        self,
        admin: &AdminClient,
        shards: &[ShardStatus],
        hosts: &[u64],
        chance: &mut Chance,
    ) -> Option<Self> {
        let idle = Vec::from_iter(shards.iter().filter(|shard| shard.migration_id == 0));
        let shiftable = Vec::from_iter(
            idle.iter()
                .filter(|shard| !with_role(shard, "standby").is_empty()),
        );
        let (kind, shard, change) = match (self, pick(chance, &shiftable)) {
            (Self::Rules, _) => {
                return change_rule(admin, chance)
                    .await
                    .ok()?
                    .refused
                    .is_empty()
                    .then_some(self);
            }
            (Self::Shift, Some(shard)) => (self, *shard, shift(shard, chance)?),
            _ => {
                let shard = pick(chance, &idle)?;
                (Self::Standby, shard, toggle_standby(shard, hosts, chance)?)
            }
        };
        let request = ChangeReplicasRequest {
            shard_id: shard.shard_id,
            change: Some(change),
            reason: "jepsen".to_owned(),
        };
        admin
            .change_replicas(request)
            .await
            .ok()?
            .refused
            .is_empty()
            .then_some(kind)
    }
}

fn toggle_standby(shard: &ShardStatus, hosts: &[u64], chance: &mut Chance) -> Option<Change> {
    let voters = with_role(shard, "voter");
    let host = pick(
        chance,
        &Vec::from_iter(hosts.iter().copied().filter(|host| !voters.contains(host))),
    )?;
    Some(match with_role(shard, "standby").contains(&host) {
        true => Change::RemoveStandby(host),
        false => Change::AddStandby(host),
    })
}

/// One or two standbys take the votes of any voters, the leader included.
fn shift(shard: &ShardStatus, chance: &mut Chance) -> Option<Change> {
    let mut voters = with_role(shard, "voter");
    for standby in with_role(shard, "standby").into_iter().take(2) {
        let demoted = pick(chance, &voters)?;
        voters.retain(|voter| *voter != demoted);
        voters.push(standby);
    }
    Some(Change::Shift(VoteShift {
        home: pick(chance, &voters)?,
        voters,
    }))
}

/// It does not wait for a prefix rule to hold, so that the next change meets the moves.
async fn change_rule(admin: &AdminClient, chance: &mut Chance) -> Result<ChangeRulesReply, AdminError> {
    let mut request = ChangeRulesRequest::default();
    let (mut rule, first) = (
        no_rule(pick(chance, &PREFIXES).unwrap_or_default()),
        chance.below(REGIONS as u64) as usize,
    );
    match chance.below(8) {
        0..3 => request.set_survive(Survive::Zone),
        3 => request.set_survive(Survive::Region),
        4 => request.standbys_max = Some(1 + chance.below(3) as u32),
        5 => {}
        6 => (rule.home_region, rule.clear_home) = (region_of(first), false),
        _ => (rule.regions, rule.clear_regions) = (vec![region_of(first), region_of(first + 1)], false),
    }
    match request == ChangeRulesRequest::default() {
        true => admin.set_prefix_rule(rule).await,
        false => admin.change_rules(request).await,
    }
}

fn no_rule(prefix: &'static [u8]) -> SetPrefixRuleRequest {
    SetPrefixRuleRequest {
        prefix: prefix.into(),
        clear_regions: true,
        clear_home: true,
        widen: true,
        keep_exceptions: true,
        ..SetPrefixRuleRequest::default()
    }
}

/// Removes the prefix rules, which may leave a lost replica without a host to be rebuilt on.
pub(crate) async fn lift_prefix_rules(admin: &AdminClient) -> Result<(), AdminError> {
    for prefix in PREFIXES {
        admin.set_prefix_rule(no_rule(prefix)).await?;
    }
    Ok(())
}

fn with_role(shard: &ShardStatus, role: &str) -> Vec<u64> {
    shard
        .replicas
        .iter()
        .filter(|replica| replica.role == role)
        .map(|replica| replica.host_id)
        .collect()
}

fn pick<T: Copy>(chance: &mut Chance, from: &[T]) -> Option<T> {
    from.get(chance.below(from.len().max(1) as u64) as usize).copied()
}
