//! The checks of a conditional transaction's branches. They come before its first request over shards, and
//! take about linear time.

use super::commit::SHARDS_MAX;
use super::spans::{between, has_keys, written_by};
use super::writes::{Writes, is_put};
use crate::append::as_append;
use crate::error::Failure;
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::{Action, Scan, Transaction};
use crate::routes::RoutingTable;
use crate::setback::Refusal;

/// As within a shard.
pub(super) const SCAN_PAIRS_MAX: usize = 1_000;
/// Comparisons and actions: the default of one shard, in as many shards as a transaction can span.
const ACTIONS_MAX: usize = 128 * SHARDS_MAX;
/// Even a scan without pairs returns a key.
const SCANS_MAX: usize = SHARDS_MAX;
/// What the scans and counts of a branch pass without a result. Each can cost a request.
const PASSED_MAX: usize = 2 * ACTIONS_MAX;

/// Applies the limit on comparisons and actions.
pub(crate) fn check_size(actions: usize) -> Result<(), Failure> {
    check_count("comparisons and actions", actions, ACTIONS_MAX)
}

/// Refuses swapped bounds in either branch.
pub(super) fn check_ranges(transaction: &Transaction) -> Result<(), Failure> {
    let mut actions = transaction.then.iter().chain(&transaction.otherwise);
    actions.try_for_each(|action| action.act.as_ref().map_or(Ok(()), check_range))
}

pub(crate) fn check_range(act: &Act) -> Result<(), Failure> {
    match act {
        Act::Scan(scan) => between(&scan.start, &scan.end).check_order(),
        Act::DeleteRange(keys) => between(&keys.start, &keys.end).check_order(),
        Act::Get(_) | Act::Put(_) | Act::Delete(_) => Ok(()),
    }
}

pub(super) fn checked(table: &RoutingTable, list: &[Action]) -> Result<Vec<Act>, Failure> {
    let acts: Option<Vec<Act>> = list.iter().map(|action| action.act.clone()).collect();
    let acts = acts.ok_or_else(|| invalid("an action is empty"))?;
    let scans = acts.iter().filter(|act| matches!(act, Act::Scan(_)));
    check_count("scans in one branch", scans.count(), SCANS_MAX)?;
    let (mut earlier, mut passed) = (Writes::default(), 0);
    for act in acts.iter().filter(|act| as_append(act).is_none()) {
        if let Act::Scan(scan) = act {
            passed += passed_by(scan, &earlier, table);
            check_passed(passed)?;
        }
        let Some(range) = written_by(act) else { continue };
        if !has_keys(&range) {
            return Err(invalid("a deleted range must end after its start"));
        }
        if earlier.met_by(&range, Order::Ascending, 1).next().is_some() {
            return Err(invalid("a branch of a transaction may change each key only once"));
        }
        earlier.insert(act.clone());
    }
    let reads_past = |act: &Act| match act {
        Act::Get(get) => get.revision > 0,
        Act::Scan(scan) => scan.revision > 0,
        _ => false,
    };
    match acts.iter().any(reads_past) {
        true => Err(invalid("a transaction cannot read at a past revision")),
        false => Ok(acts),
    }
}

/// The pairs that a scan returns at most.
pub(super) fn pairs_max(scan: &Scan) -> usize {
    match scan.limit {
        0 => SCAN_PAIRS_MAX,
        limit => SCAN_PAIRS_MAX.min(limit as usize),
    }
}

/// The deletions that a scan can meet, or the writes and shards of a count.
fn passed_by(scan: &Scan, earlier: &Writes, table: &RoutingTable) -> usize {
    let (range, order) = (between(&scan.start, &scan.end), Order::of(scan));
    if scan.count_only {
        return earlier.met_by(&range, order, usize::MAX).count() + table.boundaries_in(&range);
    }
    let met = earlier.met_by(&range, order, pairs_max(scan) + 1);
    met.filter(|(_, act)| !is_put(act)).count()
}

fn check_passed(passed: usize) -> Result<(), Failure> {
    if passed > PASSED_MAX {
        let cause = format!(
            "the scans and counts of a branch together cover more than the limit of {PASSED_MAX} earlier \
             writes and shards: put them before the writes, or narrow them"
        );
        return Err(Failure::refused(Refusal::TooLarge, cause));
    }
    Ok(())
}

fn check_count(what: &str, count: usize, limit: usize) -> Result<(), Failure> {
    let cause = || format!("the transaction has {count} {what}; the limit over shards is {limit}");
    (count <= limit)
        .then_some(())
        .ok_or_else(|| Failure::refused(Refusal::TooLarge, cause()))
}

fn invalid(cause: &'static str) -> Failure {
    Failure::refused(Refusal::Invalid, cause)
}
