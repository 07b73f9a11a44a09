//! Changing a prefix's rule, and finding out whether a jurisdiction holds.

use std::time::Duration;

use client::proto::{ConfinementReply, SetPrefixRuleRequest};
use futures_util::future::join_all;
use godwit_control::confined::Confined;
use godwit_control::proto::{PurgeSplitsOrder, PurgeSplitsReply, RangeVersion};
use placement::{
    Command, Confinement, HostId, HostState, Placement, PrefixRule, Region, RulesChange, Scope, ShardId,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::rpc::AdminService;

/// For the placement group's quorum, and for each host.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(50);

impl AdminService {
    /// Returns the refusal, or an empty text.
    pub(super) async fn change_prefix(&self, request: SetPrefixRuleRequest) -> Result<String, Status> {
        let prefix = request.prefix.to_vec();
        let known = self.look(|state| state.intent().rule_for(&prefix).cloned())?;
        let mut rule = rule_with(known, prefix, request.regions, request.home_region);
        if request.clear_regions {
            rule.regions.clear();
        }
        rule.home.take_if(|_| request.clear_home);
        let mut change = RulesChange::default();
        match rule.regions.is_empty() && rule.home.is_none() && (request.clear_regions || request.clear_home)
        {
            true => change.remove_prefix = Some(rule.prefix),
            false => change.set_prefix = Some(rule),
        }
        let mut command = Command::ChangeRules {
            change,
            reason: request.reason,
            now_ms: self.host.now_ms(),
        };
        if request.keep_exceptions {
            command = Command::KeepExceptions(Box::new(command));
        }
        if request.widen {
            command = Command::Widen(Box::new(command));
        }
        self.change(command).await
    }

    /// Asks until the jurisdictions hold or cannot be met, but not again after `patience`.
    pub(super) async fn await_confinement(
        &self,
        scope: &Scope,
        patience: Duration,
    ) -> Result<ConfinementReply, Status> {
        let deadline = Instant::now() + patience;
        loop {
            let reply = self.confinement_of(scope).await?;
            if reply.holds || !reply.unmeetable.is_empty() || Instant::now() >= deadline {
                return Ok(reply);
            }
            sleep(POLL_PAUSE).await;
        }
    }

    pub(super) async fn confinement_of(&self, scope: &Scope) -> Result<ConfinementReply, Status> {
        // A replica that has missed the rule would find nothing to wait for.
        let stale = || Status::unavailable("the placement group has no quorum");
        let local = self.host.placement().ok_or_else(stale)?;
        let current = timeout(ANSWER_TIMEOUT, local.group.read_index_here()).await;
        current.ok().and_then(Result::ok).ok_or_else(stale)?;
        let mut reply = ConfinementReply::default();
        match self.look(|state| state.confinement(scope))? {
            Err(reason) => reply.unmeetable = reason.to_string(),
            Ok(Confinement::Pending(shards, delay)) => {
                (reply.shards_left, reply.waits_for) = (shards as u64, delay.to_string());
            }
            Ok(Confinement::Placed(mut purges)) => {
                let (confined, outside) = self.look(hosts_outside)?;
                for host in outside {
                    purges.entry(host).or_default();
                }
                let orders = purges
                    .iter()
                    .map(|(host, shards)| self.purge_splits(*host, shards, &confined));
                for ((host, shards), answer) in purges.iter().zip(join_all(Vec::from_iter(orders)).await) {
                    let answer = answer.unwrap_or(PurgeSplitsReply {
                        shards_left: shards.len() as u64,
                        has_confined_names: true,
                    });
                    if answer.shards_left > reply.shards_left {
                        reply.shards_left = answer.shards_left;
                        reply.waits_for = format!("host {} to purge its logs from before a split", host.0);
                    } else if answer.has_confined_names && reply.waits_for.is_empty() {
                        reply.waits_for = format!("host {} to remove the keys from its samples", host.0);
                    }
                }
                reply.holds = reply.waits_for.is_empty();
            }
        }
        Ok(reply)
    }

    /// Returns what the host has yet to do.
    async fn purge_splits(
        &self,
        host: HostId,
        shards: &[(ShardId, u64)],
        confined: &Confined,
    ) -> Result<PurgeSplitsReply, Status> {
        let address = self.look(|state| Some(state.host(host)?.address.clone()))?;
        let control = self.host.channels().control(&address.unwrap_or_default());
        let mut control = control.map_err(|error| Status::unavailable(error.to_string()))?;
        let version = |&(ShardId(shard_id), r#gen): &(ShardId, u64)| RangeVersion { shard_id, r#gen };
        let order = PurgeSplitsOrder {
            cluster_id: self.host.cluster_id().unwrap_or_default(),
            to_host: host.0,
            shards: shards.iter().map(version).collect(),
            confined: confined.encode().into(),
        };
        let reply = timeout(ANSWER_TIMEOUT, control.purge_splits(order)).await;
        let reply = reply.map_err(|_| Status::unavailable("it does not answer"))??;
        Ok(reply.into_inner())
    }
}

/// What is confined, and the hosts that are up and must not know some of it.
fn hosts_outside(state: &Placement) -> (Confined, Vec<HostId>) {
    let confined = Confined::of(state);
    let up = state.hosts().values().filter(|host| host.state == HostState::Up);
    let outside = Vec::from_iter(
        up.filter(|host| confined.bars_any(&host.region))
            .map(|host| host.id),
    );
    (confined, outside)
}

/// Why a command that has recorded a rule does not succeed, or an empty text.
pub(super) fn unless_confined(reply: &ConfinementReply) -> String {
    match (reply.holds, reply.unmeetable.as_str()) {
        (true, _) => String::new(),
        (_, "") => format!(
            "the rule is recorded, but still waits for {}; repeat the request",
            reply.waits_for
        ),
        (_, reason) => format!("the rule is recorded, but cannot be met: {reason}"),
    }
}

/// The rule of a prefix with the parts that are not empty replaced.
pub(super) fn rule_with(
    known: Option<PrefixRule>,
    prefix: Vec<u8>,
    regions: Vec<String>,
    home: String,
) -> PrefixRule {
    let (known_regions, known_home) = known.map(|rule| (rule.regions, rule.home)).unwrap_or_default();
    PrefixRule {
        prefix,
        regions: match regions.is_empty() {
            true => known_regions,
            false => regions.into_iter().map(Region).collect(),
        },
        home: (!home.is_empty()).then_some(Region(home)).or(known_home),
    }
}
