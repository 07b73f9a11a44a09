//! Wrong ways to close and confirm, for the tests of consistency to find.

use futures_util::future::{BoxFuture, try_join_all};

use super::{ByShard, Deadline, Failure, Gates, Hold, Pace, Pass, RangeMap, pass, seeded_bug};

/// `None` unless one of these bugs is on.
pub(super) fn close_and_confirm<'a>(
    gates: &'a mut Gates,
    deadline: &'a Deadline,
    reads: &'a RangeMap<u64>,
) -> Option<BoxFuture<'a, Result<Pass, Failure>>> {
    if seeded_bug::is_on("B62") {
        Some(Box::pin(each_alone(gates.token, deadline, reads)))
    } else if seeded_bug::is_on("B63") {
        Some(Box::pin(trusting(gates, deadline, reads)))
    } else if seeded_bug::is_on("B64") {
        Some(Box::pin(only_changed(gates, deadline, reads)))
    } else {
        None
    }
}

/// Seeded bug B62: each home is confirmed when it has closed, a near one before a far one has.
async fn each_alone(gate: u64, deadline: &Deadline, reads: &RangeMap<u64>) -> Result<Pass, Failure> {
    let alone = Vec::from_iter(pieces(reads).into_iter().map(|piece| async move {
        let closed = pass(deadline, &piece, gate, Hold::Writes).await?;
        pass(deadline, &closed.revisions, gate, Hold::Nothing).await
    }));
    Ok(united(&try_join_all(alone).await?))
}

/// Seeded bug B63: the gates are trusted, and the confirmation only opens them.
async fn trusting(gates: &mut Gates, deadline: &Deadline, reads: &RangeMap<u64>) -> Result<Pass, Failure> {
    let mut closed = gates.set(deadline, reads, Hold::Writes, Pace::Timed).await?;
    gates.set(deadline, reads, Hold::Nothing, Pace::AtOnce).await?;
    closed.is_current = !closed.is_locked() && closed.revisions.iter().all(|(_, at)| *at != super::UNKNOWN);
    Ok(closed)
}

/// Seeded bug B64: shards that are unchanged since the last look are left out of the closing and the confirmation.
async fn only_changed(
    gates: &mut Gates,
    deadline: &Deadline,
    reads: &RangeMap<u64>,
) -> Result<Pass, Failure> {
    let looks = pieces(reads).into_iter();
    let looks =
        Vec::from_iter(looks.map(|piece| async move { pass(deadline, &piece, 0, Hold::Nothing).await }));
    let mut passes = try_join_all(looks).await?;
    let changed = united(&Vec::from_iter(passes.extract_if(.., |it| !it.is_current)));
    let closed = gates
        .set(deadline, &changed.revisions, Hold::Writes, Pace::Timed)
        .await?;
    passes.push(
        gates
            .set(deadline, &closed.revisions, Hold::Nothing, Pace::AtOnce)
            .await?,
    );
    Ok(united(&passes))
}

fn pieces(reads: &RangeMap<u64>) -> Vec<RangeMap<u64>> {
    reads
        .iter()
        .map(|piece| RangeMap::from_iter([piece.clone()]))
        .collect()
}

fn united(passes: &[Pass]) -> Pass {
    Pass {
        is_current: passes.iter().all(|it| it.is_current),
        locked: passes.iter().flat_map(|it| it.locked.clone()).collect(),
        undecided: Vec::new(),
        append_floor: 0,
        revisions: passes
            .iter()
            .flat_map(|it| it.revisions.iter().cloned())
            .collect(),
        round_trips: ByShard::new(),
    }
}
