//! Seeded workloads of tenants, and the cuts that they must and must not get.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{HomeCosts, KeyAccess, SLOTS_PER_WINDOW, affinity_cuts, cut_pays, sparing_transactions};

const GAIN_MIN: f64 = 0.25;

/// Two regions are close to each other, and the third is far from both.
fn costs() -> HomeCosts {
    HomeCosts::new(vec![
        vec![0, 20_000, 150_000],
        vec![20_000, 0, 160_000],
        vec![150_000, 160_000, 0],
    ])
}

/// Requests over two windows: keys, region and slot.
struct Load {
    rng: ChaCha8Rng,
    requests: Vec<(Vec<String>, usize, u64)>,
}

impl Load {
    fn new(seed: u64) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            requests: Vec::new(),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    /// Adds requests for one random key under each of the sorted `prefixes`.
    fn add(&mut self, count: usize, prefixes: &[&str], region: usize) {
        for _ in 0..count {
            let keys = prefixes
                .iter()
                .map(|prefix| format!("{prefix}{}", self.below(1_000)))
                .collect();
            let slot = self.below(2 * SLOTS_PER_WINDOW as usize);
            self.requests.push((keys, region, slot as u64));
        }
    }

    fn sample(&self) -> Vec<KeyAccess<'_>> {
        let accesses = self.requests.iter().flat_map(|(keys, origin, slot)| {
            keys.iter().map(|key| KeyAccess {
                key: key.as_bytes(),
                origin: *origin,
                slot: *slot,
                span: Some((keys[0].as_bytes(), keys[keys.len() - 1].as_bytes())),
            })
        });
        let mut sample = Vec::from_iter(accesses);
        sample.sort_by_key(|access| access.key);
        sample
    }

    fn cuts(&self) -> Vec<String> {
        let cuts = affinity_cuts(&self.sample(), &costs(), GAIN_MIN);
        cuts.into_iter()
            .map(|cut| String::from_utf8(cut.at).unwrap())
            .collect()
    }

    fn pays(&self, at: &str) -> bool {
        cut_pays(&self.sample(), at.as_bytes(), &costs(), GAIN_MIN)
    }
}

fn tenants(regions: &[usize]) -> Load {
    let mut load = Load::new(1);
    for (name, region) in ('a'..).zip(regions) {
        load.add(400, &[&format!("{name}/")], *region);
    }
    load
}

#[test]
fn tenants_of_any_number_order_name_and_load_are_cut_at_their_borders() {
    for seed in 0..20 {
        let mut load = Load::new(seed);
        let count = 2 + load.below(100);
        let names = std::collections::BTreeSet::from_iter(
            (0..count).map(|_| format!("app/{:x}/", load.below(5_000))),
        );
        let (mut borders, mut previous) = (Vec::new(), None);
        for name in names {
            let (region, accesses) = (load.below(3), [50, 50, 100, 1_000][load.below(4)]);
            load.add(accesses, &[&name], region);
            if previous
                .replace(region)
                .is_some_and(|previous| previous != region)
            {
                borders.push(name);
            }
        }
        assert_eq!(load.cuts(), borders, "seed {seed}");
    }
}

#[test]
fn some_accesses_from_elsewhere_do_not_blur_the_borders() {
    let mut load = tenants(&[0, 2, 1, 0]);
    for prefix in ["a/", "b/", "c/", "d/"] {
        (0..3).for_each(|region| load.add(25, &[prefix], region));
    }
    assert_eq!(load.cuts(), ["b/", "c/", "d/"]);
}

#[test]
fn tenants_need_no_slash_and_no_second_key() {
    let mut load = Load::new(0);
    for slot in 0..2 * SLOTS_PER_WINDOW {
        for (key, region) in [("", 0), ("acme", 1), ("acme:x", 0), ("zeta", 2)] {
            load.requests.push((vec![key.to_owned()], region, slot));
        }
    }
    assert_eq!(load.cuts(), ["a", "acme:", "z"]);
}

#[test]
fn uniform_load_gets_no_cut_even_in_bursts() {
    for seed in 0..60 {
        let mut load = Load::new(seed);
        let burst = [1, 2, 30][load.below(3)];
        for region in 0..3 {
            let count = [0, 1_500, 2_000, 2_000][load.below(4)];
            load.add(count / burst, &["k"], region);
        }
        load.requests = vec![load.requests; burst].concat();
        assert_eq!(load.cuts(), [""; 0], "seed {seed}");
        assert!(!load.pays("k5"), "seed {seed}");
    }
}

#[test]
fn a_log_whose_writers_follow_the_sun_gets_no_cut() {
    let mut load = Load::new(0);
    let entry = |slot: u64| (vec![format!("log/{slot:05}")], slot as usize / 500 % 3, slot);
    load.requests.extend((0..3_000).map(entry));
    assert_eq!(load.cuts(), [""; 0]);
}

#[test]
fn a_job_that_is_shorter_than_a_window_gets_no_cut() {
    let mut load = tenants(&[0, 2]);
    load.requests
        .retain(|(_, region, slot)| *region == 0 || (50..150).contains(slot));
    assert_eq!(load.cuts(), [""; 0]);
}

#[test]
fn frequent_transactions_hold_their_keys_together_and_rare_ones_do_not() {
    let mut load = tenants(&[0, 2, 1, 0, 2]);
    load.add(5, &["a/", "e/"], 0);
    load.add(5, &["b/", "e/"], 0);
    assert_eq!(load.cuts(), ["b/", "c/", "d/", "e/"]);
    load.add(100, &["b/", "c/"], 2);
    assert_eq!(load.cuts(), ["b/", "d/", "e/"]);
    assert_eq!(
        sparing_transactions(&load.sample(), vec![b"b/", b"c/", b"d/"]),
        [b"b/", b"d/"]
    );
}

#[test]
fn a_cut_pays_while_its_sides_are_used_separately_from_different_regions() {
    assert!(!tenants(&[1, 1]).pays("b/"));
    assert!(!tenants(&[1]).pays("b/"));
    let mut load = tenants(&[0, 1]);
    assert!(load.pays("b/"));
    assert_eq!(costs().saved_micros(&load.sample(), &[b"b/"]), 10_000.0);
    (0..2).for_each(|region| load.add(100, &["a/", "b/"], region));
    assert!(!load.pays("b/"));
}
