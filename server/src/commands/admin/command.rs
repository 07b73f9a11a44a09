//! `godwit admin`: looks at a cluster, moves shards and takes hosts out of service.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::{
    AdminClient, AdminError,
    proto::{
        HistoryRequest, HostStatus, MergeShardRequest, MigrationReply, MigrationsRequest, MoveHomeRequest,
        MoveReplicaRequest, ScrubReply, ShardsRequest, SplitShardRequest, UsageReply,
    },
};

use storage::clock::Clock;

use super::flags::{
    AdminArgs, AdminVerb, HistoryArgs, HostsArgs, MergeArgs, MigrationsArgs, MoveArgs, MoveHomeArgs,
    ReplicasArgs, ScrubArgs, ShardsArgs, SplitArgs,
};
use super::health::are_sound;
use super::leaving::Wish;
use super::listing::{Listing, Report, SilentHost};
use crate::calls::{connect, probe, stale};
use crate::cli::ConnectArgs;
use crate::commands::serve::SystemClock;
use crate::{Exit, VerbError};

/// Shows what a change that was not confirmed came to.
const LOOK: &str = "godwit admin migrations --all";
const LOOK_AT_HOSTS: &str = "godwit admin hosts";
const MIGRATION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// `--wait` reports the progress this often, if it has changed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Makes the call and prints its answer.
pub async fn admin(connect: &ConnectArgs, args: AdminArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let is_stale = Arc::new(AtomicBool::new(false));
    let observed = Arc::clone(&is_stale);
    let calls = connect::responsive_operator(connect)
        .await?
        .with_stale_answers(stale::answers_of(&args.verb))
        .on_stale(move |endpoint| {
            observed.store(true, Ordering::Relaxed);
            stale::warn(endpoint);
        });
    let operator = Operator { connect, calls };
    let waits = matches!(
        args.verb,
        AdminVerb::Move(MoveArgs { wait: true, .. })
            | AdminVerb::Home(MoveHomeArgs { wait: true, .. })
            | AdminVerb::Split(SplitArgs { wait: true, .. })
            | AdminVerb::Merge(MergeArgs { wait: true, .. })
    );
    // A script reads one document; people want to see how far a host is.
    let mut listing = match args.json {
        true => operator.ask(args.verb, &mut std::io::sink()).await?,
        false => operator.ask(args.verb, out).await?,
    };
    if waits && let Listing::Accepted(migration) = listing {
        listing = operator.wait_for_migration(migration).await?;
    }
    match args.json {
        true => {
            let mut document = listing.document();
            if is_stale.load(Ordering::Relaxed) {
                document["stale"] = true.into();
            }
            writeln!(out, "{document}")?;
        }
        false => writeln!(out, "{}", listing.text())?,
    }
    Ok(match &listing {
        Listing::Report(report) => report.exit,
        _ => Exit::Ok,
    })
}

pub(crate) struct Operator<'a> {
    pub(crate) connect: &'a ConnectArgs,
    pub(crate) calls: AdminClient,
}

impl Operator<'_> {
    async fn ask(&self, verb: AdminVerb, progress: &mut dyn Write) -> Result<Listing, VerbError> {
        match verb {
            AdminVerb::Status => self.status().await,
            AdminVerb::Health => Ok(Listing::Report(self.health().await)),
            AdminVerb::Transactions => Box::pin(self.transactions()).await.map(Listing::Report),
            AdminVerb::Hot(args) => self.hot(&args).await.map(Listing::Report),
            AdminVerb::SupportBundle(args) => Box::pin(self.support_bundle(&args.file))
                .await
                .map(Listing::Report),
            AdminVerb::Hosts(args) => self.hosts(args).await,
            AdminVerb::Cordon(args) => self.change_admission(Wish::cordon(args), progress).await,
            AdminVerb::Uncordon(args) => self.change_admission(Wish::uncordon(args), progress).await,
            AdminVerb::Drain(args) => self.change_admission(Wish::drain(args), progress).await,
            AdminVerb::Decommission(args) => self.change_admission(Wish::decommission(args), progress).await,
            AdminVerb::Explain(args) => self.explain(args).await,
            AdminVerb::Plan(args) => self.plan(args).await,
            AdminVerb::Pause(args) => self.pause(args).await,
            AdminVerb::Resume(args) => self.resume(args).await,
            AdminVerb::Limits(args) => self.limits(args).await,
            AdminVerb::Shadow(args) => self.shadow(args).await,
            AdminVerb::Unshadow(args) => self.unshadow(args).await,
            AdminVerb::Window(args) => self.windows(args).await,
            AdminVerb::Trust(args) => self.trust(args).await,
            AdminVerb::Cancel(args) => self.cancel(args).await,
            AdminVerb::Recover(args) => self.recover(args).await,
            AdminVerb::Shards(args) => self.shards(args).await,
            AdminVerb::Replicas(args) => self.replicas(args).await,
            AdminVerb::Alarms => Box::pin(self.alarms()).await.map(Listing::Report),
            AdminVerb::CanStop(args) => Box::pin(self.can_stop(&args)).await.map(Listing::Report),
            AdminVerb::Scrub(args) => self.scrub(args).await,
            AdminVerb::Erase(args) => Box::pin(self.erase(args)).await.map(Listing::Report),
            AdminVerb::Migrations(args) => self.migrations(args).await,
            AdminVerb::Move(args) => self.move_replica(args).await,
            AdminVerb::Home(args) => self.move_home(args).await,
            AdminVerb::Rules(args) => self.rules(args).await,
            AdminVerb::Standby(args) => self.standby(args).await,
            AdminVerb::Shift(args) => self.shift(args).await,
            AdminVerb::Split(args) => self.split_shard(args).await,
            AdminVerb::Merge(args) => self.merge_shard(args).await,
            AdminVerb::History(args) => self.history(args).await,
        }
    }

    async fn status(&self) -> Result<Listing, VerbError> {
        let status = self.calls.status().await.map_err(self.failed())?;
        // A host without a cluster has a status, too.
        let (limits, rules, security) =
            tokio::join!(self.calls.limits(), self.calls.rules(), self.calls.who_am_i());
        if let Ok(security) = security
            && !security.warning.is_empty()
        {
            crate::output::notice(format!("warning: {}", security.warning));
        }
        let status = Listing::Status(status, limits.ok().and_then(|reply| reply.limits));
        Ok(match rules {
            Ok(rules) => Listing::WithRules(Box::new(status), rules),
            Err(_) => status,
        })
    }

    async fn hosts(&self, args: HostsArgs) -> Result<Listing, VerbError> {
        let reply = match args.all {
            true => self.calls.hosts_and_decommissioned().await,
            false => self.calls.hosts().await,
        };
        let hosts = reply.map_err(self.failed())?.hosts;
        let (usage, _) = self.usage_of(&hosts).await;
        Ok(Listing::Hosts { hosts, usage })
    }

    async fn shards(&self, args: ShardsArgs) -> Result<Listing, VerbError> {
        let shard_id = id_or_all("shard", args.shard)?;
        let reply = self
            .calls
            .shards(ShardsRequest {
                shard_id,
                placement_group: false,
            })
            .await;
        let shards = reply.map_err(self.failed())?.shards;
        match (args.shard, &shards[..]) {
            (Some(shard), []) => Err(VerbError::NoShard(shard)),
            (Some(_), [shard]) if shard.start.is_empty() && shard.end.is_empty() => {
                let keyspace = self.keyspace_shard(shard_id).await?;
                Ok(keyspace.unwrap_or(Listing::Shards(shards)))
            }
            _ => Ok(Listing::Shards(shards)),
        }
    }

    /// Only the list of all shards names the keyspaces.
    async fn keyspace_shard(&self, shard_id: u64) -> Result<Option<Listing>, VerbError> {
        let reply = self.calls.shards(ShardsRequest::default()).await;
        let keyspaces = reply.map_err(self.failed())?.keyspaces;
        Ok(keyspaces.into_iter().find_map(|keyspace| {
            let (name, shard) = (keyspace.name, keyspace.shard?);
            (shard.shard_id == shard_id).then_some(Listing::KeyspaceShard { name, shard })
        }))
    }

    /// Asks every host that is not gone for good; one that does not answer is listed as silent.
    async fn replicas(&self, args: ReplicasArgs) -> Result<Listing, VerbError> {
        let hosts = self.calls.hosts().await.map_err(self.failed())?.hosts;
        let (replies, silent) = probe::call_each(&self.calls, &hosts, |address| {
            self.calls.replica_states_of(address)
        })
        .await;
        let mut replicas: Vec<_> = replies
            .into_iter()
            .flat_map(|(_, reply)| reply.replicas)
            .collect();
        replicas.retain(|replica| args.shard.is_none_or(|shard| replica.shard_id == shard));
        replicas.sort_by_key(|replica| (replica.shard_id, replica.replica_id));
        match args.shard {
            Some(shard) if replicas.is_empty() && silent.is_empty() => Err(VerbError::NoShard(shard)),
            _ => Ok(Listing::Replicas { replicas, silent }),
        }
    }

    /// The home may have moved since the shards were listed. Its former host then refuses.
    async fn scrub_at_home<'h>(
        &self,
        shard_id: u64,
        mut home: &'h HostStatus,
        hosts: &'h [HostStatus],
        limit: Duration,
    ) -> Result<ScrubReply, AdminError> {
        let mut pauses = [0, 500, 1_000, 2_000].map(Duration::from_millis).into_iter();
        loop {
            let scrubbing = self.calls.scrub_at(&home.address, shard_id, limit);
            let reply = probe::unless_hung(&self.calls, &home.address, scrubbing).await;
            let (Err(AdminError::Refused { .. }), Some(pause)) = (&reply, pauses.next()) else {
                return reply;
            };
            tokio::time::sleep(pause).await;
            let request = ShardsRequest {
                shard_id,
                placement_group: false,
            };
            let listed = self.calls.shards(request).await.ok();
            let host_id = listed.and_then(|it| Some(it.shards.first()?.home));
            home = hosts
                .iter()
                .find(|it| Some(it.host_id) == host_id)
                .unwrap_or(home);
        }
    }

    /// Has each shard scrubbed by its home, one after another: they would be in each other's way.
    async fn scrub(&self, args: ScrubArgs) -> Result<Listing, VerbError> {
        let request = ShardsRequest {
            shard_id: id_or_all("shard", args.shard)?,
            placement_group: false,
        };
        let mut shards = self.calls.shards(request).await.map_err(self.failed())?.shards;
        if args.shard.is_none() {
            shards.extend(crate::commands::keyspace::shards(self.connect).await?);
        }
        if let Some(shard) = args.shard.filter(|_| shards.is_empty()) {
            return Err(VerbError::NoShard(shard));
        }
        let hosts = self.calls.hosts().await.map_err(self.failed())?.hosts;
        let (_, silent) = probe::call_each(&self.calls, &hosts, |address| {
            probe::status_of(&self.calls, address)
        })
        .await;
        let mut scrubbed = Vec::new();
        for shard in shards {
            let home = hosts.iter().find(|host| host.host_id == shard.home);
            let reply = match home {
                Some(home) if silent.iter().any(|host| host.host_id == home.host_id) => {
                    Err(format!("its home, host {}, does not answer", home.host_id))
                }
                Some(home) => {
                    let limit = Duration::from_secs(args.timeout);
                    let scrubbing = Box::pin(self.scrub_at_home(shard.shard_id, home, &hosts, limit));
                    scrubbing.await.map_err(probe::cause)
                }
                None => Err("it has no home".to_owned()),
            };
            scrubbed.push((shard.shard_id, reply));
        }
        let exit = if are_sound(&scrubbed) {
            Exit::Ok
        } else {
            Exit::Unsound
        };
        let listing = Listing::Scrubbed(scrubbed);
        let report = Report {
            text: listing.text(),
            document: listing.document(),
            exit,
        };
        Ok(Listing::Report(match args.shard {
            Some(_) => report,
            None => Box::pin(self.with_collections(report)).await,
        }))
    }

    /// Asks each of these hosts that has not left for good what it uses: what they said, and who did not answer.
    async fn usage_of(&self, hosts: &[HostStatus]) -> (BTreeMap<u64, UsageReply>, Vec<SilentHost>) {
        let present = hosts.iter().filter(|host| host.state != "decommissioned");
        let (usage, silent) =
            probe::call_each(&self.calls, present, |address| self.calls.usage_of(address)).await;
        (usage.into_iter().collect(), silent)
    }

    async fn migrations(&self, args: MigrationsArgs) -> Result<Listing, VerbError> {
        let request = MigrationsRequest {
            include_ended: args.all,
            limit: args.limit,
        };
        let reply = self.calls.migrations(request).await;
        Ok(Listing::Migrations(reply.map_err(self.failed())?.migrations))
    }

    async fn wait_for_migration(&self, first: u64) -> Result<Listing, VerbError> {
        let mut id = first;
        let request = MigrationsRequest {
            include_ended: true,
            limit: u32::MAX,
        };
        let unknown = |cause| VerbError::Unconfirmed { cause, look: LOOK };
        let (mut reported, mut reported_at) = (None, tokio::time::Instant::now());
        loop {
            tokio::time::sleep(MIGRATION_POLL_INTERVAL).await;
            let reply = stale::wait_for_quorum(|| self.calls.migrations(request)).await;
            let known = reply.map_err(|error| unknown(error.to_string()))?.migrations;
            match known.iter().find(|migration| migration.migration_id == id) {
                Some(migration) if migration.ended_ms == 0 => {
                    let report = match (crate::wording::progress(migration), migration.state == "Proposed") {
                        (Some(progress), false) => format!("migration {id}: {progress}"),
                        (Some(progress), true) => format!(
                            "migration {id} has not started: {progress}. `godwit admin cancel {id}` ends it"
                        ),
                        // The controller does not answer.
                        (None, _) => format!("migration {id} is in the state {}", migration.state),
                    };
                    if reported_at.elapsed() >= PROGRESS_INTERVAL && reported.as_ref() != Some(&report) {
                        crate::output::notice(&report);
                        (reported, reported_at) = (Some(report), tokio::time::Instant::now());
                    }
                }
                Some(migration) if migration.state == "Done" => {
                    // A shard's only replica moves in two migrations; the end of the first proposes the second.
                    let later = known
                        .iter()
                        .filter(|next| next.shard_id == migration.shard_id && next.migration_id > id);
                    match later.map(|next| next.migration_id).min() {
                        Some(removal) if migration.kind == "add" => id = removal,
                        _ => return Ok(Listing::Done(first)),
                    }
                }
                Some(migration) => {
                    crate::output::notice(crate::wording::migration_reason(migration));
                    return Err(VerbError::MigrationAborted(id));
                }
                None => return Err(unknown(format!("migration {id} is not listed"))),
            }
        }
    }

    async fn move_replica(&self, args: MoveArgs) -> Result<Listing, VerbError> {
        let request = MoveReplicaRequest {
            shard_id: args.shard,
            from_host: args.from,
            to_host: args.to,
            reason: args.reason,
        };
        let reply = self.calls.move_replica(request).await;
        accepted(reply.map_err(self.failed())?)
    }

    async fn move_home(&self, args: MoveHomeArgs) -> Result<Listing, VerbError> {
        let request = MoveHomeRequest {
            shard_id: args.shard,
            to_host: args.to,
            reason: args.reason,
        };
        let reply = self.calls.move_home(request).await;
        accepted(reply.map_err(self.failed())?)
    }

    async fn split_shard(&self, args: SplitArgs) -> Result<Listing, VerbError> {
        let request = SplitShardRequest {
            shard_id: args.shard,
            at: args.encoding.decode(&args.at.unwrap_or_default())?,
            reason: args.reason,
        };
        loop {
            // The host waits some seconds before it answers that it is still searching.
            let reply = self
                .calls
                .split_shard(request.clone())
                .await
                .map_err(self.failed())?;
            if !reply.is_searching {
                return accepted(reply);
            }
        }
    }

    async fn merge_shard(&self, args: MergeArgs) -> Result<Listing, VerbError> {
        let request = MergeShardRequest {
            shard_id: args.shard,
            reason: args.reason,
        };
        let reply = self.calls.merge_shard(request).await;
        accepted(reply.map_err(self.failed())?)
    }

    async fn history(&self, args: HistoryArgs) -> Result<Listing, VerbError> {
        let now_ms = SystemClock.now_ms();
        let request = HistoryRequest {
            shard_id: id_or_all("shard", args.shard)?,
            host_id: id_or_all("host", args.host)?,
            migration_id: id_or_all("migration", args.migration)?,
            limit: args.limit,
            since_ms: args.since.map_or(0, |since| since.at_ms(now_ms)),
            until_ms: args.until.map_or(0, |until| until.at_ms(now_ms)),
        };
        let reply = self.calls.history(request).await;
        let history = reply.map_err(self.failed())?;
        match args.totals {
            true => Ok(Listing::Totals(history)),
            false => Ok(Listing::History(history)),
        }
    }

    pub(crate) fn failed(&self) -> impl FnOnce(client::AdminError) -> VerbError {
        connect::failed(self.connect, LOOK)
    }

    /// What asking for a change of a host failed with.
    pub(crate) fn changing_failed(&self) -> impl FnOnce(client::AdminError) -> VerbError {
        connect::failed(self.connect, LOOK_AT_HOSTS)
    }
}

/// The protocol reads 0 as "all": asking for id 0 would show everything as if it belonged to that id.
fn id_or_all(what: &'static str, id: Option<u64>) -> Result<u64, VerbError> {
    match id {
        Some(0) => Err(VerbError::ZeroId { what }),
        id => Ok(id.unwrap_or_default()),
    }
}

pub(crate) fn accepted(reply: MigrationReply) -> Result<Listing, VerbError> {
    VerbError::check_refusal(reply.refused)?;
    Ok(Listing::Accepted(reply.migration_id))
}

#[cfg(test)]
mod tests {
    use client::AdminError;

    use super::*;

    fn at(address: &str) -> ConnectArgs {
        ConnectArgs {
            connect: vec![address.to_owned()],
        }
    }

    #[test]
    fn id_0_is_not_taken_for_all() {
        assert_eq!(id_or_all("shard", None).unwrap(), 0);
        assert_eq!(id_or_all("shard", Some(7)).unwrap(), 7);
        let text = id_or_all("shard", Some(0)).unwrap_err().to_string();
        assert!(text.starts_with("shard 0 cannot be asked for"), "{text}");
    }

    #[test]
    fn a_refusal_is_an_error() {
        let reply = |migration_id, refused: &str| MigrationReply {
            migration_id,
            refused: refused.to_owned(),
            ..MigrationReply::default()
        };
        assert!(matches!(accepted(reply(17, "")), Ok(Listing::Accepted(17))));
        let error = accepted(reply(0, "no shard 7")).unwrap_err();
        assert_eq!(error.to_string(), "refused: no shard 7");
    }

    #[test]
    fn errors_name_the_address_or_the_next_step() {
        let text = |error| connect::failed(&at("a:1"), LOOK)(error).to_string();
        let refused = AdminError::Refused {
            message: "no quorum".into(),
        };
        assert_eq!(text(refused), "a:1: refused: no quorum");
        let lost = text(AdminError::UnknownOutcome {
            cause: "a:1: reset".into(),
        });
        assert!(
            lost.contains("a:1: reset") && lost.contains("`godwit admin migrations --all`"),
            "{lost}"
        );
    }

    #[tokio::test]
    async fn a_host_that_does_not_answer_is_named() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let args = AdminArgs {
            json: true,
            verb: AdminVerb::Status,
        };
        let mut out = Vec::new();
        let error = admin(&at(&address), args, &mut out).await.unwrap_err();
        assert!(matches!(error, VerbError::Unreachable { .. }), "{error}");
        assert!(
            error
                .to_string()
                .starts_with(&format!("no answer from {address}: ")),
            "{error}"
        );
        assert!(out.is_empty(), "nothing is printed of no answer");
    }
}
