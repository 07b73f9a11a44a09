//! Appends: puts under keys that sort in the order of their commits.
//!
//! An append is an action whose key ends in a placeholder. Its shard reports one number for a list, from which the
//! client computes the keys. A transaction is anchored at its first append, so that prefix gets its number with the
//! commit. Any other prefix may get its number in another shard, which keeps it under a *receipt* for the client to fetch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};

use crate::entity::layout::{self, KeyKind};
use crate::error::{End, Failure};
use crate::proto::{self, EntityWrite, Put, TransactionResult, action::Act, mutation};
use crate::retry::Backoff;
use crate::setback::Refusal;
use crate::txn::{Deadline, between, recorded_outcome};
use crate::{Action, Client, Expiry, MutationError, Transaction};

/// As in a shard.
const PLACEHOLDER: &[u8] = b"~ffffffffffffffff";
/// In one branch. Their keys are part of every reply.
const APPENDS_MAX: usize = 1_000;
/// Odd, and so large that the receipts of ids that count up do not meet.
const RECEIPT_STEP: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// The key of an append within [`Client::run`]. Return it from the function to read it after the commit.
#[derive(Debug, Clone, Default)]
pub struct PendingKey {
    stored: Arc<OnceLock<Bytes>>,
    /// What an entity's layout puts before the key.
    layout_bytes: usize,
}

impl PendingKey {
    /// `None` before the commit, in an attempt that did not commit, and if the function deleted the prefix afterwards.
    #[must_use]
    pub fn key(&self) -> Option<Bytes> {
        self.stored.get().map(|key| key.slice(self.layout_bytes..))
    }

    pub(crate) fn behind(layout_bytes: usize) -> Self {
        Self {
            stored: Arc::default(),
            layout_bytes,
        }
    }

    pub(crate) fn set(&self, stored: &Bytes) {
        self.stored.get_or_init(|| stored.clone());
    }
}

impl Client {
    /// Stores a value, exactly once, under a key that sorts after all earlier appends to `prefix`, and returns that
    /// key: the prefix and 17 printable bytes. Appends do not conflict with each other, and a reader that continues
    /// after its last key misses none. Needs write access to the prefix.
    pub async fn append(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Bytes, MutationError> {
        self.append_with_ttl(prefix, value, Expiry::Never).await
    }

    /// Like [`Client::append`], for a key that expires.
    pub async fn append_with_ttl(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> Result<Bytes, MutationError> {
        let transaction = Transaction::new().then(Action::append_with_ttl(prefix, value, ttl));
        let (_, mut keys) = self.transact_with_keys(transaction).await?;
        keys.pop().ok_or_else(|| self.misanswered("an append").into())
    }

    /// Whether this is a client of that cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_cluster(&self, cluster_id: &str) -> bool {
        self.shared().belongs_to(cluster_id).is_ok()
    }

    /// For a restore: later appends in the key's shard get numbers above an
    /// [`append_floor`](crate::AvailableCut::append_floor) of another cluster.
    #[doc(hidden)]
    pub async fn raise_append_floor(&self, key: Bytes, append_floor: u64) -> Result<(), MutationError> {
        let skip = proto::Compact {
            key,
            revision: 0,
            append_floor,
        };
        self.mutate(mutation::Op::SkipRevisions(skip)).await.map(drop)
    }
}

impl Action {
    /// See [`Client::append`]; [`Client::transact_with_keys`] returns the key. Appends take effect after the other
    /// actions of their branch, which therefore do not see them.
    #[must_use]
    pub fn append(prefix: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::append_with_ttl(prefix, value, Expiry::Never)
    }

    /// See [`Client::append_with_ttl`].
    #[must_use]
    pub fn append_with_ttl(
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> Self {
        let put = ttl.into().put(prefix.into(), value.into());
        Self::new(Act::Put(put.into_append()))
    }
}

impl Put {
    /// The append whose prefix is this put's key.
    #[must_use]
    pub fn into_append(self) -> Self {
        Self {
            key: [&self.key[..], PLACEHOLDER].concat().into(),
            append: Some(proto::Append::default()),
            ..self
        }
    }

    pub(crate) fn check_prefix(&self) -> Result<(), Failure> {
        match self.append.is_some() && self.key.len() <= PLACEHOLDER.len() {
            true => Err(Failure::refused(Refusal::Invalid, "an append needs a prefix")),
            false => Ok(()),
        }
    }

    pub(crate) fn receipt(&self) -> Option<&Bytes> {
        Some(&self.append.as_ref()?.receipt).filter(|receipt| !receipt.is_empty())
    }

    /// Gives an append the receipt with this index among those that derive from `id`.
    pub(crate) fn set_receipt(&mut self, id: &[u8], index: usize) {
        let Some(name) = id.first_chunk() else { return };
        let step = RECEIPT_STEP.wrapping_mul(index as u128 + 1);
        // The ids of a lane share their name, and their receipts must not.
        let content = id[name.len()..]
            .first_chunk()
            .map_or(0, |it| u64::from_be_bytes(*it));
        let mut receipt = (u128::from_be_bytes(*name) ^ u128::from(content))
            .wrapping_add(step)
            .to_be_bytes()
            .to_vec();
        receipt.extend(id.iter().copied().skip(name.len()).chain([0; 8]).take(8));
        self.append = Some(proto::Append {
            receipt: receipt.into(),
        });
    }
}

pub(crate) fn as_append(act: &Act) -> Option<&Put> {
    match act {
        Act::Put(put) if put.append.is_some() => Some(put),
        _ => None,
    }
}

pub(crate) fn appends_of(list: &[proto::Action]) -> impl Iterator<Item = &Put> {
    list.iter().filter_map(|action| as_append(action.act.as_ref()?))
}

/// Checks a conditional transaction's appends. With a request id, each prefix but the first gets a receipt that a retry
/// finds however the shards have changed.
pub(crate) fn prepare(transaction: &mut proto::Transaction, request_id: &[u8]) -> Result<(), Failure> {
    check_branch(&transaction.then)?;
    check_branch(&transaction.otherwise)?;
    let mut indexes = BTreeMap::new();
    for action in transaction.then.iter_mut().chain(&mut transaction.otherwise) {
        if let Some(Act::Put(put)) = &mut action.act
            && put.append.is_some()
        {
            let next = indexes.len();
            let index = *indexes.entry(put.key.clone()).or_insert(next);
            if index > 0 {
                put.set_receipt(request_id, index);
            }
        }
    }
    Ok(())
}

fn check_branch(list: &[proto::Action]) -> Result<(), Failure> {
    let (mut earlier, mut count) = (BTreeSet::<&Bytes>::new(), 0);
    for act in list.iter().filter_map(|action| action.act.as_ref()) {
        if let Some(put) = as_append(act) {
            put.check_prefix()?;
            earlier.insert(&put.key);
            count += 1;
        }
        if count > APPENDS_MAX {
            let cause = format!("a branch of a transaction has more than the limit of {APPENDS_MAX} appends");
            return Err(Failure::refused(Refusal::TooLarge, cause));
        }
        if let Act::DeleteRange(range) = act
            && let Some(next) = earlier.range::<&Bytes, _>(&range.start..).next()
            && between(&range.start, &range.end).contains(next)
        {
            let cause =
                "a branch of a transaction cannot delete a prefix after appending to it: delete it first";
            return Err(Failure::refused(Refusal::Invalid, cause));
        }
    }
    Ok(())
}

/// Sets the keys in the result of a transaction that was sent as one mutation.
pub(crate) async fn add_keys(
    deadline: &Deadline,
    mut appends: Vec<Put>,
    result: &mut TransactionResult,
) -> Result<(), Failure> {
    // A replay may stand for an execution over shards.
    if !result.replayed {
        appends.iter_mut().for_each(|put| put.append = None);
    }
    if !appends.is_empty() {
        result.appended_keys = keys_of(deadline, appends, result.append_number).await?;
    }
    Ok(())
}

pub(crate) fn taken_appends(transaction: &proto::Transaction, succeeded: bool) -> Vec<Put> {
    let list = if succeeded {
        &transaction.then
    } else {
        &transaction.otherwise
    };
    appends_of(list).cloned().collect()
}

/// The keys of a committed list's appends. Those without a receipt count from `number`.
pub(crate) fn keys_of(
    deadline: &Deadline,
    appends: Vec<Put>,
    number: u64,
) -> BoxFuture<'_, Result<Vec<Bytes>, Failure>> {
    Box::pin(async move {
        let mut receipts = BTreeMap::new();
        for put in &appends {
            receipts.entry(put.key.clone()).or_insert(put.receipt().cloned());
        }
        let mut lookups = Vec::new();
        for (placeholder, receipt) in receipts {
            lookups.push(number_of(deadline, placeholder, receipt, number));
        }
        let mut numbers = BTreeMap::from_iter(try_join_all(lookups).await.map_err(|failure| Failure {
            end: End::UnknownOutcome,
            attempts: failure.attempts,
            cause: format!(
                "the transaction has committed, but the keys of its appends are unknown: {}",
                failure.cause
            ),
        })?);
        let mut keys = Vec::new();
        for put in &appends {
            let number = numbers.entry(put.key.clone()).or_insert(0);
            let prefix = put.key.strip_suffix(PLACEHOLDER).unwrap_or_default();
            keys.push(Bytes::from(
                [prefix, format!("~{number:016x}").as_bytes()].concat(),
            ));
            *number += 1;
        }
        Ok(keys)
    })
}

/// Asks for a receipt until the append's part has been resolved.
async fn number_of(
    deadline: &Deadline,
    placeholder: Bytes,
    receipt: Option<Bytes>,
    number: u64,
) -> Result<(Bytes, u64), Failure> {
    let Some(receipt) = receipt else {
        return (number != 0)
            .then_some((placeholder, number))
            .ok_or_else(Failure::misanswered);
    };
    let mut mark = EntityWrite::default();
    if layout::parse(&placeholder).is_some_and(|key| matches!(key.kind, KeyKind::Data { .. })) {
        mark.owner = Bytes::copy_from_slice(layout::marker_of(&placeholder));
    }
    let (deadline, mut backoff) = (deadline.marked(mark), Backoff::new(deadline.client.shared()));
    loop {
        if let Some(found) = recorded_outcome(&deadline, receipt.clone(), &placeholder).await? {
            return Ok((placeholder, found.append_number));
        }
        let pause = backoff.next();
        if deadline.left() <= pause {
            return Err(Failure::refused(
                Refusal::Invalid,
                "a shard has not applied its part yet",
            ));
        }
        deadline.sleep(pause).await;
    }
}
