//! Runs the workloads of all parts side by side, into one history. Each has keys of its own.

use client::{AdminClient, ClientConfig};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio_util::sync::CancellationToken;

use super::applications::{self, Run, adds, copy, counts, entities, greedy, languages, locks, ttls};
use super::{Part, Parts};
use crate::record::Recorder;
use crate::workload::{self, Connect, Encoding, ReadAll, Used, WorkloadPlan};
use crate::{local_reads, transactions};

/// Tells the keyspace's keys from native ones in a history.
pub(crate) const KEYSPACE_PREFIX: &str = "etcd/";
/// Added to the numbers of the keyspace's watchers.
pub(crate) const KEYSPACE_WATCHERS: u64 = 1 << 20;
/// Above the numbers in the keys of the transactions' lists.
const FIRST_KEY_BESIDE_LISTS: u64 = 1_000_000;

/// Whether writes of a key are left out of the history, because their workload checks them itself.
pub(crate) fn is_unrecorded(key: &str) -> bool {
    key.contains("/ledger/") || key.contains(applications::INFIX) || key.starts_with(entities::COLLECTION)
}

/// Whether a collection divides the keys with this first byte among its shards.
pub(crate) fn has_collection_at(parts: &Parts, first_byte: u8) -> bool {
    parts.has_entities() && entities::COLLECTION.as_bytes().starts_with(&[first_byte])
}

/// What the workloads must show and did not.
pub(crate) fn load_shortfalls(parts: &Parts, used: &Used, holder_reads: Option<u64>) -> Vec<String> {
    let of_part = |part| match part {
        Part::Transactions => used.transactions.shortfalls(),
        Part::ReadsEverywhere => Vec::from_iter(local_reads::shortfall(holder_reads)),
        Part::Keyspace if used.serializable_reads == 0 => {
            vec!["no serializable read was answered".to_owned()]
        }
        _ if used.acknowledged.get(&part) == Some(&0) => {
            vec![format!("no operation of {part} was acknowledged")]
        }
        _ => Vec::new(),
    };
    parts.iter().flat_map(of_part).collect()
}

/// What the workloads are given.
pub(crate) struct Load<'a> {
    pub(crate) parts: &'a Parts,
    pub(crate) plan: &'a WorkloadPlan,
    pub(crate) recorder: &'a Recorder,
    pub(crate) connect: &'a Connect,
    /// Reaches all hosts, with all rights.
    pub(crate) root: ClientConfig,
    pub(crate) stop: &'a CancellationToken,
    /// Whether no fault will touch a wall clock, so that outages must count against TTLs.
    pub(crate) has_true_clocks: bool,
}

impl Load<'_> {
    /// The clients of a part, which end after `stop`. The keys that they return are read once more at the end.
    fn clients_of(&self, part: Part) -> Option<LocalBoxFuture<'_, Used>> {
        let connect = self.connect_for(part);
        Some(match part {
            Part::Transactions => {
                async move { transactions::work(self.plan, self.recorder, &connect, self.stop).await }
                    .boxed_local()
            }
            Part::Ttls => Run::complete(self, part, ttls::work).boxed_local(),
            Part::Adds => Run::complete(self, part, adds::work).boxed_local(),
            Part::Locks => Run::complete(self, part, locks::work).boxed_local(),
            Part::ConsistentCopy => Run::complete(self, part, copy::work).boxed_local(),
            Part::Counts => Run::complete(self, part, counts::work).boxed_local(),
            Part::EntityRegisters => Run::complete(self, part, entities::registers::work).boxed_local(),
            Part::EntityTransfers => Run::complete(self, part, entities::transfers::work).boxed_local(),
            Part::EntityRetries => Run::complete(self, part, entities::retries::work).boxed_local(),
            Part::EntityLarge => Run::complete(self, part, entities::large::work).boxed_local(),
            Part::EntityWatch => Run::complete(self, part, entities::watch::work).boxed_local(),
            Part::EntityShards => Run::complete(self, part, entities::own_shards::work).boxed_local(),
            Part::EntityLearning => Run::complete(self, part, entities::learning::work).boxed_local(),
            Part::EntityAppends => Run::complete(self, part, entities::appends::work).boxed_local(),
            Part::Languages => Run::complete(self, part, languages::work).boxed_local(),
            Part::Greedy => Run::complete(self, part, greedy::work).boxed_local(),
            _ => return None,
        })
    }

    /// Works until `stop`, and then reads every key: the native ones with `read`.
    pub(crate) async fn run(&self, read: impl AsyncFnOnce(&Used) -> ReadAll) -> (Used, ReadAll) {
        let start = |plan| {
            workload::start(
                plan,
                self.recorder.clone(),
                self.connect.clone(),
                self.stop.clone(),
            )
        };
        let keys = self.parts.has(Part::Keys).then(|| start(self.native_plan()));
        let keyspace = self
            .parts
            .has(Part::Keyspace)
            .then(|| start(self.keyspace_plan()));
        let mut used = Used::default();
        for other in join_all(Vec::from_iter(
            self.parts.iter().filter_map(|part| self.clients_of(part)),
        ))
        .await
        {
            used.absorb(other);
        }
        self.stop.cancelled().await;
        // After the others, since its watchers wait for their writes too.
        if let Some(keys) = keys {
            used.absorb(keys.finish().await);
        }
        if self.parts.has(Part::Transactions) {
            let admin = AdminClient::new(self.root.clone()).expect("there are endpoints");
            transactions::check_hosts(&admin, &self.root.endpoints, &mut used.transactions).await;
        }
        let mut read = read(&used).await;
        if let Some(keyspace) = keyspace {
            let in_keyspace = keyspace.finish().await;
            read.absorb(workload::read_all_etcd(&in_keyspace, self.plan, self.recorder).await);
            used.absorb(in_keyspace);
        }
        (used, read)
    }

    pub(super) fn native_plan(&self) -> WorkloadPlan {
        WorkloadPlan {
            etcd: Vec::new(),
            plain: self.root.endpoints.clone(),
            encodings: [Encoding::Grpc, Encoding::Json]
                .into_iter()
                .filter(|it| self.parts.has(it.part()))
                .collect(),
            first_key: if self.parts.has(Part::Transactions) {
                FIRST_KEY_BESIDE_LISTS
            } else {
                0
            },
            ..self.plan.clone()
        }
    }

    fn keyspace_plan(&self) -> WorkloadPlan {
        let mut plan = self.plan.clone();
        plan.names.retain(|name| name.runs_in_keyspace());
        plan
    }

    pub(super) fn connect_for(&self, part: Part) -> Connect {
        let first = self.parts.first_client_of(part);
        let connect = self.connect.clone();
        std::sync::Arc::new(move |number| connect(first + number))
    }
}
