//! `godwit admin recover`: what is left of a shard that lost its majority, and, where the loss is accepted, the order to
//! go on from it.
//!
//! Without `--unsafe` nothing changes: every host that is not dead is asked what it has of the shard.

use client::proto::{HostStatus, RecoverShardRequest, Replica, ReplicaState, ShardsRequest};
use serde_json::{Value, json};

use super::command::Operator;
use super::documents;
use super::flags::RecoverArgs;
use super::listing::{Listing, Report, SilentHost};
use super::recover_all::{HAS_MAJORITY, WARNING};
use crate::VerbError;
use crate::calls::probe;
use crate::text::{self, escaped, numbers, words};

/// What is left of a shard.
#[derive(Debug)]
pub(crate) struct Survey {
    shard: u64,
    /// The voters on dead hosts.
    lost: Vec<Replica>,
    /// What the hosts that answered have, the best first.
    left: Vec<ReplicaState>,
    silent: Vec<SilentHost>,
    /// Why it would be refused; empty: it would not.
    refused: String,
}

impl Operator<'_> {
    pub(crate) async fn recover(&self, args: RecoverArgs) -> Result<Listing, VerbError> {
        match args.shard {
            Some(0) if !args.is_forced() => Box::pin(self.survey_placement(args)).await.map(Listing::Report),
            None | Some(0) => Box::pin(self.recover_cluster(args)).await.map(Listing::Report),
            Some(shard) if args.is_forced() => self.recover_by_force(shard, args).await,
            Some(shard) => self.survey(shard).await.map(Listing::Survey),
        }
    }

    /// The document keeps the fields of a shard's survey.
    async fn survey_placement(&self, args: RecoverArgs) -> Result<Report, VerbError> {
        let (report, survey) = tokio::join!(self.recover_cluster(args), self.survivors_of(0));
        let (mut report, mut survey) = (report?, survey?);
        if report.document["placement_from_host"].is_null() {
            survey.refused = HAS_MAJORITY.to_owned();
        }
        report.text = format!("{}\n{}", survey.table(), report.text);
        if let (Value::Object(fields), Value::Object(more)) = (&mut report.document, survey.document()) {
            fields.extend(more);
        }
        Ok(report)
    }

    async fn recover_by_force(&self, shard_id: u64, args: RecoverArgs) -> Result<Listing, VerbError> {
        let request = RecoverShardRequest {
            shard_id,
            accept_loss: true,
            reason: args.reason,
        };
        let reply = self.calls.recover_shard(request).await.map_err(self.failed())?;
        VerbError::check_refusal(reply.refused)?;
        crate::output::notice(WARNING);
        Box::pin(self.mention_reconciliation()).await;
        Ok(Listing::Accepted(reply.migration_id))
    }

    async fn survey(&self, shard_id: u64) -> Result<Survey, VerbError> {
        let survey = self.survivors_of(shard_id).await?;
        let judged = RecoverShardRequest {
            shard_id,
            ..RecoverShardRequest::default()
        };
        let judged = self.calls.recover_shard(judged).await.map_err(self.failed())?;
        Ok(Survey {
            refused: judged.refused,
            ..survey
        })
    }

    async fn survivors_of(&self, shard_id: u64) -> Result<Survey, VerbError> {
        let request = ShardsRequest {
            shard_id,
            placement_group: shard_id == 0,
        };
        let shards = self.calls.shards(request).await.map_err(self.failed())?.shards;
        let shard = shards.into_iter().next().ok_or(VerbError::NoShard(shard_id))?;
        let hosts = self.calls.hosts().await.map_err(self.failed())?.hosts;
        let present = Vec::from_iter(hosts.into_iter().filter(|host| host.state != "dead"));
        let is_lost = |replica: &Replica| present.iter().all(|host| host.host_id != replica.host_id);
        let voters = shard
            .replicas
            .into_iter()
            .filter(|replica| replica.role == "voter");
        let (mut left, silent) = self.ask_all(&present, shard_id).await;
        left.retain(|replica| replica.shard_id == shard_id);
        Ok(Survey {
            shard: shard_id,
            lost: voters.filter(is_lost).collect(),
            left,
            silent,
            refused: String::new(),
        })
    }

    /// The replicas of a shard, or with 0 of all groups, the most complete first.
    pub(crate) async fn ask_all(
        &self,
        hosts: &[HostStatus],
        shard: u64,
    ) -> (Vec<ReplicaState>, Vec<SilentHost>) {
        let (replies, silent) = probe::call_each(&self.calls, hosts, |address| {
            self.calls.replica_ends_of(address, shard)
        })
        .await;
        let mut left: Vec<_> = replies
            .into_iter()
            .flat_map(|(_, reply)| reply.replicas)
            .collect();
        left.sort_by_key(|replica| std::cmp::Reverse((replica.last_term, replica.last_index)));
        (left, silent)
    }
}

impl Survey {
    /// For people.
    pub(crate) fn text(&self) -> String {
        let silent = self
            .silent
            .iter()
            .map(|host| format!("host {}: {}", host.host_id, escaped(host.cause.as_bytes())));
        let told = [self.table()]
            .into_iter()
            .chain(silent)
            .chain([self.loss(), self.next()]);
        told.collect::<Vec<_>>().join("\n")
    }

    fn table(&self) -> String {
        let columns = [
            numbers("replica"),
            numbers("host"),
            words("role"),
            numbers("last term"),
            numbers("last entry"),
            numbers("applied"),
            numbers("revision"),
        ];
        let row = |replica: &ReplicaState| {
            [
                replica.replica_id.to_string(),
                replica.host_id.to_string(),
                escaped(replica.role.as_bytes()),
                replica.last_term.to_string(),
                replica.last_index.to_string(),
                replica.applied_index.to_string(),
                revision(replica),
            ]
        };
        match self.left.is_empty() {
            true => format!("no host that answers has a replica of shard {}", self.shard),
            false => text::table(columns, self.left.iter().map(row)),
        }
    }

    fn loss(&self) -> String {
        let name = |replica: &Replica| format!("replica {} on host {}", replica.replica_id, replica.host_id);
        let lost: Vec<String> = self.lost.iter().map(name).collect();
        match lost.is_empty() {
            true => "no voter is on a dead host".to_owned(),
            false => format!(
                "voters on dead hosts: {}. Acknowledged writes that only they had will be lost; \
                 the survivors cannot determine how many. A recent transaction over this shard and others \
                 may be left partly applied",
                lost.join(", ")
            ),
        }
    }

    fn next(&self) -> String {
        match (self.refused.as_str(), self.left.first()) {
            ("", Some(best)) => format!(
                "nothing was changed; `godwit admin recover {} --unsafe` recovers from replica {} on host {}, or from a \
                 better one that answers by then",
                self.shard, best.replica_id, best.host_id
            ),
            ("", None) => "nothing was changed".to_owned(),
            (refused, _) => format!("a forced recovery is refused: {}", crate::wording::plain(refused)),
        }
    }

    /// For scripts.
    pub(crate) fn document(&self) -> Value {
        let lost =
            |replica: &Replica| json!({ "replica_id": replica.replica_id, "host_id": replica.host_id });
        json!({
            "shard_id": self.shard,
            "left": documents::each(&self.left, documents::replica_state),
            "lost": documents::each(&self.lost, lost),
            "silent_hosts": documents::each(&self.silent, documents::silent_host),
            "refused": (!self.refused.is_empty()).then_some(&self.refused),
        })
    }
}

/// The placement group has no revision, and a fenced replica's file is closed. A recovery from a replica that has
/// received nothing loses every key, which a bare number would not show.
pub(crate) fn revision(replica: &ReplicaState) -> String {
    match (replica.shard_id, replica.role.as_str()) {
        (0, _) => "none".to_owned(),
        (_, "fenced") => "unknown".to_owned(),
        // A keyspace starts at revision 1.
        _ if replica.last_index == 0 && replica.applied_index == 0 && replica.revision <= 1 => {
            format!("{} (has no data)", replica.revision)
        }
        _ => replica.revision.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(refused: &str) -> Survey {
        let replica = |replica_id, host_id, last_index| ReplicaState {
            shard_id: 7,
            replica_id,
            host_id,
            last_term: 3,
            last_index,
            role: "voter".into(),
            ..ReplicaState::default()
        };
        Survey {
            shard: 7,
            lost: vec![Replica {
                replica_id: 5,
                host_id: 2,
                role: "voter".into(),
            }],
            left: vec![replica(4, 1, 120), replica(6, 3, 118)],
            silent: vec![SilentHost {
                host_id: 9,
                cause: "no answer".into(),
            }],
            refused: refused.into(),
        }
    }

    #[test]
    fn a_revision_is_never_blank() {
        let mut survey = survey("");
        survey.left[1].role = "fenced".into();
        let table = survey.table();
        let rows = table
            .lines()
            .filter(|row| row.contains("voter") || row.contains("fenced"));
        assert_eq!(
            Vec::from_iter(rows.map(|row| row.split_whitespace().nth(6))),
            [Some("0"), Some("unknown")]
        );
    }

    #[test]
    fn a_replica_without_a_log_is_marked_as_empty() {
        let mut replica = survey("").left.remove(0);
        replica.last_index = 0;
        for (number, expected) in [(0, "0 (has no data)"), (1, "1 (has no data)"), (2, "2")] {
            replica.revision = number;
            assert_eq!(revision(&replica), expected);
        }
    }

    #[test]
    fn a_survey_says_what_is_left_what_is_lost_and_what_to_do() {
        let text = survey("").text();
        for words in [
            "120",
            "host 9: no answer",
            "voters on dead hosts: replica 5 on host 2.",
            "`godwit admin recover 7 --unsafe` recovers from replica 4 on host 1",
        ] {
            assert!(text.contains(words), "{words} is not in {text}");
        }
        let text = survey("1 of 3").text();
        assert!(text.ends_with("a forced recovery is refused: 1 of 3"), "{text}");
        assert!(!text.contains("--unsafe"), "{text}");
        let document = survey("").document();
        assert_eq!(document["left"][0]["last_index"], 120);
        assert_eq!(document["lost"][0]["host_id"], 2);
        assert_eq!(document["refused"], Value::Null);
    }
}
