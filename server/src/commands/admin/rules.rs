//! Placement rules, standbys and vote shifts: the calls, and their output.

use std::collections::BTreeSet;

use client::proto::change_replicas_request::Change;
use client::proto::change_splitting_request::Change as Splitting;
use client::proto::{
    ChangeGoalRequest, ChangeReadsRequest, ChangeReplicasRequest, ChangeRulesRequest, ChangeSplittingRequest,
    PrefixGoal, PrefixRule, ReadRule, RulesReply, SetPrefixRuleRequest, Survive, VoteShift,
};
use client::{AdminClient, Confined};
use serde_json::{Value, json};

use super::command::{Operator, accepted};
use super::listing::Listing;
use super::rules_flags::{RulesArgs, RulesVerb, ShiftArgs, StandbyArgs};
use super::{documents, read_rules};
use crate::VerbError;
use crate::calls::connect;
use crate::cli::{ConnectArgs, Encoding, ReadsArg, SurviveArg};
use crate::text::{self, escaped, words};

const ZONE_CONSEQUENCE: &str = "Shards survive the loss of a zone. If a whole region is lost, those with their quorum there are\n\
    unavailable until it returns. If it never does, `godwit admin recover` loses their latest writes, and a\n\
    shard without a replica elsewhere must be restored from a backup.";
const REGION_CONSEQUENCE: &str =
    "Shards survive the loss of a region, given hosts in three. Every write waits for a second region.";

/// A majority outlasts the loss of one zone or region only among this many.
const DOMAINS_MIN: usize = 3;

enum RulesRequest {
    Placement(ChangeRulesRequest),
    Prefix(SetPrefixRuleRequest),
    Splitting(ChangeSplittingRequest),
    Reads(ChangeReadsRequest),
    Goal(ChangeGoalRequest),
}

impl Operator<'_> {
    pub(crate) async fn rules(&self, args: RulesArgs) -> Result<Listing, VerbError> {
        if let Some(mut verb) = args.verb {
            let mut goal = goal_request(&verb, args.encoding, &args.reason)?;
            let (mut falls_to_regions, mut is_only_goal) = (false, false);
            if let RulesVerb::Remove { prefix, reads, .. } = &mut verb {
                let (prefix, rules) = (
                    args.encoding.decode(prefix)?,
                    self.calls.rules().await.map_err(self.failed())?,
                );
                let is_placed = rules.prefixes.iter().any(|rule| rule.prefix == prefix);
                if !*reads && rules.prefix_goals.iter().any(|rule| rule.prefix == prefix) {
                    is_only_goal = !is_placed;
                    goal = Some(ChangeGoalRequest {
                        prefix: prefix.clone(),
                        reason: args.reason.clone(),
                        ..ChangeGoalRequest::default()
                    });
                }
                *reads |= !is_placed
                    && goal.is_none()
                    && rules.prefix_reads.iter().any(|rule| rule.prefix == prefix);
                // Its keys pass to the regions of a shorter prefix, which their replicas may be outside of.
                let confining = rules.prefixes.iter().filter(|rule| !rule.regions.is_empty());
                falls_to_regions = confining.clone().any(|rule| rule.prefix == prefix)
                    && confining.filter(|rule| prefix.starts_with(&rule.prefix)).count() > 1;
            }
            let cluster_goal = match &verb {
                RulesVerb::Set { survive, .. } => *survive,
                _ => None,
            };
            let reads = reads_request(&verb, args.encoding, args.reason.clone())?;
            let request = request_of(verb, args.encoding, args.reason)?;
            let confined = match &request {
                RulesRequest::Prefix(it) if falls_to_regions || !it.regions.is_empty() => {
                    Some(it.prefix.clone())
                }
                _ => None,
            };
            // New regions may need a weaker goal first, and a stronger goal the new regions.
            let removes = matches!(&request, RulesRequest::Prefix(it) if it.clear_regions);
            let is_first = |goal: &mut ChangeGoalRequest| goal.survive() != Survive::Region && !removes;
            if let Some(first) = goal.take_if(is_first) {
                self.change_rules(RulesRequest::Goal(first)).await?;
            }
            if !is_only_goal {
                self.change_rules(request).await?;
            }
            if let Some(last) = goal {
                self.change_rules(RulesRequest::Goal(last)).await?;
            }
            if let Some(request) = reads {
                self.change_rules(RulesRequest::Reads(request)).await?;
            }
            if let Some(goal) = cluster_goal {
                check_goal(self.connect, goal, &BTreeSet::new()).await?;
            }
            if let Some(prefix) = confined {
                crate::calls::confine::wait(self.connect, Confined::Prefix(prefix.clone())).await?;
                warn_of_exceptions(&self.calls.rules().await.map_err(self.failed())?, &prefix);
            }
        }
        Ok(Listing::Rules(self.calls.rules().await.map_err(self.failed())?))
    }

    pub(crate) async fn standby(&self, args: StandbyArgs) -> Result<Listing, VerbError> {
        let change = args
            .add
            .map(Change::AddStandby)
            .or(args.remove.map(Change::RemoveStandby));
        self.change_replicas(args.shard, change, args.reason).await
    }

    pub(crate) async fn shift(&self, args: ShiftArgs) -> Result<Listing, VerbError> {
        let change = args.voters.first().copied().map(|home| {
            Change::Shift(VoteShift {
                home,
                voters: args.voters,
            })
        });
        self.change_replicas(args.shard, change, args.reason).await
    }

    async fn change_replicas(
        &self,
        shard_id: u64,
        change: Option<Change>,
        reason: String,
    ) -> Result<Listing, VerbError> {
        let request = ChangeReplicasRequest {
            shard_id,
            change,
            reason,
        };
        accepted(self.calls.change_replicas(request).await.map_err(self.failed())?)
    }

    async fn change_rules(&self, request: RulesRequest) -> Result<(), VerbError> {
        if let RulesRequest::Prefix(rule) = &request {
            crate::calls::slips::warn_of_unknown_regions(&self.calls, &rule.regions, Some(&rule.home_region))
                .await;
        }
        let reply = match request {
            RulesRequest::Placement(request) => self.calls.change_rules(request).await,
            RulesRequest::Prefix(request) => self.calls.set_prefix_rule(request).await,
            RulesRequest::Reads(request) => self.calls.change_reads(request).await,
            RulesRequest::Goal(request) => self.calls.change_goal(request).await,
            RulesRequest::Splitting(request) => self.calls.change_splitting(request).await,
        };
        let reply = reply.map_err(connect::failed(self.connect, "godwit admin rules"))?;
        VerbError::check_refusal(reply.refused)
    }
}

/// Fails if no placement on the present hosts meets a goal, unless the cluster still waits for hosts. Only
/// those in `regions` count, if it names any.
pub(crate) async fn check_goal(
    connect: &ConnectArgs,
    goal: SurviveArg,
    regions: &BTreeSet<placement::Region>,
) -> Result<(), VerbError> {
    let calls = connect::responsive_operator(connect).await?;
    let (rules, hosts, shards) =
        tokio::try_join!(calls.rules(), calls.hosts(), calls.shards(Default::default()))
            .map_err(connect::failed(connect, "godwit admin rules"))?;
    let mut hosts = hosts.hosts;
    hosts.retain(|host| regions.is_empty() || regions.iter().any(|region| region.0 == host.region));
    let domains = hosts.iter().map(|host| match goal {
        SurviveArg::Zone => &host.zone,
        SurviveArg::Region => &host.region,
    });
    let domains = BTreeSet::from_iter(domains).len();
    if domains.min(rules.replication_factor as usize) >= DOMAINS_MIN || shards.shards.is_empty() {
        return Ok(());
    }
    Err(VerbError::GoalUnmet {
        goal: goal_name(goal_of(Some(goal))).unwrap_or_default(),
        domains,
        replication_factor: rules.replication_factor,
    })
}

/// Sets the goal of a new cluster, and returns what it means.
pub(crate) async fn set_first_goal(
    connect: &ConnectArgs,
    calls: AdminClient,
    goal: SurviveArg,
) -> Result<&'static str, VerbError> {
    let goal = goal_of(Some(goal));
    let request = ChangeRulesRequest {
        survive: goal.into(),
        reason: "godwit init".to_owned(),
        ..ChangeRulesRequest::default()
    };
    Operator { connect, calls }
        .change_rules(RulesRequest::Placement(request))
        .await?;
    Ok(consequence(goal).unwrap_or_default())
}

/// Sets the read rule of a new cluster.
pub(crate) async fn set_first_reads(
    connect: &ConnectArgs,
    calls: AdminClient,
    rule: ReadsArg,
) -> Result<(), VerbError> {
    let request = ChangeReadsRequest {
        rule: ReadRule::from(rule).into(),
        reason: "godwit init".to_owned(),
        ..ChangeReadsRequest::default()
    };
    Operator { connect, calls }
        .change_rules(RulesRequest::Reads(request))
        .await
}

pub(crate) fn rules_text(rules: &RulesReply) -> String {
    let general = text::facts([
        ("survival goal", goal_text(rules)),
        ("replication factor", rules.replication_factor.to_string()),
        ("standbys", format!("at most {} per shard", rules.standbys_max)),
        ("affinity splits", affinity_text(rules)),
        ("reads", read_rules::summary(rules)),
    ]);
    let row = |rule: &PrefixRule| {
        [
            text::quoted(&rule.prefix),
            escaped(rule.regions.join(", ").as_bytes()),
            escaped(rule.home_region.as_bytes()),
        ]
    };
    let columns = [words("prefix"), words("regions"), words("home region")];
    let mut parts = vec![general];
    parts.extend((!rules.prefixes.is_empty()).then(|| text::table(columns, rules.prefixes.iter().map(row))));
    let goals = rules.prefix_goals.iter().map(|rule| {
        [
            text::quoted(&rule.prefix),
            goal_name(rule.survive()).unwrap_or_default().to_owned(),
        ]
    });
    parts.extend((goals.len() > 0).then(|| text::table([words("prefix"), words("survival goal")], goals)));
    let kept = rules.kept_together.iter().map(|prefix| [text::quoted(prefix)]);
    parts.extend((kept.len() > 0).then(|| text::table([words("kept in one shard")], kept)));
    parts.extend(read_rules::paragraphs(rules));
    parts.extend(consequence(rules.survive()).map(str::to_owned));
    parts.extend(
        rules
            .unmet
            .iter()
            .map(|alarm| format!("Not met: {}", escaped(alarm.detail.as_bytes()))),
    );
    parts.join("\n\n")
}

/// The part of `admin status` that is about the cluster version and the goal.
pub(crate) fn summary_text(rules: &RulesReply) -> String {
    let version = match Vec::from_iter(rules.upgrade_waits_for.iter().map(u64::to_string)).join(", ") {
        hosts if hosts.is_empty() => rules.cluster_version.to_string(),
        hosts => format!(
            "{}; held by host {hosts} (down, an older build, or cluster_version_max)",
            rules.cluster_version
        ),
    };
    text::facts([
        ("cluster version", version),
        ("survival goal", goal_text(rules)),
        ("affinity splits", affinity_text(rules)),
        ("reads", read_rules::summary(rules)),
    ])
}

pub(crate) fn rules_document(rules: &RulesReply) -> Value {
    let goal = |rule: &PrefixGoal| json!({ "prefix": text::octets(&rule.prefix), "survive": goal_name(rule.survive()) });
    let prefix = |rule: &PrefixRule| {
        json!({
            "prefix": text::octets(&rule.prefix),
            "regions": rule.regions,
            "home_region": (!rule.home_region.is_empty()).then_some(&rule.home_region),
        })
    };
    json!({
        "survive": goal_name(rules.survive()),
        "replication_factor": rules.replication_factor,
        "standbys_max": rules.standbys_max,
        "prefixes": documents::each(&rules.prefixes, prefix),
        "prefix_goals": documents::each(&rules.prefix_goals, goal),
        "unmet": documents::each(&rules.unmet, documents::alarm),
        "quorum_micros": rules.quorum_micros,
        "zone_quorum_micros": rules.zone_quorum_micros,
        "partitions_by_affinity": rules.partitions_by_affinity,
        "affinity_gain": rules.affinity_gain.map(|gain| json!({ "splits": gain.splits, "saved_micros": gain.saved_micros })),
        "reads": read_rules::name(rules.reads()),
        "prefix_reads": documents::each(&rules.prefix_reads, read_rules::prefix_document),
        "shards_with_holders": rules.shards_with_holders,
        "local_reads_gain_micros": rules.local_reads_gain_micros,
        "kept_together": documents::each(&rules.kept_together, |prefix| text::octets(prefix)),
    })
}

fn affinity_text(rules: &RulesReply) -> String {
    match rules.affinity_gain {
        _ if rules.partitions_by_affinity => "on".to_owned(),
        None => "off".to_owned(),
        Some(gain) if gain.splits == 0 => "off; they would gain nothing with the recent accesses".to_owned(),
        Some(gain) => format!(
            "off; `godwit admin rules affinity on` would make {} and save {:.1} ms per access",
            gain.splits,
            gain.saved_micros as f64 / 1_000.0
        ),
    }
}

fn goal_text(rules: &RulesReply) -> String {
    let ms = |micros: u64| micros as f64 / 1_000.0;
    match (
        goal_name(rules.survive()),
        rules.quorum_micros.zip(rules.zone_quorum_micros),
    ) {
        (Some(name), _) => name.to_owned(),
        (None, Some((now, zone))) if zone < now => format!(
            "not chosen; `zone` would cut a write's quorum round trip from {:.1} to {:.1} ms",
            ms(now),
            ms(zone)
        ),
        (None, Some(_)) => "not chosen; `zone` would gain nothing with the present homes".to_owned(),
        (None, None) => "not chosen".to_owned(),
    }
}

fn goal_name(goal: Survive) -> Option<&'static str> {
    match goal {
        Survive::Unspecified => None,
        Survive::Zone => Some("zone"),
        Survive::Region => Some("region"),
    }
}

fn consequence(goal: Survive) -> Option<&'static str> {
    match goal {
        Survive::Unspecified => None,
        Survive::Zone => Some(ZONE_CONSEQUENCE),
        Survive::Region => Some(REGION_CONSEQUENCE),
    }
}

fn goal_of(goal: Option<SurviveArg>) -> Survive {
    match goal {
        None => Survive::Unspecified,
        Some(SurviveArg::Zone) => Survive::Zone,
        Some(SurviveArg::Region) => Survive::Region,
    }
}

/// The longest prefix decides, so a rule does not confine the keys for which an earlier one allows more.
fn warn_of_exceptions(rules: &RulesReply, prefix: &[u8]) {
    let Some(own) = rules.prefixes.iter().find(|rule| rule.prefix[..] == *prefix) else {
        return;
    };
    let regions_of = |rule: &PrefixRule| placement::PrefixRule {
        prefix: rule.prefix.to_vec(),
        regions: rule.regions.iter().cloned().map(placement::Region).collect(),
        home: None,
    };
    let own = regions_of(own);
    for rule in &rules.prefixes {
        if regions_of(rule).is_exception_to(&own) {
            crate::output::notice(format!(
                "warning: the keys with the prefix \"{}\" are not confined by this rule; their own allows {}",
                rule.prefix.escape_ascii(),
                rule.regions.join(", ")
            ));
        }
    }
}

fn goal_request(
    verb: &RulesVerb,
    encoding: Encoding,
    reason: &str,
) -> Result<Option<ChangeGoalRequest>, VerbError> {
    let RulesVerb::Prefix {
        prefix,
        survive,
        no_survive,
        regions,
        ..
    } = verb
    else {
        return Ok(None);
    };
    let prefix = encoding.decode(prefix)?;
    // The cluster would refuse the goal only after it has taken the regions.
    let needed = DOMAINS_MIN;
    if *survive == Some(SurviveArg::Region) && (1..needed).contains(&regions.len()) {
        let regions = regions.iter().cloned().map(placement::Region).collect();
        let key = prefix.to_vec();
        VerbError::check_refusal(
            placement::RulesError::GoalNeedsRegions { key, regions, needed }.to_string(),
        )?;
    }
    Ok((survive.is_some() || *no_survive).then(|| ChangeGoalRequest {
        prefix,
        survive: goal_of(*survive).into(),
        reason: reason.to_owned(),
    }))
}

fn reads_request(
    verb: &RulesVerb,
    encoding: Encoding,
    reason: String,
) -> Result<Option<ChangeReadsRequest>, VerbError> {
    let (prefix, rule) = match verb {
        RulesVerb::Set {
            reads: Some(rule), ..
        } => (bytes::Bytes::new(), ReadRule::from(*rule)),
        RulesVerb::Prefix {
            prefix,
            reads: Some(rule),
            ..
        } => (encoding.decode(prefix)?, ReadRule::from(*rule)),
        RulesVerb::Remove {
            prefix, reads: true, ..
        } => (encoding.decode(prefix)?, ReadRule::Unspecified),
        _ => return Ok(None),
    };
    Ok(Some(ChangeReadsRequest {
        prefix,
        rule: rule.into(),
        reason,
    }))
}

fn request_of(verb: RulesVerb, encoding: Encoding, reason: String) -> Result<RulesRequest, VerbError> {
    let unchanged = ChangeRulesRequest {
        reason: reason.clone(),
        ..ChangeRulesRequest::default()
    };
    let splitting = |change| {
        Ok(RulesRequest::Splitting(ChangeSplittingRequest {
            change: Some(change),
            reason: reason.clone(),
        }))
    };
    Ok(RulesRequest::Placement(match verb {
        RulesVerb::Affinity { on } => return splitting(Splitting::ByAffinity(on)),
        RulesVerb::Together { prefix, remove } => {
            let change = if remove {
                Splitting::Release
            } else {
                Splitting::KeepTogether
            };
            return splitting(change(encoding.decode(&prefix)?));
        }
        RulesVerb::Set {
            survive,
            replication_factor,
            standbys_max,
            ..
        } => ChangeRulesRequest {
            survive: goal_of(survive).into(),
            replication_factor,
            standbys_max,
            ..unchanged
        },
        RulesVerb::Prefix {
            regions,
            home: None,
            no_home: false,
            ..
        } if regions.is_empty() => unchanged,
        RulesVerb::Prefix {
            prefix,
            regions,
            home,
            no_home,
            widen,
            ..
        } => {
            return Ok(RulesRequest::Prefix(SetPrefixRuleRequest {
                prefix: encoding.decode(&prefix)?,
                regions,
                home_region: home.unwrap_or_default(),
                clear_regions: false,
                clear_home: no_home,
                widen,
                keep_exceptions: widen,
                reason,
            }));
        }
        RulesVerb::Remove { reads: true, .. } => unchanged,
        RulesVerb::Remove { prefix, widen, .. } => {
            return Ok(RulesRequest::Prefix(SetPrefixRuleRequest {
                prefix: encoding.decode(&prefix)?,
                clear_regions: true,
                clear_home: true,
                widen,
                reason,
                ..SetPrefixRuleRequest::default()
            }));
        }
    }))
}
