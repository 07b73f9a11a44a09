//! `godwit admin recover 0` and `--all`: the placement group, and then every shard and keyspace without a majority.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::{
    LostShard, MigrationsRequest, RecoverPlacementReply, RecoverPlacementRequest, RecoverShardRequest,
    ReplicaState,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::command::Operator;
use super::documents;
use super::flags::RecoverArgs;
use super::listing::Report;
use crate::calls::stale;
use crate::output::notice;
use crate::text::{self, escaped, numbers, words};
use crate::{Exit, VerbError, wording};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Longer than a host without a quorum takes to answer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the survivors may take to follow a new placement group.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const HAS_MAJORITY: &str = "a majority of the placement group answers, so it needs no recovery";
pub(crate) const WARNING: &str = "warning: keep the lost hosts stopped. They are fenced at their first contact with \
     a recovered host; until then a majority of them can serve old data, and accept writes that will be discarded";

/// What was found, and done.
struct Outcome {
    args: RecoverArgs,
    found: RecoverPlacementReply,
    /// The most complete replica of each shard.
    survivors: BTreeMap<u64, ReplicaState>,
}

impl Operator<'_> {
    pub(crate) async fn recover_cluster(&self, args: RecoverArgs) -> Result<Report, VerbError> {
        if args.is_forced() && self.connect.connect.len() > 1 {
            self.check_none_is_overlooked().await?;
        }
        let request = RecoverPlacementRequest {
            accept_loss: args.is_forced(),
            reason: args.reason.clone(),
        };
        let mut found = self
            .calls
            .recover_placement(request)
            .await
            .map_err(self.failed())?;
        if args.is_forced() && !args.all && found.from_host == 0 {
            let message = HAS_MAJORITY.to_owned();
            return Err(VerbError::Refused { message });
        }
        if found.from_host != 0 || !found.shards.is_empty() {
            notice(WARNING);
        }
        let present = Vec::from_iter(found.hosts.iter().filter(|host| host.state != "dead").cloned());
        let replicas = self.ask_all(&present, 0).await.0.into_iter().rev();
        let survivors = replicas.map(|replica| (replica.shard_id, replica)).collect();
        if args.is_forced() && found.from_host != 0 {
            self.wait_for_new_group(&found).await;
        }
        if args.is_forced() && args.all {
            let mut done = 0;
            while done < found.shards.len() {
                self.recover_shards(&mut found.shards[done..], &args.reason)
                    .await?;
                done = found.shards.len();
                // A survivor's log may have split off further shards.
                let mut more = self.find_losses().await?.shards;
                more.retain(|shard| found.shards.iter().all(|known| known.shard_id != shard.shard_id));
                found.shards.extend(more);
            }
            if done > 0 {
                self.mention_reconciliation().await;
            }
        }
        Ok(Outcome {
            args,
            found,
            survivors,
        }
        .report())
    }

    async fn find_losses(&self) -> Result<RecoverPlacementReply, VerbError> {
        let found = self
            .calls
            .recover_placement(RecoverPlacementRequest::default())
            .await;
        found.map_err(self.failed())
    }

    /// A host of `--connect` that runs, but that the survivors do not reach, may have newer data than they.
    async fn check_none_is_overlooked(&self) -> Result<(), VerbError> {
        let asking = self
            .connect
            .connect
            .iter()
            .map(|address| timeout(STATUS_TIMEOUT, self.calls.status_of(address)));
        let (found, replies) = tokio::join!(self.find_losses(), futures_util::future::join_all(asking));
        let found = found?;
        let is_reached = |id: u64| {
            found
                .hosts
                .iter()
                .any(|host| host.host_id == id && host.state != "dead")
        };
        let mut running = replies
            .into_iter()
            .flatten()
            .flatten()
            .map(|status| status.host_id);
        match running.find(|id| found.from_host != 0 && *id != 0 && !is_reached(*id)) {
            None => Ok(()),
            Some(id) => Err(VerbError::Refused {
                message: format!(
                    "host {id} runs and may have newer data, but host {} does not reach it. Restart it with that host's \
                     address in --join, or stop it",
                    found.from_host
                ),
            }),
        }
    }

    /// Waits until the host that this command talks to has left the old group, whose answers would be outdated.
    async fn wait_for_new_group(&self, found: &RecoverPlacementReply) {
        // Another host's current answer would not show that.
        let calls = stale::for_display(&self.calls);
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            if calls
                .status()
                .await
                .is_ok_and(|status| status.map_version >= found.map_version)
            {
                return;
            }
        }
    }

    async fn recover_shards(&self, shards: &mut [LostShard], reason: &str) -> Result<(), VerbError> {
        for shard in shards.iter_mut().filter(|shard| shard.migration_id == 0) {
            let request = RecoverShardRequest {
                shard_id: shard.shard_id,
                accept_loss: true,
                reason: reason.to_owned(),
            };
            let reply = self.calls.recover_shard(request).await.map_err(self.failed())?;
            (shard.refused, shard.migration_id) = (reply.refused, reply.migration_id);
        }
        // A recovery is never aborted, so one that has ended is done.
        let request = MigrationsRequest {
            include_ended: false,
            limit: u32::MAX,
        };
        let ours = std::collections::BTreeSet::from_iter(shards.iter().map(|shard| shard.migration_id));
        let mut reported = Instant::now();
        loop {
            let active = stale::wait_for_quorum(|| self.calls.migrations(request))
                .await
                .map_err(self.failed())?
                .migrations;
            let Some(first) = active.iter().find(|it| ours.contains(&it.migration_id)) else {
                return Ok(());
            };
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                notice(format!(
                    "still recovering shard {}; see `godwit admin migrations`",
                    first.shard_id
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Outcome {
    fn report(&self) -> Report {
        let is_incomplete =
            self.has_recovered_shards() && self.found.shards.iter().any(|it| !it.refused.is_empty());
        Report {
            text: self.text(),
            document: self.document(),
            exit: if is_incomplete { Exit::Unsound } else { Exit::Ok },
        }
    }

    fn has_recovered_shards(&self) -> bool {
        self.args.is_forced() && self.args.all
    }

    fn lost_hosts(&self) -> impl Iterator<Item = u64> {
        self.found
            .hosts
            .iter()
            .filter(|host| host.state == "dead")
            .map(|host| host.host_id)
    }

    fn text(&self) -> String {
        let RecoverPlacementReply {
            from_host,
            last_change_ms,
            shards,
            ..
        } = &self.found;
        if *from_host == 0 && shards.is_empty() {
            return "the placement group and every shard have a majority; there is nothing to recover"
                .to_owned();
        }
        let lost = Vec::from_iter(self.lost_hosts().map(|host| host.to_string())).join(", ");
        let mut lines = Vec::from_iter((!lost.is_empty()).then(|| format!("lost hosts: {lost}")));
        lines.push(match from_host {
            0 => "the placement group has a majority".to_owned(),
            host => format!(
                "the placement group {} rebuilt from host {host}. Changes of users, rules, keyspaces and hosts after \
                 {} may be lost; repeat any revocations",
                if self.args.is_forced() { "was" } else { "would be" },
                text::utc(*last_change_ms)
            ),
        });
        if !shards.is_empty() {
            let columns = [
                numbers("shard"),
                words("keys"),
                numbers("from host"),
                numbers("revision"),
                words("state"),
            ];
            lines.push(text::table(columns, shards.iter().map(|shard| self.row(shard))));
            lines.push(
                "acknowledged writes after these revisions may be lost, and a recent transaction over several shards \
                 may be left partly applied".to_owned(),
            );
        }
        if !self.args.is_forced() {
            lines.push(
                "nothing was changed; `godwit admin recover --all --unsafe` accepts the loss".to_owned(),
            );
        } else if !self.args.all && !shards.is_empty() {
            lines.push("next, `godwit admin recover --all --unsafe` recovers these shards".to_owned());
        }
        lines.join("\n")
    }

    fn row(&self, shard: &LostShard) -> [String; 5] {
        let survivor = self.survivors.get(&shard.shard_id);
        [
            shard.shard_id.to_string(),
            match shard.keyspace.as_str() {
                "" => text::range(&shard.start, &shard.end),
                name => format!("keyspace {}", escaped(name.as_bytes())),
            },
            text::id(survivor.map_or(0, |replica| replica.host_id)),
            survivor.map_or_else(|| "none".to_owned(), super::recover::revision),
            match shard.refused.as_str() {
                "" if self.has_recovered_shards() => "recovered".to_owned(),
                "" if shard.migration_id != 0 => "recovering".to_owned(),
                "" => "recoverable".to_owned(),
                refused => format!("refused: {}", wording::plain(refused)),
            },
        ]
    }

    fn document(&self) -> Value {
        let shard = |shard: &LostShard| {
            json!({
                "shard_id": shard.shard_id,
                "keyspace": (!shard.keyspace.is_empty()).then_some(&shard.keyspace),
                "start": text::octets(&shard.start),
                "end": text::octets(&shard.end),
                "survivor": self.survivors.get(&shard.shard_id).map(documents::replica_state),
                "migration_id": text::nonzero(shard.migration_id),
                "refused": (!shard.refused.is_empty()).then_some(&shard.refused),
            })
        };
        json!({
            "dry_run": !self.args.is_forced(),
            "lost_hosts": Vec::from_iter(self.lost_hosts()),
            "placement_from_host": text::nonzero(self.found.from_host),
            "placement_last_change_ms": text::nonzero(self.found.last_change_ms),
            "shards": documents::each(&self.found.shards, shard),
        })
    }
}
