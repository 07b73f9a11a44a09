//! The two planners. A test runs both, unless it is about something that only one of them does.

use proptest::arbitrary::Arbitrary;
use proptest::sample::{Select, select};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Planner {
    /// `planner::quorum`, which hosts run.
    #[default]
    Quorum,
    /// `planner::plan`. It has no standbys, but caps each host's accesses, drains hosts and spreads voters itself.
    VotersOnly,
}

impl Planner {
    /// The regret for losing `micros` against a place that costs nothing. Hosts take a tenth to be noise.
    pub(crate) fn regret(self, micros: u64) -> u64 {
        match self {
            Self::Quorum => micros - micros / 10,
            Self::VotersOnly => micros,
        }
    }
}

impl Arbitrary for Planner {
    type Parameters = ();
    type Strategy = Select<Self>;

    fn arbitrary_with((): ()) -> Self::Strategy {
        select(vec![Self::Quorum, Self::VotersOnly])
    }
}

/// Makes a test for each planner of each function that takes a [`Planner`].
macro_rules! test_both {
    ($($name:ident),+) => {
        mod quorum {
            $(#[test] fn $name() { super::$name(super::Planner::Quorum) })+
        }
        mod voters_only {
            $(#[test] fn $name() { super::$name(super::Planner::VotersOnly) })+
        }
    };
}
pub(crate) use test_both;
