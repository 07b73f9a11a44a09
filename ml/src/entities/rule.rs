//! The menu of rules.

use std::fmt;

use super::Record;
use super::record::SPAN_MS;

/// What a move must save. It stands for the move's load on the cluster.
pub const MOVE_PRICE_MS: f32 = 100.0;
/// For a region that has joined since the round trips were measured.
const UNKNOWN_ROUND_TRIP_MS: u16 = 100;

/// In tenths.
const VISIT_WEIGHTS: [u16; 4] = [1, 3, 12, 80];
const HABIT_WEIGHTS: [[u16; 2]; 4] = [[0, 0], [30, 0], [30, 50], [0, 130]];

/// Decides when an entity moves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MoveRule {
    /// It counts accesses, and ignores distances.
    #[default]
    Fixed,
    /// It expects further accesses from each region, and moves if they would save [`MOVE_PRICE_MS`]. The weights, in tenths,
    /// are those of each access of the present visit, and of a region's shares of the recent and of the lasting visits.
    Weighted([u16; 3]),
}

impl MoveRule {
    /// All rules that a collection chooses from, the fixed one first.
    pub fn menu() -> impl Iterator<Item = Self> {
        let weighted =
            |visit| HABIT_WEIGHTS.map(|[recent, lasting]| Self::Weighted([visit, recent, lasting]));
        std::iter::once(Self::Fixed).chain(VISIT_WEIGHTS.into_iter().flat_map(weighted))
    }

    /// The form in the placement state.
    #[must_use]
    pub fn weights(self) -> Option<[u16; 3]> {
        match self {
            Self::Fixed => None,
            Self::Weighted(weights) => Some(weights),
        }
    }

    /// The region that an entity in `slot` tends to, and the accesses that count for it.
    #[must_use]
    pub fn candidate(self, record: &Record, slot: u8) -> Option<(u8, u16)> {
        let run = match self {
            Self::Fixed => record.lead.run,
            Self::Weighted(_) => record.visit,
        };
        (run.accesses > 0 && run.region != slot).then_some((run.region, run.accesses))
    }

    /// Where an entity in `slot` should move now. `round_trips_ms` has a row and a column for each region.
    #[must_use]
    pub fn destination(self, record: &Record, slot: u8, round_trips_ms: &[Vec<u16>]) -> Option<u8> {
        let (to, accesses) = self.candidate(record, slot)?;
        let Self::Weighted(weights) = self else {
            return (accesses >= record.lead.threshold && record.is_sustained()).then_some(to);
        };
        let [visit, recent, lasting] = weights.map(|tenths| f32::from(tenths) / 10.0);
        let totals = [0, 1].map(|kind| record.habits.iter().map(|it| it.counts[kind]).sum::<f32>());
        let gain = |from| round_trip(round_trips_ms, from, slot) - round_trip(round_trips_ms, from, to);
        let habitual = record.habits.iter().map(|habit| {
            (recent * habit.counts[0] / totals[0] + lasting * habit.counts[1] / totals[1])
                * gain(habit.region)
        });
        (visit * f32::from(accesses) * gain(to) + habitual.sum::<f32>() > MOVE_PRICE_MS).then_some(to)
    }

    /// When an entity moves, for people. The fixed rule's threshold depends on the entity.
    #[must_use]
    pub fn describe(self, record: Option<&Record>) -> String {
        let Self::Weighted([visit, recent, lasting]) = self else {
            let (threshold, seconds) = (record.unwrap_or(&Record::new(0)).lead.threshold, SPAN_MS / 1_000);
            return format!(
                "moves once another region leads by {threshold} accesses over at least {seconds} s"
            );
        };
        let habits = match recent.saturating_add(lasting) {
            0 => String::new(),
            tenths => format!(", and {} from where it is usually used", f32::from(tenths) / 10.0),
        };
        format!(
            "moves once that is expected to save {MOVE_PRICE_MS} ms, counting on {} more accesses for each one of \
             the present visit{habits}",
            f32::from(visit) / 10.0
        )
    }
}

impl From<Option<[u16; 3]>> for MoveRule {
    fn from(weights: Option<[u16; 3]>) -> Self {
        weights.map_or(Self::Fixed, Self::Weighted)
    }
}

impl fmt::Display for MoveRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.weights().map(|it| it.map(|tenths| f32::from(tenths) / 10.0)) {
            None => f.write_str("fixed"),
            Some([visit, recent, lasting]) => write!(f, "learned {visit}/{recent}/{lasting}"),
        }
    }
}

pub(super) fn round_trip(round_trips_ms: &[Vec<u16>], from: u8, to: u8) -> f32 {
    let known = round_trips_ms
        .get(usize::from(from))
        .and_then(|row| row.get(usize::from(to)));
    match from == to {
        true => 0.0,
        false => known.copied().unwrap_or(UNKNOWN_ROUND_TRIP_MS).into(),
    }
}
