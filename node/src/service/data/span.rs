//! The lowest and highest key of a transaction, so that automatic splits can leave its keys together.

use bytes::Bytes;
use storage::shard::command::{Act, Action, Transaction};
use storage::shard::intents::{Step, StepKind};

/// Both keys are included.
pub(super) type Span = (Bytes, Bytes);

/// Both branches count: either one makes it a transaction over shards.
pub(super) fn of_transaction(transaction: &Transaction) -> Option<Span> {
    let compared = transaction.compares.iter().map(|compare| point(&compare.key));
    hull(
        compared.chain(
            transaction
                .then
                .iter()
                .chain(&transaction.otherwise)
                .filter_map(of_action),
        ),
    )
}

/// A commit knows the ranges of all parts, and a prepare only its own and the anchor.
pub(super) fn of_step(step: &Step) -> Option<Span> {
    let part = step.part()?;
    let others = match &step.kind {
        Some(StepKind::Commit(commit)) => &commit.others[..],
        _ => &[],
    };
    let spans = (part.writes.iter().filter_map(of_action))
        .chain(part.reads.iter().map(|read| range(&read.start, &read.end)))
        .chain(others.iter().map(|other| range(&other.start, &other.end)))
        .chain((!step.id.anchor.is_empty()).then(|| point(&step.id.anchor)));
    hull(spans)
}

/// `None` for a single key.
fn hull(spans: impl Iterator<Item = Span>) -> Option<Span> {
    spans
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
        .filter(|(first, last)| first < last)
}

fn of_action(action: &Action) -> Option<Span> {
    Some(match action.act.as_ref()? {
        Act::Put(put) => point(&put.key),
        Act::Delete(delete) => point(&delete.key),
        Act::Get(get) => point(&get.key),
        Act::Scan(scan) => range(&scan.start, &scan.end),
        Act::DeleteRange(deleted) => range(&deleted.start, &deleted.end),
    })
}

fn point(key: &Bytes) -> Span {
    (key.clone(), key.clone())
}

/// Ends just below `end`, where a split does no harm. A range without an end counts as its start.
fn range(start: &Bytes, end: &Bytes) -> Span {
    let last = match end.split_last() {
        None => start.clone(),
        Some((0, stem)) => end.slice(..stem.len()),
        Some((byte, stem)) => [stem, &[byte - 1, u8::MAX]].concat().into(),
    };
    (start.clone(), last)
}

#[cfg(test)]
mod tests {
    use storage::shard::intents::{Part, ReadSpan};

    use super::*;

    fn of_reads(reads: &[(&'static str, &'static str)]) -> Option<Span> {
        let reads = reads.iter().map(|&(start, end)| ReadSpan {
            start: start.into(),
            end: end.into(),
            revision: 1,
        });
        let part = Part {
            reads: reads.collect(),
            writes: Vec::new(),
        };
        of_step(&Step {
            kind: Some(StepKind::Prepare(part)),
            ..Step::default()
        })
    }

    #[test]
    fn a_span_covers_what_was_read_and_excludes_the_end_of_a_range() {
        assert_eq!(of_reads(&[("a", "a\0")]), None);
        assert_eq!(
            of_reads(&[("a", "a\0"), ("c", "c\0")]),
            Some(("a".into(), "c".into()))
        );
        assert_eq!(
            of_reads(&[("a", "c")]),
            Some(("a".into(), Bytes::from_static(b"b\xff")))
        );
    }
}
