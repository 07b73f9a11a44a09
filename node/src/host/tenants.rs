//! Who takes what of this host, for operators.
//!
//! The budget may forget a tenant with its last connection, and the largest tenants change. The [`Ledger`] keeps the
//! counters of work rising through both, and knows each tenant's recent rate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::Duration;

use client::proto::TenantUsage;
use godwit_budget::Usage;

use super::Host;
use crate::sync;

/// Tenants that a reply or a scrape names.
const NAMED_MAX: usize = 32;
/// Beyond this many tenants, those that have gone are forgotten.
const REMEMBERED_MAX: usize = 4_096;
/// The time constant of the moving average of work.
const SMOOTHING_S: f64 = 3.0;

/// Who reads a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportReader {
    /// A caller with a role in the cluster.
    Operator,
    /// Whoever reaches the port. Only keyspaces are named, as in etcd's series.
    Anyone,
}

#[derive(Default)]
pub(super) struct Ledger {
    tenants: BTreeMap<String, Entry>,
    sampled_at: Duration,
    /// By [`ReportReader`], the work that was reported without a name.
    others_work: [u64; 2],
}

#[derive(Default)]
struct Entry {
    /// `None` once the budget has forgotten the tenant.
    held: Option<Usage>,
    work: u64,
    work_per_s: f64,
    /// By [`ReportReader`], `work` at the last report.
    reported_work: [u64; 2],
}

impl Host {
    /// The largest tenants, and the sum of the others if there are or were any.
    pub(crate) fn largest_tenants(&self, reader: ReportReader) -> Vec<TenantUsage> {
        self.sampled_tenants().report(reader)
    }

    /// Every keyspace that takes something of this host.
    pub(crate) fn keyspace_tenants(&self) -> Vec<TenantUsage> {
        let mut tenants = self.sampled_tenants().rows();
        tenants.retain(|tenant| tenant.keyspace().is_some());
        tenants
    }

    /// Keeps the rates current while nobody asks for them.
    pub(crate) fn sample_tenants(&self) {
        drop(self.sampled_tenants());
    }

    fn sampled_tenants(&self) -> MutexGuard<'_, Ledger> {
        // Under the lock, since an older sample after a newer one would look like a counter that began again.
        let mut ledger = sync::lock(&self.shared.tenants);
        ledger.note(self.budget().usage(), self.uptime());
        ledger
    }
}

impl Ledger {
    fn note(&mut self, sample: Vec<Usage>, now: Duration) {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.sampled_at, now));
        let period_s = SMOOTHING_S + elapsed.as_secs_f64();
        let mut sample = BTreeMap::from_iter(sample.into_iter().map(|held| (held.tenant.clone(), held)));
        for name in sample.keys() {
            self.tenants.entry(name.clone()).or_default();
        }
        for (name, entry) in &mut self.tenants {
            let held = sample.remove(name);
            let [before, after] = [&entry.held, &held].map(|held| held.as_ref().map_or(0, |it| it.work));
            let added = after.checked_sub(before).unwrap_or(after);
            entry.held = held;
            entry.work += added;
            entry.work_per_s = (entry.work_per_s * SMOOTHING_S + added as f64) / period_s;
        }
        if self.tenants.len() > REMEMBERED_MAX {
            self.tenants.retain(|_, entry| entry.held.is_some());
        }
    }

    fn rows(&self) -> Vec<TenantUsage> {
        let present = self.tenants.values().filter_map(|entry| {
            let held = entry.held.as_ref()?;
            Some(TenantUsage {
                name: held.tenant.clone(),
                stored_bytes: held.stored_bytes,
                reserved_bytes: held.reserved_bytes,
                connections: held.connections,
                watches: held.watches,
                work: entry.work,
                work_per_s: entry.work_per_s.round() as u64,
            })
        });
        present.collect()
    }

    fn report(&mut self, reader: ReportReader) -> Vec<TenantUsage> {
        let mut rows = self.rows();
        for row in &mut rows {
            if reader == ReportReader::Anyone && row.keyspace().is_none() {
                row.name.clear();
            }
        }
        let mut rows = client::tenants::largest(&rows, NAMED_MAX);
        let mut others = rows.pop_if(|row| row.name.is_empty());
        let (at, named) = (
            reader as usize,
            BTreeSet::from_iter(rows.iter().map(|row| &row.name)),
        );
        for (name, entry) in &mut self.tenants {
            let added = entry.work - std::mem::replace(&mut entry.reported_work[at], entry.work);
            if !named.contains(name) {
                self.others_work[at] += added;
            }
        }
        if others.is_some() || self.others_work[at] > 0 {
            others.get_or_insert_default().work = self.others_work[at];
        }
        rows.extend(others);
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(tenant: &str, work: u64) -> Usage {
        Usage {
            tenant: tenant.to_owned(),
            work,
            ..Usage::default()
        }
    }

    fn work(ledger: &mut Ledger, reader: ReportReader) -> Vec<(String, u64)> {
        Vec::from_iter(ledger.report(reader).into_iter().map(|row| (row.name, row.work)))
    }

    #[test]
    fn work_rises_although_a_tenant_leaves_and_strangers_see_no_user() {
        let mut ledger = Ledger::default();
        for sample in [vec![held("user ann", 9)], Vec::new(), vec![held("user ann", 2)]] {
            ledger.note(sample, Duration::ZERO);
        }
        assert_eq!(
            work(&mut ledger, ReportReader::Operator),
            [("user ann".to_owned(), 11)]
        );
        assert_eq!(work(&mut ledger, ReportReader::Anyone), [(String::new(), 11)]);
        ledger.note(vec![held("keyspace shop", 1)], Duration::ZERO);
        assert_eq!(
            work(&mut ledger, ReportReader::Anyone),
            [("keyspace shop".to_owned(), 1), (String::new(), 11)]
        );
    }

    #[test]
    fn a_busy_tenant_leaves_the_others_whose_work_still_rises() {
        let (mut ledger, mut others_before) = (Ledger::default(), 0);
        let mut sample = Vec::from_iter((0..100).map(|n| held(&format!("user {n:02}"), 1_000)));
        for (second, busy) in (1..).zip([99, 98, 97]) {
            sample[busy].work += 1_000_000;
            ledger.note(sample.clone(), Duration::from_secs(second));
            let rows = work(&mut ledger, ReportReader::Operator);
            assert_eq!(rows.len(), NAMED_MAX + 1);
            assert!(rows.contains(&(format!("user {busy}"), 1_001_000)), "{rows:?}");
            assert!(rows[NAMED_MAX].1 >= others_before.max(68_000), "{rows:?}");
            others_before = rows[NAMED_MAX].1;
        }
    }
}
