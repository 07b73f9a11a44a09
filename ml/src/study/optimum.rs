//! The best that homes could have done, knowing all windows: dynamic programming over each shard's accesses.
//!
//! Shards do not compete here, so each is its own problem: the cheapest walk over homes where every remote access
//! costs 1 and every move `move_cost`. A move may come before any window, and none has to wait.

use super::ground::{Cell, Ground};
use super::ledger::Ledger;

/// The optimum's ledger, from the same first homes as every policy.
pub fn optimum(ground: &Ground<'_>, homes: &[usize], move_cost: f64, bytes: &[u64]) -> Ledger {
    let mut by_shard: Vec<Vec<&Cell>> = vec![Vec::new(); ground.shards().len()];
    for at in ground.from..ground.windows.len() {
        ground
            .cells(at)
            .iter()
            .for_each(|cell| by_shard[cell.shard].push(cell));
    }
    let mut ledger = Ledger::new(ground.zones.len());
    let mut walk = Walk::new(ground.zones.len());
    for (shard, cells) in by_shard.iter().enumerate() {
        let remote = |at: usize, home: usize| cells[at].total() as f64 - f64::from(cells[at].accesses[home]);
        let homes_of_cells = walk.cheapest(cells.len(), homes[shard], move_cost, remote);
        let mut home = homes[shard];
        for (cell, next) in cells.iter().zip(homes_of_cells) {
            if *next != home {
                ledger.moved(bytes.get(shard).copied().unwrap_or(0));
            }
            home = *next;
            ledger.serve(&cell.accesses, home);
        }
    }
    ledger
}

/// Finds cheapest walks over homes; its memory is used again from one to the next.
pub(super) struct Walk {
    origins: usize,
    /// Of being at each home after the latest step.
    costs: Vec<f64>,
    arrived: Vec<f64>,
    /// By step and home: the home of the step before.
    before: Vec<usize>,
    homes: Vec<usize>,
}

impl Walk {
    pub(super) fn new(origins: usize) -> Self {
        Self {
            origins,
            costs: Vec::new(),
            arrived: Vec::new(),
            before: Vec::new(),
            homes: Vec::new(),
        }
    }

    /// The home at each step, from `first` on, where a move costs `move_cost` and a step at a home what `cost` says.
    pub(super) fn cheapest(
        &mut self,
        steps: usize,
        first: usize,
        move_cost: f64,
        cost: impl Fn(usize, usize) -> f64,
    ) -> &[usize] {
        self.costs.clear();
        self.costs.resize(self.origins, f64::INFINITY);
        self.costs[first] = 0.0;
        self.before.clear();
        for at in 0..steps {
            self.step(move_cost, |home| cost(at, home));
        }
        self.trace_back(steps);
        &self.homes
    }

    fn step(&mut self, move_cost: f64, cost: impl Fn(usize) -> f64) {
        let (cheapest, least) = cheapest_of(&self.costs);
        self.arrived.clear();
        for (home, stayed) in self.costs.iter().enumerate() {
            let (from, so_far) = match *stayed <= least + move_cost {
                true => (home, *stayed),
                false => (cheapest, least + move_cost),
            };
            self.before.push(from);
            self.arrived.push(so_far + cost(home));
        }
        std::mem::swap(&mut self.costs, &mut self.arrived);
    }

    fn trace_back(&mut self, steps: usize) {
        let mut home = cheapest_of(&self.costs).0;
        self.homes.clear();
        self.homes.resize(steps, home);
        for at in (0..steps).rev() {
            self.homes[at] = home;
            home = self.before[at * self.origins + home];
        }
    }
}

/// The first of the least costs.
fn cheapest_of(costs: &[f64]) -> (usize, f64) {
    let better =
        |best: (usize, f64), (at, cost): (usize, &f64)| if *cost < best.1 { (at, *cost) } else { best };
    costs.iter().enumerate().fold((0, f64::INFINITY), better)
}

#[cfg(test)]
mod tests {
    use placement::Zone;

    use super::super::ground::tests::windows_from;
    use super::*;
    use crate::profile::WindowLength;

    fn best(zones: &[&str], move_cost: f64) -> (u64, u64) {
        let windows = windows_from(zones);
        let (names, rtt) = ([Zone::from("a"), Zone::from("b")], vec![vec![1, 9], vec![9, 1]]);
        let ground = Ground::new(&windows, &names, &rtt, WindowLength::HOUR, 1);
        let ledger = optimum(&ground, &ground.majority_homes(1), move_cost, &[7]);
        assert_eq!(ledger.bytes, 7 * ledger.moves);
        (ledger.accesses() - ledger.local(), ledger.moves)
    }

    #[test]
    fn a_move_is_made_where_it_pays() {
        let log = ["a", "b", "b", "b", "a", "b", "b", "b"];
        assert_eq!(best(&log, 0.1), (0, 3));
        assert_eq!(best(&log, 0.9), (1, 1));
        assert_eq!(best(&log, 10.0), (6, 0));
    }

    /// Against every walk there is.
    #[test]
    fn no_other_walk_costs_less() {
        let log = ["a", "b", "a", "b", "b", "a", "a", "b", "a"];
        let origins: Vec<usize> = log[1..].iter().map(|zone| usize::from(*zone == "b")).collect();
        for move_cost in [0.2, 0.7, 1.3, 2.5] {
            let cost = |walk: u32| {
                let homes: Vec<usize> = (0..origins.len()).map(|at| (walk >> at & 1) as usize).collect();
                let remote = homes.iter().zip(&origins).filter(|(home, origin)| home != origin);
                let before = std::iter::once(&0).chain(&homes);
                let moves = homes.iter().zip(before).filter(|(home, before)| home != before);
                remote.count() as f64 + move_cost * moves.count() as f64
            };
            let least = (0..1 << origins.len()).map(cost).fold(f64::INFINITY, f64::min);
            let (remote, moves) = best(&log, move_cost);
            let ours = remote as f64 + move_cost * moves as f64;
            assert!((ours - least).abs() < 1e-9, "{move_cost}: {ours} {least}");
        }
    }
}
