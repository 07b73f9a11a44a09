//! Conditional transactions over entities and plain keys, and their translation to stored keys and back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::handle::check_key;
use super::layout::{Marker, own_key};
use super::{Entity, EntityError, Token};
use crate::append::as_append;
use crate::proto::action::Act;
use crate::proto::action_result::Result as Acted;
use crate::proto::compare::Operand;
use crate::proto::{self, DeleteRange, Scan, TransactionResult};
use crate::transaction::Counts;
use crate::{Action, ActionResult, Compare, KeyRange, KeyValue, Property, Relation, Transacted, seeded_bug};

/// Like a [`Transaction`](crate::Transaction), with parts in entities. A put, add or append in the branch that is taken
/// creates its entity.
///
/// ```
/// # use godwit_client::{Action, Compare, entity::{Entity, EntityTransaction}};
/// # fn sign_up(user: &Entity) -> EntityTransaction {
/// EntityTransaction::new()
///     .when(Compare::absent("email/ann@example.org"))
///     .then(Action::put("email/ann@example.org", user.id().to_owned()))
///     .then_in(user, Action::put("email", "ann@example.org"))
/// # }
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct EntityTransaction {
    /// Each once. The parts name them by their index, and plain keys by `None`.
    pub(super) entities: Vec<Entity>,
    indexes: BTreeMap<String, usize>,
    compares: Vec<(Option<usize>, proto::Compare)>,
    tokens: Vec<(usize, Bytes, Token)>,
    pub(super) ranges: Vec<(usize, KeyRange, Token)>,
    pub(super) then: Branch,
    pub(super) otherwise: Branch,
    /// After the actions of `then`.
    pub(super) destroyed: Vec<usize>,
    pub(super) request_id: Bytes,
}

type Branch = Vec<(Option<usize>, proto::Action)>;

/// The answer to an [`EntityTransaction`]. An entity's keys appear as they are named within it. Their revisions and
/// versions start anew with each move, so use [`Outcome::token`] instead.
#[derive(Debug, Clone)]
pub struct Outcome {
    result: TransactionResult,
    /// For each action of the branch that was taken.
    slots: Vec<Option<u32>>,
    counts: Counts,
}

impl EntityTransaction {
    /// One that compares nothing and does nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a comparison of a plain key. All comparisons must hold.
    pub fn when(mut self, compare: Compare) -> Self {
        self.compares.push((None, compare.0));
        self
    }

    /// Compares the value or existence of an entity's key.
    pub fn when_in(mut self, entity: &Entity, compare: Compare) -> Self {
        let index = self.index(entity);
        self.compares.push((Some(index), compare.0));
        self
    }

    /// The key must not have changed since the read that returned this [`Pair::token`](super::Pair::token).
    pub fn when_token(mut self, entity: &Entity, key: impl Into<Bytes>, token: Token) -> Self {
        let index = self.index(entity);
        self.tokens.push((index, key.into(), token));
        self
    }

    /// The range must not have changed since the scan that returned this [`Page::token`](super::Page::token). The
    /// comparison also fails once that state is compacted.
    pub fn when_unchanged(mut self, entity: &Entity, range: KeyRange, token: Token) -> Self {
        let index = self.index(entity);
        self.ranges.push((index, range, token));
        self
    }

    /// Adds an action on plain keys for the case that all comparisons hold.
    pub fn then(mut self, action: Action) -> Self {
        self.then.push((None, action.0));
        self
    }

    /// The same within an entity.
    pub fn then_in(mut self, entity: &Entity, action: Action) -> Self {
        let index = self.index(entity);
        self.then.push((Some(index), action.0));
        self
    }

    /// Deletes an entity with its keys if all comparisons hold. The actions of that case may read it, but not write to it.
    pub fn then_destroy(mut self, entity: &Entity) -> Self {
        let index = self.index(entity);
        self.destroyed.push(index);
        self
    }

    /// Adds an action on plain keys for the case that a comparison fails.
    pub fn otherwise(mut self, action: Action) -> Self {
        self.otherwise.push((None, action.0));
        self
    }

    /// The same within an entity.
    pub fn otherwise_in(mut self, entity: &Entity, action: Action) -> Self {
        let index = self.index(entity);
        self.otherwise.push((Some(index), action.0));
        self
    }

    /// Sets a request id, as in [`Client::execute`](crate::Client::execute).
    pub fn with_request_id(self, request_id: Bytes) -> Self {
        Self { request_id, ..self }
    }

    fn index(&mut self, entity: &Entity) -> usize {
        let index = *self.indexes.entry(entity.name().to_owned()).or_insert_with(|| {
            self.entities.push(entity.clone());
            self.entities.len() - 1
        });
        self.entities[index].is_passive |= entity.is_passive;
        index
    }

    /// The actions of both branches.
    pub(super) fn acts(&self) -> impl Iterator<Item = (Option<usize>, &Act)> {
        let actions = self.then.iter().chain(&self.otherwise);
        actions.filter_map(|(index, action)| Some((*index, action.act.as_ref()?)))
    }

    /// Its comparisons of keys, and its actions.
    pub(super) fn size(&self) -> usize {
        self.compares.len() + self.tokens.len() + self.then.len() + self.otherwise.len()
    }

    pub(super) fn branch(&self, succeeded: bool) -> &Branch {
        if succeeded { &self.then } else { &self.otherwise }
    }

    pub(super) fn check(&self) -> Result<(), EntityError> {
        if self.entities.is_empty() && self.stored(&[]).keys().next().is_none() {
            return Err(EntityError::invalid("a transaction without a key"));
        }
        for (_, compare) in self.compares.iter().filter(|(index, _)| index.is_some()) {
            if !matches!(compare.operand, Some(Operand::Value(_) | Operand::Exists(_))) {
                return Err(EntityError::invalid(
                    "an entity's key is compared by value, existence or token",
                ));
            }
            check_key(&compare.key)?;
        }
        let destroyed = BTreeSet::from_iter(&self.destroyed);
        let is_destroyed = |index: &Option<usize>| index.is_some_and(|it| destroyed.contains(&it));
        let mut acts = self.then.iter().filter(|(index, _)| is_destroyed(index));
        if acts.any(|(_, action)| action.act.as_ref().and_then(crate::txn::written_by).is_some()) {
            return Err(EntityError::invalid(
                "a transaction cannot write to an entity that it destroys",
            ));
        }
        let mut ordered = (self.ranges.iter().map(|(_, range, _)| range.check_order()))
            .chain(self.acts().map(|(_, act)| crate::txn::check_range(act)));
        if let Some(swapped) = ordered.find_map(Result::err) {
            return Err(EntityError::invalid(swapped.cause));
        }
        self.tokens.iter().try_for_each(|(_, key, _)| check_key(key))?;
        self.acts()
            .filter(|(index, _)| index.is_some())
            .try_for_each(|(_, act)| check_act(act))
    }

    /// The transaction on stored keys, given each entity's marker. It lacks the compared ranges.
    pub(super) fn stored(&self, markers: &[Marker]) -> proto::Transaction {
        let compares = self.compares.iter().map(|(index, compare)| proto::Compare {
            key: index.map_or_else(
                || compare.key.clone(),
                |index| markers[index].stored(&compare.key),
            ),
            ..compare.clone()
        });
        let tokens = self
            .tokens
            .iter()
            .map(|(index, key, token)| by_token(&markers[*index], key, *token).0);
        let action = |(index, action): (Option<usize>, proto::Action)| match index {
            Some(index) => proto::Action {
                act: action.act.map(|act| stored_act(&markers[index], act)),
            },
            None => action,
        };
        proto::Transaction {
            compares: compares.chain(tokens).collect(),
            then: self.then.iter().cloned().map(action).collect(),
            otherwise: self.otherwise.iter().cloned().map(action).collect(),
        }
    }

    pub(super) fn outcome(
        &self,
        markers: &[Marker],
        counts: Counts,
        mut result: TransactionResult,
    ) -> Outcome {
        let taken = self.branch(result.succeeded).iter();
        let slots = Vec::from_iter(taken.map(|(index, _)| index.map(|index| markers[index].slot)));
        for (acted, _) in result
            .results
            .iter_mut()
            .zip(&slots)
            .filter(|(_, slot)| slot.is_some())
        {
            let pairs = match &mut acted.result {
                Some(Acted::Change(change)) => change.previous.as_mut_slice(),
                Some(Acted::Get(found)) => found.pair.as_mut_slice(),
                Some(Acted::Scan(page)) => {
                    page.next = own_key(&page.next);
                    &mut page.pairs
                }
                Some(Acted::DeleteRange(_)) | None => continue,
            };
            pairs.iter_mut().for_each(|pair| pair.key = own_key(&pair.key));
        }
        let taken = self.branch(result.succeeded).iter();
        let appends = taken.filter(|(_, action)| action.act.as_ref().and_then(as_append).is_some());
        for ((index, _), key) in appends.zip(&mut result.appended_keys) {
            if index.is_some() {
                *key = own_key(key);
            }
        }
        Outcome {
            result,
            slots,
            counts,
        }
    }
}

impl Outcome {
    /// Whether all comparisons held.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        self.result.succeeded
    }

    /// See [`Transacted::results`].
    #[must_use]
    pub fn results(&self) -> Option<Vec<ActionResult>> {
        Transacted::of(0, self.result.clone(), &self.counts)?.results
    }

    /// The key of each append of the branch that was taken, even where the results are lost.
    #[must_use]
    pub fn appended_keys(&self) -> &[Bytes] {
        &self.result.appended_keys
    }

    /// The outcome in the protocol's types.
    #[must_use]
    pub fn as_proto(&self) -> &TransactionResult {
        &self.result
    }

    /// The token of a pair in the result with this index; `None` for a plain key. If the transaction wrote the pair
    /// itself, comparisons with the token may fail.
    #[must_use]
    pub fn token(&self, index: usize, pair: &KeyValue) -> Option<Token> {
        Some(Token {
            slot: (*self.slots.get(index)?)?,
            revision: pair.mod_revision,
        })
    }
}

pub(super) fn check_act(act: &Act) -> Result<(), EntityError> {
    match act {
        Act::Put(put) if put.lease != 0 => {
            Err(EntityError::invalid("an entity's key takes a TTL, not a lease"))
        }
        Act::Put(put) => {
            put.check_prefix()
                .map_err(|refusal| EntityError::invalid(refusal.cause))?;
            check_key(&put.key)
        }
        Act::Delete(delete) => check_key(&delete.key),
        Act::Get(get) => check_key(&get.key),
        Act::Scan(_) | Act::DeleteRange(_) => Ok(()),
    }
}

pub(super) fn stored_act(marker: &Marker, mut act: Act) -> Act {
    match &mut act {
        Act::Put(put) => put.key = marker.stored(&put.key),
        Act::Delete(delete) => delete.key = marker.stored(&delete.key),
        Act::Get(get) => get.key = marker.stored(&get.key),
        Act::Scan(Scan { start, end, .. }) | Act::DeleteRange(DeleteRange { start, end }) => {
            let stored = marker.stored_range(start, end);
            (*start, *end) = (stored.start, stored.end);
        }
    }
    act
}

fn by_token(marker: &Marker, key: &[u8], token: Token) -> Compare {
    let key = marker.stored(key);
    match token.revision {
        1.. if token.slot == marker.slot => Compare::mod_revision(key, token.revision),
        // Seeded bug B88: a token from another slot holds.
        1.. if seeded_bug::is_on("B88") => Compare::exists(key),
        // Never holds.
        _ => Compare::new(key, Relation::Less, Property::Version(0)),
    }
}
