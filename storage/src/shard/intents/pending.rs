//! Which keys a log entry may change, judged without the shard's state.
//!
//! The holder of a read lease has entries in its log that it has not applied, and that may be committed. A read
//! must wait for those that [`may_change`] its keys.

use bytes::Bytes;

use crate::seeded_bug;
use crate::shard::command::{Act, KeyRun, Operation};
use crate::shard::entry::{Body, Entry};

/// Whether applying `payload` may change or lock one of `keys`, or give it to another shard. In doubt, it may.
pub fn may_change(payload: &Bytes, keys: &KeyRun) -> bool {
    let Ok(entry) = Entry::decode_native(payload) else {
        return true;
    };
    match entry.body {
        // Seeded bug B74: a holder serves keys that a pending split gives away.
        Body::Split(_) => !seeded_bug::is_on("B74"),
        _ => entry.mutations().is_empty() || entry.operations().any(|operation| writes(operation, keys)),
    }
}

fn writes(operation: &Operation, keys: &KeyRun) -> bool {
    let changes = |act: &Act| !matches!(act, Act::Get(_) | Act::Scan(_)) && act.keys().overlaps(keys);
    match operation {
        Operation::Put(put) => keys.contains(&put.key),
        Operation::Delete(delete) => keys.contains(&delete.key),
        Operation::CompareAndSet(swap) => keys.contains(&swap.key),
        Operation::Transaction(transaction) => {
            let actions = transaction.then.iter().chain(&transaction.otherwise);
            actions.filter_map(|action| action.act.as_ref()).any(changes)
        }
        Operation::Step(step) => step.part().is_none_or(|part| part.acts().any(changes)),
        Operation::RevokeLease(_) | Operation::Compact(_) | Operation::SkipRevisions(_) => true,
        Operation::OpenSession(_) | Operation::GrantLease(_) | Operation::KeepLease(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::shard::command::{
        Action, DeleteRange, KeepLease, Mutation, Put, RevokeLease, Transaction, encode_batch,
        encode_ended_leases,
    };

    fn entry(operation: Operation) -> Bytes {
        let mutation = Mutation {
            operation: Some(operation),
            ..Mutation::default()
        };
        encode_batch(0, [Bytes::from(mutation.encode_to_vec())])
    }

    #[test]
    fn an_entry_changes_its_own_keys_or_else_all() {
        let put = Put {
            key: "b".into(),
            ..Put::default()
        };
        let act = Some(Act::DeleteRange(DeleteRange {
            start: "b".into(),
            end: Bytes::new(),
        }));
        let transaction = Transaction {
            otherwise: vec![Action { act }],
            ..Transaction::default()
        };
        for (payload, expected) in [
            (entry(Operation::Put(put)), "b"),
            (entry(Operation::Transaction(transaction)), "bc"),
            (entry(Operation::KeepLease(KeepLease::default())), ""),
            (entry(Operation::RevokeLease(RevokeLease::default())), "abc"),
            (encode_ended_leases(0, Vec::new()), "abc"),
            (Bytes::from("unknown"), "abc"),
        ] {
            let changed = ["a", "b", "c"]
                .into_iter()
                .filter(|key| may_change(&payload, &KeyRun::single(key.as_bytes())));
            assert_eq!(String::from_iter(changed), expected);
        }
    }
}
