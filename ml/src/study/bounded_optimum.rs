//! The best that homes could have done where hosts may serve only so much, knowing all windows: a flow of least cost.
//!
//! Each shard is one unit that flows through (window, home) places; what it costs is what its accesses lose at those homes
//! and what its moves cost. Alone it is a walk, found by dynamic programming (`optimum.rs`). What binds shards to each
//! other is what a host may serve of all that is scored. So room at hosts gets prices, every shard walks as is best for it
//! at those, and the prices follow. Two things come of it: walks that keep the limits, and a bound that no walks can
//! beat, which is what all shards pay at fixed prices less what the limits are worth at them (the Lagrangian dual; a
//! shard's own problem has whole solutions, so at the best prices this is the optimum of the linear program). How near
//! they are to each other says how good the walks are.

use super::ground::{Cell, Ground};
use super::ledger::Ledger;
use super::optimum::Walk;
use super::prices::Prices;
use super::terms::Terms;

/// Passes in which shards choose one after the other.
const CHOOSING_PASSES: usize = 96;
/// Passes with steps of one length. A shard is a small part of all here, so long steps do little harm, and short ones would
/// take too many passes to the prices that are needed.
const PASSES_A_STEP: usize = 8;
/// Passes after them that only raise the bound.
const BOUNDING_PASSES: usize = 40;
/// What is planned for at first, of what hosts may serve: prices keep a limit nearly. It falls by so much with each late pass
/// that does not keep it.
const PLANNED: f64 = 0.995;
const PLANNED_FALL: f64 = 0.002;
/// How far a price moves in the first pass that raises the bound, in losses, at a host that would serve twice what it may.
const FIRST_DUAL_STEP: f32 = 0.05;

/// The best found, and the best there can be.
#[derive(Clone, Debug, PartialEq)]
pub struct BoundedOptimum {
    /// What was served where.
    pub ledger: Ledger,
    /// By the shard's number, its home in each scored window that accesses it.
    pub homes: Vec<Vec<usize>>,
    /// Losses and what moves cost, an access, in losses ([`Terms`]).
    pub cost: f64,
    /// No homes within the limits cost less than this, an access.
    pub bound: f64,
    /// Whether every host serves what it may, at most; false where no such homes were found.
    pub is_within: bool,
}

/// Walks from `homes` on, where a move costs `move_cost` losses and a host may serve `fair_share_max` times the mean over
/// hosts of all that is scored. Voters do not bind them.
pub fn bounded_optimum(
    ground: &Ground<'_>,
    homes: &[usize],
    terms: &Terms,
    move_cost: f64,
    fair_share_max: f64,
) -> BoundedOptimum {
    let shards = Shards::new(ground, homes, terms, move_cost);
    let mut planned = PLANNED;
    let mut choosing = Prices::new(ground.zones.len(), Some(fair_share_max * planned));
    let (mut best, mut bound, mut steady) = (
        None::<BoundedOptimum>,
        f64::NEG_INFINITY,
        vec![0.0; ground.zones.len()],
    );
    for pass in 0..CHOOSING_PASSES {
        let found = shards.choose(&mut choosing, pass / PASSES_A_STEP, fair_share_max);
        let late = (pass + 1).saturating_sub(CHOOSING_PASSES / 2);
        if late > 0 {
            let weight = 1.0 / late as f32;
            let means = steady.iter_mut().zip(choosing.by_host());
            means.for_each(|(mean, price)| *mean += weight * (price - *mean));
        }
        if late > 0 && !found.is_within {
            planned -= PLANNED_FALL;
            choosing.hold_to(fair_share_max * planned);
        }
        if best.as_ref().is_none_or(|best| found.is_better_than(best)) {
            best = Some(found);
        }
    }
    for pass in 0..BOUNDING_PASSES {
        let (value, excess) = shards.dual(&steady, fair_share_max);
        bound = bound.max(value);
        let length = FIRST_DUAL_STEP / (1.0 + pass as f32);
        let prices = steady.iter_mut().zip(excess);
        prices.for_each(|(price, excess)| *price = (*price + length * excess).max(0.0));
    }
    let best = best.expect("there is a pass, and each finds walks");
    BoundedOptimum { bound, ..best }
}

impl BoundedOptimum {
    /// Walks that keep the limits come first, then those that cost less; of those that do not, the least uneven.
    fn is_better_than(&self, other: &Self) -> bool {
        match (self.is_within, other.is_within) {
            (true, true) => self.cost < other.cost,
            (false, false) => self.ledger.fair_share_max() < other.ledger.fair_share_max(),
            (within, _) => within,
        }
    }
}

/// What each shard's steps would lose at each home.
struct Shards<'a> {
    cells: Vec<Vec<&'a Cell>>,
    /// By shard, step and home.
    losses: Vec<Vec<f64>>,
    homes: &'a [usize],
    move_cost: f64,
    hosts: usize,
    accesses: f64,
}

impl<'a> Shards<'a> {
    fn new(ground: &'a Ground<'_>, homes: &'a [usize], terms: &Terms, move_cost: f64) -> Self {
        let mut cells: Vec<Vec<&Cell>> = vec![Vec::new(); ground.shards().len()];
        for cell in (ground.from..ground.windows.len()).flat_map(|at| ground.cells(at)) {
            cells[cell.shard].push(cell);
        }
        let hosts = ground.zones.len();
        let losses = |cells: &Vec<&Cell>| {
            let of_cell = |cell: &&Cell| -> Vec<f64> {
                (0..hosts).map(|home| terms.cost(&cell.accesses, home)).collect()
            };
            cells.iter().flat_map(of_cell).collect()
        };
        Self {
            losses: cells.iter().map(losses).collect(),
            cells,
            homes,
            move_cost,
            hosts,
            accesses: ground.scored().max(1) as f64,
        }
    }

    fn walk<'w>(&self, walk: &'w mut Walk, shard: usize, prices: &[f32]) -> &'w [usize] {
        let (cells, losses) = (&self.cells[shard], &self.losses[shard]);
        let cost = |at: usize, home: usize| {
            losses[at * self.hosts + home] + f64::from(prices[home]) * cells[at].total() as f64
        };
        walk.cheapest(cells.len(), self.homes[shard], self.move_cost, cost)
    }

    /// What a walk costs without prices; each step is handed on.
    fn follow(&self, shard: usize, homes: &[usize], mut serve: impl FnMut(&Cell, usize, bool)) -> f64 {
        let (mut home, mut cost) = (self.homes[shard], 0.0);
        for (at, next) in homes.iter().enumerate() {
            let moves = *next != home;
            home = *next;
            cost += self.losses[shard][at * self.hosts + home] + if moves { self.move_cost } else { 0.0 };
            serve(self.cells[shard][at], home, moves);
        }
        cost
    }

    /// Has one shard after the other choose, each at the prices that those before it have left.
    fn choose(&self, prices: &mut Prices, pass: usize, fair_share_max: f64) -> BoundedOptimum {
        let (mut walk, mut ledger, mut cost) = (Walk::new(self.hosts), Ledger::new(self.hosts), 0.0);
        let mut all = Vec::with_capacity(self.cells.len());
        for shard in 0..self.cells.len() {
            let homes = self.walk(&mut walk, shard, prices.by_host());
            let mut held = vec![0u64; self.hosts];
            cost += self.follow(shard, homes, |cell, home, moves| {
                held[home] += cell.total();
                ledger.serve(&cell.accesses, home);
                if moves {
                    ledger.moved(0);
                }
            });
            for (host, held) in held.iter().enumerate().filter(|(_, held)| **held > 0) {
                prices.charge(host, *held as f32, self.accesses as f32, pass);
            }
            all.push(homes.to_vec());
        }
        BoundedOptimum {
            is_within: ledger.fair_share_max() <= fair_share_max,
            cost: cost / self.accesses,
            bound: f64::NEG_INFINITY,
            homes: all,
            ledger,
        }
    }

    /// What nobody can beat by these prices, an access; and by host how far what it would serve is above what it may, as a
    /// part of that.
    fn dual(&self, prices: &[f32], fair_share_max: f64) -> (f64, Vec<f32>) {
        let (mut walk, mut held, mut cost) = (Walk::new(self.hosts), vec![0.0f64; self.hosts], 0.0);
        for shard in 0..self.cells.len() {
            let homes = self.walk(&mut walk, shard, prices);
            cost += self.follow(shard, homes, |cell, home, _| held[home] += cell.total() as f64);
        }
        let limit = fair_share_max * self.accesses / self.hosts as f64;
        let paid = prices
            .iter()
            .zip(&held)
            .map(|(price, held)| f64::from(*price) * (held - limit));
        let value = (cost + paid.sum::<f64>()) / self.accesses;
        (
            value,
            held.iter().map(|held| (held / limit - 1.0) as f32).collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use placement::{ShardId, WindowId, Zone};
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::profile::WindowLength;
    use crate::window::WindowCounts;

    const HOSTS: usize = 3;

    fn windows(shards: u64, count: u64, rng: &mut ChaCha8Rng) -> Vec<WindowCounts> {
        let names = ["a", "b", "c"].map(Zone::from);
        let mut window = |at| {
            let mut counts = WindowCounts::empty(WindowId(at));
            for shard in 1..=shards {
                // Most want to be at the first host.
                let zone = usize::from(rng.random_range(0..10) > 5) * rng.random_range(0..HOSTS);
                counts.count(ShardId(shard), &names[zone], 1, 0);
            }
            counts
        };
        (0..count).map(&mut window).collect()
    }

    /// The least of all walks that keep the limit, found by trying them all.
    fn least(ground: &Ground<'_>, shards: &Shards<'_>, fair_share_max: f64) -> f64 {
        let steps: Vec<usize> = shards.cells.iter().map(Vec::len).collect();
        let all = HOSTS.pow(steps.iter().sum::<usize>() as u32);
        let cost = |number: usize| {
            let (mut left, mut held, mut cost) = (number, [0u64; HOSTS], 0.0);
            for (shard, steps) in steps.iter().enumerate() {
                let homes: Vec<usize> = (0..*steps)
                    .map(|_| {
                        let home = left % HOSTS;
                        left /= HOSTS;
                        home
                    })
                    .collect();
                cost += shards.follow(shard, &homes, |cell, home, _| held[home] += cell.total());
            }
            let most = held.into_iter().max().unwrap_or(0) as f64;
            let limit = fair_share_max * ground.scored() as f64 / HOSTS as f64;
            if most <= limit { cost } else { f64::INFINITY }
        };
        (0..all).map(cost).fold(f64::INFINITY, f64::min) / ground.scored() as f64
    }

    #[test]
    fn nothing_within_the_limits_beats_the_bound_and_what_is_found_is_near_it() {
        let names = ["a", "b", "c"].map(Zone::from);
        let rtt = vec![vec![1, 11, 31], vec![11, 1, 21], vec![31, 21, 1]];
        let (mut within, mut found_sum, mut least_sum) = (0, 0.0, 0.0);
        for seed in 0..12 {
            let windows = windows(3, 4, &mut ChaCha8Rng::seed_from_u64(seed));
            let ground = Ground::new(&windows, &names, &rtt, WindowLength::HOUR, 1);
            let (homes, terms, limit) = (vec![0; 3], Terms::plain(HOSTS), 1.4);
            let found = bounded_optimum(&ground, &homes, &terms, 0.3, limit);
            let least = least(&ground, &Shards::new(&ground, &homes, &terms, 0.3), limit);
            assert!(
                found.bound <= least + 1e-6,
                "seed {seed}: {} {least}",
                found.bound
            );
            // Nine accesses on three hosts: prices may pass over the few walks that keep the limit.
            if found.is_within {
                assert!(found.cost >= least - 1e-9, "seed {seed}: {} {least}", found.cost);
                (within, found_sum, least_sum) = (within + 1, found_sum + found.cost, least_sum + least);
            }
        }
        assert!(within >= 9, "{within} of 12");
        assert!(found_sum < 1.3 * least_sum, "{found_sum} {least_sum}");
    }

    /// With many small shards what is found is all but the optimum.
    #[test]
    fn among_many_shards_what_is_found_meets_the_bound() {
        let names = ["a", "b", "c"].map(Zone::from);
        let rtt = vec![vec![1, 11, 31], vec![11, 1, 21], vec![31, 21, 1]];
        let windows = windows(300, 20, &mut ChaCha8Rng::seed_from_u64(7));
        let ground = Ground::new(&windows, &names, &rtt, WindowLength::HOUR, 1);
        let found = bounded_optimum(&ground, &[0; 300], &Terms::plain(HOSTS), 0.3, 1.4);
        assert!(
            found.is_within && found.ledger.fair_share_max() > 1.3,
            "{found:?}"
        );
        assert!(found.cost < 1.02 * found.bound, "{} {}", found.cost, found.bound);
    }

    #[test]
    fn without_a_limit_that_binds_it_is_the_optimum_of_each_shard() {
        let names = ["a", "b", "c"].map(Zone::from);
        let rtt = vec![vec![1, 11, 31], vec![11, 1, 21], vec![31, 21, 1]];
        let windows = windows(8, 20, &mut ChaCha8Rng::seed_from_u64(3));
        let ground = Ground::new(&windows, &names, &rtt, WindowLength::HOUR, 1);
        let found = bounded_optimum(&ground, &[0; 8], &Terms::plain(HOSTS), 0.3, 3.0);
        let alone = super::super::optimum(&ground, &[0; 8], 0.3, &[]);
        assert!((found.cost - alone.cost(0.3)).abs() < 1e-9, "{found:?}");
        assert!((found.bound - found.cost).abs() < 1e-6, "{found:?}");
    }
}
