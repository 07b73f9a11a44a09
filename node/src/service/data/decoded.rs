//! A request with its mutation decoded, once for all steps before and after the log.

use std::ops::Deref;

use bytes::Bytes;
use client::proto::Request;
use client::proto::request::Op;
use prost::Message;
use storage::shard::command::{Mutation, Operation, Put};
use storage::shard::intents::{Step, StepKind};

/// The encoded mutation is what goes into the log. Change it only through [`Self::amend`] and
/// [`Self::change`].
#[derive(Clone)]
pub(crate) struct Decoded {
    pub(super) request: Request,
    mutation: Option<Box<Mutation>>,
    /// What it [carries](super::carried) has been compared with its source.
    pub(super) is_carry_checked: bool,
    /// The memory that the folded keys of its deleted ranges take, once they are counted.
    pub(super) range_bytes: Option<u64>,
    /// Whether all of its puts are [bookkeeping](super::bookkeeping), once that is known.
    pub(super) is_bookkeeping: Option<bool>,
}

impl Decoded {
    pub(super) fn new(request: Request) -> Self {
        let mutation = match &request.op {
            Some(Op::Mutation(encoded)) => Message::decode(encoded.clone()).ok(),
            _ => None,
        };
        Self {
            request,
            mutation,
            is_carry_checked: false,
            range_bytes: None,
            is_bookkeeping: None,
        }
    }

    /// `None` for a read.
    pub(super) fn encoded(&self) -> Option<&Bytes> {
        match &self.op {
            Some(Op::Mutation(encoded)) => Some(encoded),
            _ => None,
        }
    }

    /// `None` for a read or a malformed mutation.
    pub(super) fn mutation(&self) -> Option<&Mutation> {
        self.mutation.as_deref()
    }

    pub(super) fn operation(&self) -> Option<&Operation> {
        self.mutation()?.operation.as_ref()
    }

    pub(super) fn step(&self) -> Option<&Step> {
        match self.operation()? {
            Operation::Step(step) => Some(step),
            _ => None,
        }
    }

    /// Appends the fields that `overrides` sets. In protobuf the last value wins, and messages are merged.
    pub(super) fn amend(&mut self, overrides: &Mutation) {
        if let (Some(Op::Mutation(encoded)), Some(mutation)) = (&mut self.request.op, &mut self.mutation) {
            let mut amended = Vec::with_capacity(encoded.len() + overrides.encoded_len());
            amended.extend_from_slice(encoded);
            overrides.encode(&mut amended).expect("a vector grows");
            let added = &amended[encoded.len()..];
            mutation.merge(added).expect("it was just encoded");
            *encoded = amended.into();
        }
    }

    /// Encodes the mutation anew, since an amendment can neither reach into a list nor remove a field.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Mutation)) {
        if let Some(mutation) = &mut self.mutation {
            change(mutation);
            self.request.op = Some(Op::Mutation(mutation.encode_to_vec().into()));
        }
    }

    pub(super) fn change_puts(&mut self, change: impl FnMut(&mut Put)) {
        self.change(|mutation| {
            if let Some(operation) = &mut mutation.operation {
                operation.change_puts(change);
            }
        });
    }

    /// The memory of the mutation's lists, which its frame's size does not show.
    pub(super) fn list_bytes(&self) -> usize {
        let of_operation = match self.operation() {
            Some(Operation::Transaction(it)) => bytes(&it.compares) + bytes(&it.then) + bytes(&it.otherwise),
            Some(Operation::Step(step)) => match &step.kind {
                Some(StepKind::Commit(it)) => {
                    bytes(&it.part.reads) + bytes(&it.part.writes) + bytes(&it.others)
                }
                _ => step.part().map_or(0, |it| bytes(&it.reads) + bytes(&it.writes)),
            },
            _ => 0,
        };
        let entity = self.mutation().and_then(|it| it.entity.as_ref());
        of_operation
            + entity.map_or(0, |it| bytes(&it.markers))
            + self.mutation().map_or(0, |it| bytes(&it.unwritable))
    }
}

impl Deref for Decoded {
    type Target = Request;

    fn deref(&self) -> &Request {
        &self.request
    }
}

fn bytes<T>(list: &Vec<T>) -> usize {
    list.capacity() * size_of::<T>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_amended_mutation_is_what_the_log_will_decode_and_its_lists_count() {
        // A step that prepares two empty writes.
        let op = Some(Op::Mutation(Bytes::from_static(
            b"\x82\x05\x06\x22\x04\x12\0\x12\0",
        )));
        let mut request = Decoded::new(Request {
            op,
            ..Request::default()
        });
        let (mut overrides, mut step) = (Mutation::default(), Box::<Step>::default());
        step.id.owner = 7;
        overrides.operation = Some(Operation::Step(step));
        request.amend(&overrides);
        assert_eq!(request.mutation, Decoded::new(request.request.clone()).mutation);
        assert_eq!(request.step().unwrap().id.owner, 7);
        assert!(request.list_bytes() >= 2 * size_of::<storage::shard::command::Action>());
    }
}
