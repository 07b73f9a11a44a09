//! Keeps the slots of collections in step with the regions, and lets a slot follow its region's clients in a failover.

use std::collections::BTreeMap;

use godwit_control::proto::DesertedSlot;
use godwit_control::sync::lock_unpoisoned as lock;
use placement::planner::quorum::Observed;
use placement::{CollectionChange, Command, HostId, Origin, Placement, Region, RegionSlot};

use super::Collections;
use crate::config::follows_windows;

/// A slot is judged once it has served this many accesses, over at least this many polls.
const ACCESSES_MIN: u64 = 100;
const POLLS_MIN: u32 = 2;
/// A slot returns to its own region after so many polls without an access: five minutes by default.
const IDLE_POLLS: u32 = 60;
/// A slot leaves when its own region has less than the first share of its accesses, and returns at the second.
const LEAVE_PERCENT: u64 = 10;
const RETURN_PERCENT: u64 = 20;

/// What each host reported in one poll.
pub(crate) type Deserted = BTreeMap<HostId, Vec<DesertedSlot>>;

/// One poll of a slot's shards.
#[derive(Default)]
struct SlotPoll {
    accesses: Vec<(Region, u64)>,
    /// Whether a home has seen a failover. Counts alone cannot tell that from one busy entity.
    is_deserted: bool,
    led_in: Vec<Region>,
}

/// By collection and slot.
#[derive(Default)]
pub(super) struct SlotTallies(BTreeMap<(String, usize), Tally>);

/// A slot's accesses since it was last judged.
#[derive(Default)]
struct Tally {
    accesses: BTreeMap<Region, u64>,
    active_polls: u32,
    idle_polls: u32,
}

impl Collections {
    /// Logs what hosts must learn through the shard map: the slots, and whether entities may move.
    pub(crate) async fn refresh_slots(&self) {
        let (is_outdated, was_paused) = match self.term.state() {
            state if state.collections().is_empty() => return,
            state => (state.has_outdated_slots(), state.is_mover_paused()),
        };
        if is_outdated {
            self.change_collection(CollectionChange::Refresh).await;
        }
        if was_paused == self.may_move_entities() {
            self.change_collection(CollectionChange::PauseMover(!was_paused))
                .await;
        }
    }

    pub(crate) async fn rehome_slots(&self, observed: &Observed, deserted: &Deserted) {
        let changes = lock(&self.tallies).observe(&self.term.state(), observed, deserted);
        for change in changes {
            self.change_collection(change).await;
        }
    }

    fn may_move_entities(&self) -> bool {
        let is_shadowed = self.term.state().limits().shadow.contains(&Origin::Balance);
        let is_dynamic = self.term.policy().is_none_or(follows_windows);
        self.term.config().balancer.enabled
            && is_dynamic
            && !is_shadowed
            && self.term.may_propose(Origin::Balance)
            && self.term.may_propose(Origin::Model)
    }

    pub(super) async fn change_collection(&self, change: CollectionChange) {
        let now_ms = self.term.now_ms();
        self.term
            .write(&Command::ChangeCollection { change, now_ms })
            .await;
    }
}

impl SlotTallies {
    fn observe(
        &mut self,
        state: &Placement,
        observed: &Observed,
        deserted: &Deserted,
    ) -> Vec<CollectionChange> {
        let (mut before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        if state.collections().is_empty() || state.is_mover_paused() {
            return changes;
        }
        let mut polled = by_slot(state, observed, deserted);
        for (name, slots) in state.collections().iter() {
            let is_open = |region: &Region| slots.iter().any(|it| it.region == *region && !it.is_closed);
            for (number, slot) in slots.iter().enumerate().filter(|(_, slot)| !slot.is_closed) {
                let key = (name.to_owned(), number);
                let mut tally = before.remove(&key).unwrap_or_default();
                let mut poll = polled.remove(&(name, number)).unwrap_or_default();
                poll.accesses.retain(|(region, _)| is_open(region));
                changes.extend(tally.observe(slot, poll).map(|home| CollectionChange::Rehome {
                    name: name.to_owned(),
                    slot: number,
                    home,
                }));
                self.0.insert(key, tally);
            }
        }
        changes
    }
}

impl Tally {
    /// Takes in one poll, and returns the slot's new home if it should change.
    fn observe(&mut self, slot: &RegionSlot, poll: SlotPoll) -> Option<Region> {
        match poll.accesses.is_empty() {
            true => self.idle_polls += 1,
            false => (self.active_polls, self.idle_polls) = (self.active_polls + 1, 0),
        }
        for (region, count) in poll.accesses {
            *self.accesses.entry(region).or_default() += count;
        }
        let total = self.accesses.values().sum();
        let home = if self.idle_polls >= IDLE_POLLS {
            slot.region.clone()
        } else if total >= ACCESSES_MIN && self.active_polls >= POLLS_MIN {
            self.best_home(slot, total).clone()
        } else {
            return None;
        };
        *self = Self::default();
        // When a region's hosts fail too, the next home may be beside the clients, and so see no remote access.
        let is_confirmed = home == slot.region || poll.is_deserted || poll.led_in.contains(&home);
        (home != slot.home && is_confirmed).then_some(home)
    }

    fn best_home<'a>(&'a self, slot: &'a RegionSlot, total: u64) -> &'a Region {
        let of = |region| self.accesses.get(region).copied().unwrap_or(0);
        let percent_min = if slot.home == slot.region {
            LEAVE_PERCENT
        } else {
            RETURN_PERCENT
        };
        match self.accesses.iter().max_by_key(|(_, count)| **count) {
            _ if of(&slot.region) * 100 >= total * percent_min => &slot.region,
            Some((busiest, count)) if *count > 2 * of(&slot.home) => busiest,
            _ => &slot.home,
        }
    }
}

/// Leaves out shards that are yet to be split: their accesses may belong to other slots.
fn by_slot<'a>(
    state: &'a Placement,
    observed: &Observed,
    deserted: &Deserted,
) -> BTreeMap<(&'a str, usize), SlotPoll> {
    let regions = BTreeMap::from_iter(state.hosts().values().map(|host| (&host.zone, &host.region)));
    let mut polled = BTreeMap::<_, SlotPoll>::new();
    for (id, counted) in &observed.shards {
        let Some(shard) = state.shard(*id) else { continue };
        let Some((name, slot)) = state.slot_of(shard) else {
            continue;
        };
        if state.bound_within(&shard.range).is_none() {
            let origins = counted.origins.iter();
            let known = origins.filter_map(|(zone, count)| Some(((*regions.get(zone)?).clone(), *count)));
            let poll = polled.entry((name, slot)).or_default();
            poll.accesses.extend(known);
            if let Some(home) = shard.home_host().and_then(|home| state.host(home)) {
                let mut reported = deserted.get(&home.id).into_iter().flatten();
                poll.is_deserted |= reported.any(|it| it.collection == name && it.slot as usize == slot);
                poll.led_in.push(home.region.clone());
            }
        }
    }
    polled
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The home of region a's slot after each poll of accesses from a, b and c.
    fn homes(polls: &[[u64; 3]]) -> String {
        let regions = ["a", "b", "c"].map(|name| Region(name.to_owned()));
        let (region, home) = (regions[0].clone(), regions[0].clone());
        let (mut slot, mut tally) = (
            RegionSlot {
                region,
                home,
                is_closed: false,
            },
            Tally::default(),
        );
        String::from_iter(polls.iter().map(|counts| {
            let accesses = regions
                .iter()
                .cloned()
                .zip(*counts)
                .filter(|(_, count)| *count > 0);
            let poll = SlotPoll {
                accesses: accesses.collect(),
                is_deserted: true,
                led_in: Vec::new(),
            };
            if let Some(home) = tally.observe(&slot, poll) {
                slot.home = home;
            }
            slot.home.0.clone()
        }))
    }

    #[test]
    fn a_slot_follows_a_failover_and_returns() {
        let phases = [[15, 85, 0], [2, 55, 43], [0, 40, 60], [15, 85, 0], [30, 70, 0]];
        assert_eq!(homes(phases.map(|poll| [poll; 2]).as_flattened()), "aaabbbbbba");
    }

    #[test]
    fn one_busy_entity_takes_no_slot_from_where_it_is_led() {
        let [a, b] = ["a", "b"].map(|name| Region(name.to_owned()));
        let slot = RegionSlot {
            region: a.clone(),
            home: a.clone(),
            is_closed: false,
        };
        for (led_in, expected) in [(&a, None), (&b, Some(&b))] {
            let poll = || SlotPoll {
                accesses: vec![(b.clone(), 900)],
                is_deserted: false,
                led_in: vec![led_in.clone()],
            };
            let mut tally = Tally::default();
            assert_eq!(
                (0..10).find_map(|_| tally.observe(&slot, poll())).as_ref(),
                expected
            );
        }
    }

    #[test]
    fn a_burst_or_a_traveller_moves_no_slot_and_an_idle_one_returns() {
        assert_eq!(homes(&[[0, 900, 0], [0; 3], [0; 3]]), "aaa");
        assert_eq!(homes(&[[0, 5, 0]; 3]), "aaa");
        let polls = [&[[0, 90, 0]; 2][..], &[[0; 3]; IDLE_POLLS as usize]].concat();
        assert!(homes(&polls).ends_with("bba"));
    }
}
