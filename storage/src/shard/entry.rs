//! [`Entry`]: a decoded payload of a shard's log.
//!
//! The kind in the payload's [envelope](super::record) alone decides the [`Body`]. Fields that this kind does
//! not have are ignored, and of several steps of a merge the last counts. Keys and values are slices of the
//! payload.

use bytes::Bytes;
use godwit_etcdpb::Command;
use prost::Message;

use super::command::{DecodeError, EndedLease, Mutation, NewGroup, Operation, batch_kind};
use super::erasure::Erase;
use super::limits::{Limits, LimitsEntry};
use super::record::{
    BatchBody, EndedLeasesBody, Kind, MergeBody, ScrubBody, SplitBody, UnsealError, kind_of, unseal,
};
use super::reshard::merge::MergeStep;
use super::reshard::split::Split;
use super::rules::Rules;
use super::ttl::Stamp;
use super::upkeep::Upkeep;

/// An entry of a shard's or a keyspace's log.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The leader's time when it proposed the entry, in milliseconds. Drives session expiry and retention.
    pub stamped_ms: u64,
    /// The rules that the entry turns on. Only mutations and a keyspace's commands name any above
    /// [`Rules::V5`].
    pub rules: Rules,
    /// What it asks for.
    pub body: Body,
}

/// What an [`Entry`] asks for.
#[derive(Debug, Clone, PartialEq)]
pub enum Body {
    /// Writes to a native shard.
    Mutations(Mutations),
    /// Writes to a keyspace.
    Keyspace(Commands),
    /// Ends the leases that the leader saw expire.
    EndedLeases(Vec<EndedLease>),
    /// Splits the shard.
    Split(Split),
    /// A step of a merge.
    Merge(MergeStep),
    /// Begins the shard's group anew from one replica.
    NewGroup(NewGroup),
    /// The replicas are to be compared here, by this id.
    Scrub(u64),
    /// Records the ages of leases.
    Upkeep(Upkeep),
    /// Marks an erasure, and removes what is due.
    Erase(Erase),
    /// The shard's limits from here on.
    Limits(Limits),
}

/// A batch of clients' mutations.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Mutations {
    /// In order. `None`: bytes that are not a mutation, which will be refused.
    pub mutations: Vec<Option<Mutation>>,
    /// See [`encode_step_batch`](super::encode_step_batch).
    pub enables_steps: bool,
    /// Absent before [`Rules::V7`].
    pub stamp: Option<Stamp>,
}

/// A batch of etcd's requests.
#[derive(Debug, Clone, PartialEq)]
pub struct Commands {
    /// In order. A malformed one has no write, and will be refused.
    pub commands: Vec<Command>,
    /// The keyspace's retention after them, if it changes.
    pub retention_ms: Option<u64>,
}

impl Entry {
    /// Decodes a log payload of any kind.
    ///
    /// # Errors
    /// If the payload is damaged, or of a newer program.
    pub fn decode(payload: &Bytes) -> Result<Self, DecodeError> {
        if kind_of(payload) != Some(Kind::Keyspace as u8) {
            return Self::decode_native(payload);
        }
        let entry: godwit_etcdpb::Entry = unseal(Kind::Keyspace, b"", payload.clone())?;
        let commands = entry.commands.into_iter();
        Ok(Self {
            stamped_ms: entry.stamped_ms,
            rules: Rules::decode(entry.rules)?,
            body: Body::Keyspace(Commands {
                commands: Vec::from_iter(commands.map(|it| Command::decode(it).unwrap_or_default())),
                retention_ms: entry.retention_ms,
            }),
        })
    }

    /// The same, but a keyspace's commands are an unknown kind.
    pub(super) fn decode_native(payload: &Bytes) -> Result<Self, DecodeError> {
        let is = |kind: Kind| kind_of(payload) == Some(kind as u8);
        let (stamped_ms, body) = if let Some(kind) = batch_kind(payload) {
            return Self::of_batch(kind, unseal(kind, b"", payload.clone())?);
        } else if is(Kind::EndedLeases) {
            let body: EndedLeasesBody = unseal(Kind::EndedLeases, b"", payload.clone())?;
            (body.stamped_ms, Body::EndedLeases(body.ended))
        } else if is(Kind::Split) {
            let body: SplitBody = unseal(Kind::Split, b"", payload.clone())?;
            (body.stamped_ms, Body::Split(body.split))
        } else if is(Kind::Merge) {
            let body: MergeBody = unseal(Kind::Merge, b"", payload.clone())?;
            let unknown = || UnsealError::Malformed("a merge without a known step".to_owned());
            (body.stamped_ms, Body::Merge(body.step.ok_or_else(unknown)?))
        } else if is(Kind::NewGroup) {
            let new_group: NewGroup = unseal(Kind::NewGroup, b"", payload.clone())?;
            (new_group.stamped_ms, Body::NewGroup(new_group))
        } else if is(Kind::Scrub) {
            let body: ScrubBody = unseal(Kind::Scrub, b"", payload.clone())?;
            (body.stamped_ms, Body::Scrub(body.id))
        } else if is(Kind::Upkeep) {
            let upkeep: Upkeep = unseal(Kind::Upkeep, b"", payload.clone())?;
            (upkeep.stamped_ms, Body::Upkeep(upkeep))
        } else if is(Kind::Erase) {
            let erase: Erase = unseal(Kind::Erase, b"", payload.clone())?;
            (erase.stamped_ms, Body::Erase(erase))
        } else if is(Kind::Limits) {
            let body: LimitsEntry = unseal(Kind::Limits, b"", payload.clone())?;
            (body.stamped_ms, Body::Limits(Limits::from(&body.limits)))
        } else {
            // The envelope's error says what is wrong.
            return Self::of_batch(Kind::Batch, unseal(Kind::Batch, b"", payload.clone())?);
        };
        Ok(Self {
            stamped_ms,
            rules: Rules::V5,
            body,
        })
    }

    /// Clears the fields that the batch's proposer did not know, since its replicas ignored them.
    fn of_batch(kind: Kind, body: BatchBody) -> Result<Self, DecodeError> {
        let decode = |encoded: Bytes| {
            let mut mutation = Mutation::decode(encoded).ok()?;
            if let (None, Some(operation)) = (&body.stamp, &mut mutation.operation) {
                operation.clear_ttls_and_adds();
                mutation.entity = None;
            }
            if body.rules < Rules::V9 as i32 && mutation.needs_appends() {
                mutation.clear_appends();
            }
            Some(mutation)
        };
        Ok(Self {
            stamped_ms: body.stamped_ms,
            rules: Rules::decode(body.rules)?,
            body: Body::Mutations(Mutations {
                mutations: body.mutations.into_iter().map(decode).collect(),
                enables_steps: kind == Kind::StepBatch,
                stamp: body.stamp,
            }),
        })
    }

    /// An entry of one mutation, to find out what that reads and deletes. It is not to be applied.
    pub(super) fn alone(mutation: Option<Mutation>) -> Self {
        Self {
            stamped_ms: 0,
            rules: Rules::V5,
            body: Body::Mutations(Mutations {
                mutations: vec![mutation],
                ..Mutations::default()
            }),
        }
    }

    /// Its mutations; none if it is of another kind.
    pub fn mutations(&self) -> &[Option<Mutation>] {
        match &self.body {
            Body::Mutations(batch) => &batch.mutations,
            _ => &[],
        }
    }

    pub(super) fn operations(&self) -> impl Iterator<Item = &Operation> {
        let mutations = self.mutations().iter().flatten();
        mutations.filter_map(|it| it.operation.as_ref())
    }

    pub(super) fn stamp(&self) -> Option<&Stamp> {
        match &self.body {
            Body::Mutations(batch) => batch.stamp.as_ref(),
            _ => None,
        }
    }

    pub(super) fn ended_leases(&self) -> &[EndedLease] {
        match &self.body {
            Body::EndedLeases(ended) => ended,
            _ => &[],
        }
    }
}
