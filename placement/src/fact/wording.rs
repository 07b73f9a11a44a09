//! Facts in English. Before you reword one, give its present text to [`Fact::stored_text`].

use std::collections::BTreeMap;
use std::fmt;

use super::{Cause, Fact, Standard};
use crate::{HostId, LogEnd, Placed, ReplicaId};

impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bootstrapped { cluster_id } => write!(f, "cluster {cluster_id}"),
            Self::HostJoined {
                address,
                zone,
                region,
            } => write!(f, "at {address}, zone {zone}, region {region}"),
            Self::HostRejoined { address, was } => write!(f, "at {address}, was {was:?}"),
            Self::HostState { from, to } => write!(f, "{from:?} -> {to:?}"),
            Self::HostCondition { host, condition } => write!(f, "{host} {condition}"),
            Self::Admission { from, to } => write!(f, "{from:?} -> {to:?}"),
            Self::AdmissionAsked { from, to, cause } => write!(f, "{from:?} -> {to:?} {cause}"),
            Self::HostRemoved { cause } => write!(f, "{cause}"),
            Self::ControlTaken { term } => write!(f, "term {term}"),
            Self::VersionRaised { to } => write!(
                f,
                "cluster version {} is announced, {} is active",
                to.announced, to.active
            ),
            Self::ClockRewound { by_ms } => write!(f, "the cluster's time was {by_ms} ms ahead"),
            Self::Refused { refusal } => write!(f, "{refusal}"),
            Self::PlacementGroupCreated { host, replica } => write!(f, "created on {host} as {replica}"),
            Self::ShardsCreated { count } => write!(f, "{count} shards"),
            Self::ShardCreated { hosts, home } => write!(f, "created on {hosts:?}, home {home}"),
            Self::ShardReady => write!(f, "group initialised"),
            Self::Leads { replica, raft_term } => write!(f, "{replica} leads in term {raft_term}"),
            Self::HomeMoved { to } => write!(f, "home is {}", on(to)),
            Self::LearnerAdded { learner } => write!(f, "{} is a learner", on(learner)),
            Self::Switched { promoted, demoted } => write!(f, "{}", switched(*promoted, *demoted)),
            Self::VotesShifted { voters } => write!(f, "the voters are on {}", joined(voters)),
            Self::StandbyAdded { standby } => write!(f, "{} is a standby", on(standby)),
            Self::ReplicaLeft { replica } => write!(f, "{replica} left the membership"),
            Self::ReplicaMissing { replica } => write!(f, "{replica} is damaged or missing"),
            Self::ReplicaDestroyed { replica } => write!(f, "{replica} destroyed"),
            Self::Split { upper } => write!(f, "split: the keys from here on are {upper}"),
            Self::SplitOff { parent } => write!(f, "split off {parent}"),
            Self::Absorbed { upper } => write!(f, "merged: the keys of {upper} are here"),
            Self::MergedInto { lower } => write!(f, "merged into {lower}"),
            Self::NotMerged { lower } => write!(f, "not merged with {lower}"),
            Self::Proposed { kind, cause } => write!(f, "{kind:?} {cause}"),
            Self::Shadowed { cause } => write!(f, "by {:?}, not carried out: {}", cause.origin, cause.reason),
            Self::Step { from, to } => write!(f, "{from:?} -> {to:?}"),
            Self::RecoveryForced { cause, lost } => write!(
                f,
                "forced {cause}; most of the voters are on dead hosts ({}): what only they had is lost, though it was \
                 acknowledged",
                listed(lost)
            ),
            Self::SurvivorChosen {
                replica,
                from,
                end,
                others,
            } => write!(
                f,
                "goes on as {replica} from {} on {} ({})",
                ended(from.replica, Some(*end)),
                from.host,
                passed_over(others)
            ),
            Self::Reopened {
                survivor,
                generation,
                lost,
            } => write!(
                f,
                "goes on as {} alone, as gen {generation}; what only {} had is lost",
                on(survivor),
                listed(lost)
            ),
            Self::PlacementGroupRebuilt {
                host,
                replica,
                reason,
            } => write!(
                f,
                "the placement group was rebuilt as {replica} on {host}: {reason}"
            ),
            Self::AdoptedWith { voters } => write!(f, "adopted as found, with voters on {}", joined(voters)),
            Self::Adopted => write!(f, "adopted as found"),
            Self::Confirmed => write!(f, "confirmed by its leader"),
            Self::Shortened { found } => write!(f, "ends where {found} was found"),
            Self::Placeholder => write!(f, "stands for keys whose shard has not been found"),
            Self::RulesSet { rules } => write!(f, "{rules:?}"),
            Self::RulesChanged { change, cause } => write!(f, "{change} {cause}"),
            Self::SplittingChanged { change, cause } => write!(f, "{change}, {cause}"),
            Self::GoalChanged { prefix, goal, cause } => write!(
                f,
                "{} for \"{}\", {cause}",
                goal.map_or("no survival goal".to_owned(), |goal| format!("survive a {goal}")),
                prefix.escape_ascii()
            ),
            Self::DataLimitsChanged { limits, cause } => {
                limits
                    .iter()
                    .try_for_each(|(name, limit)| write!(f, "{name} {limit}, "))?;
                write!(f, "{cause}")
            }
            Self::ReadsChanged { prefix, rule, cause } => write!(
                f,
                "{} for \"{}\", {cause}",
                rule.map_or("no read rule".to_owned(), |rule| format!("reads {rule}")),
                prefix.escape_ascii()
            ),
            Self::ReadRule { rule } => write!(f, "reads {rule}"),
            Self::HoldersChosen { reason } => write!(f, "{reason}"),
            Self::HoldersChanged => write!(f, "read leases changed"),
            Self::LimitsSet { limits } => write!(f, "{limits:?}"),
            Self::LimitsChanged { change, cause } => {
                write!(f, "{} {cause}", serde_json::to_string(change).unwrap_or_default())
            }
            Self::HoursAdded { id, hours, cause } => write!(f, "window {id}: {hours} {cause}"),
            Self::HoursRemoved { id, hours, cause } => write!(f, "no window {id} any more: {hours} {cause}"),
            Self::PolicyRestored => write!(f, "restored from a backup"),
            Self::RestoreBegan { id, backup } if backup.is_empty() => {
                write!(f, "restore {id} into an empty cluster began")
            }
            Self::RestoreBegan { id, backup } => write!(f, "restore {id} of backup {backup} began"),
            Self::RestoreFinished { id } => write!(f, "restore {id} was finished"),
            Self::RestoreAbandoned { id } => write!(f, "restore {id} was abandoned"),
            Self::WindowClosed { window } => write!(f, "{window}"),
            Self::AffinitiesRecorded {
                shards,
                model,
                window,
            } => write!(f, "{shards} shards, {model}, {window}"),
            Self::GainMeasured { verdict } => write!(f, "{}", verdict.text()),
            Self::Distrusted { standard } => write!(
                f,
                "{} of {:?} loses its right to propose: {standard}",
                standard.policy, standard.origin
            ),
            Self::Trusted { standard } => write!(
                f,
                "{} of {:?} may propose again: {standard}",
                standard.policy, standard.origin
            ),
            Self::TrustRestored {
                origin,
                policies,
                cause,
            } => write!(
                f,
                "{} of {origin:?} may propose, whatever came of it {cause}",
                joined(policies)
            ),
            Self::ModelKept { version, cause } => write!(f, "{version} is kept, {cause}"),
            Self::ModelActivated { version, cause } => write!(f, "{version} forecasts, {cause}"),
            Self::ModelRolledBack { version, left, cause } => {
                write!(f, "{version} forecasts again, instead of {left}, {cause}")
            }
            Self::KeyspaceCreated { name } => write!(f, "keyspace {name} created"),
            Self::KeyspaceUpdated { name } => write!(f, "keyspace {name} updated"),
            Self::KeyspaceDropped { name } => write!(f, "keyspace {name} dropped"),
            Self::CollectionCreated { name } => write!(f, "collection {name} was created"),
            Self::CollectionDeleted { name } => write!(f, "collection {name} was deleted"),
            Self::CollectionReinstated { name } => write!(f, "the deletion of collection {name} was undone"),
            Self::SlotsRefreshed => write!(f, "the slots of collections were matched to the regions"),
            Self::SlotRehomed { name, region, home } => write!(
                f,
                "the entities of region {region} in collection {name} are served from {home}"
            ),
            Self::OwnShardReserved { name } => {
                write!(f, "an entity of collection {name} gets a shard of its own")
            }
            Self::OwnShardSent { name, region } => write!(
                f,
                "an entity of collection {name} moves to {region} with its shard"
            ),
            Self::OwnShardReleased { name } => {
                write!(f, "an entity of collection {name} gives up its own shard")
            }
            Self::MoverPaused => write!(f, "moves of entities are paused"),
            Self::MoverResumed => write!(f, "moves of entities are resumed"),
            Self::MoverRuleLearned { name } => write!(
                f,
                "collection {name} has learned a new criterion for moving its entities"
            ),
            Self::MoverRuleFixed { name } => write!(
                f,
                "collection {name} is back at the fixed criterion for moving its entities"
            ),
            Self::AuthChanged { change } => write!(f, "{change}"),
            Self::RealmRestored {
                keyspace,
                users,
                roles,
            } => write!(
                f,
                "restore {users} users and {roles} roles{}",
                keyspace
                    .as_ref()
                    .map(|name| format!(" in keyspace {name}"))
                    .unwrap_or_default()
            ),
            Self::OwnCasChanged { host, keyspaces } => {
                write!(f, "host {} has client CAs for {keyspaces} keyspaces", host.0)
            }
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "by {:?}: {}", self.origin, self.reason)
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "its last {} moves against {} ppm of what was predicted",
            self.moves, self.share_ppm
        )?;
        match self.model.as_str() {
            "" => Ok(()),
            model => write!(f, " by {model}"),
        }
    }
}

fn on(placed: &Placed) -> String {
    format!("{} on {}", placed.replica, placed.host)
}

fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

fn switched(promoted: Option<Placed>, demoted: Option<Placed>) -> String {
    let promoted = promoted.map(|it| format!("{} votes", on(&it)));
    let demoted = demoted.map(|it| format!("{} no longer votes", on(&it)));
    joined(promoted.into_iter().chain(demoted))
}

fn passed_over(others: &[(ReplicaId, Option<LogEnd>)]) -> String {
    match others {
        [] => "the only survivor".to_owned(),
        _ => format!(
            "not {}",
            joined(others.iter().map(|(other, end)| ended(*other, *end)))
        ),
    }
}

fn listed(replicas: &BTreeMap<ReplicaId, HostId>) -> String {
    let named: Vec<String> = replicas
        .iter()
        .map(|(id, host)| format!("{id} on {host}"))
        .collect();
    match named.is_empty() {
        true => "replicas that nobody knows".to_owned(),
        false => named.join(", "),
    }
}

fn ended(replica: ReplicaId, end: Option<LogEnd>) -> String {
    match end {
        Some(end) => format!(
            "{replica}, whose log ends with entry {} of term {}",
            end.index, end.raft_term
        ),
        None => format!("{replica}, of which there is nothing"),
    }
}
