//! The rules that validation replays, any of which a cluster can serve with in place of a model.

use std::fmt;

use placement::{WindowId, Zone};
use serde::{Deserialize, Serialize};

use super::{Ewma, HourOfDay, LastAccess, LastWindow, RuleForecaster, SeasonalNaive, StaticMajority};
use crate::forecaster::Forecaster;
use crate::profile::WindowLength;

/// A rule with its parameter. It is written as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum SimpleRule {
    /// [`StaticMajority`]
    StaticMajority,
    /// [`LastWindow`]
    LastWindow,
    /// [`LastAccess`]
    LastAccess,
    /// [`HourOfDay`]
    HourOfDay,
    /// [`Ewma`], with the newest window's weight in percent.
    Ewma(u8),
    /// [`SeasonalNaive`], with a season of so many hours.
    HoursAgo(u64),
}

/// A name that none of [`SimpleRule::ALL`] has.
#[derive(Debug, thiserror::Error)]
#[error("no simple policy is called {0:?}")]
pub struct UnknownRule(String);

impl SimpleRule {
    /// Of equally good rules, validation chooses the first.
    pub const ALL: [Self; 10] = [
        Self::StaticMajority,
        Self::LastWindow,
        Self::LastAccess,
        Self::HourOfDay,
        Self::Ewma(2),
        Self::Ewma(5),
        Self::Ewma(10),
        Self::Ewma(40),
        Self::HoursAgo(24),
        Self::HoursAgo(168),
    ];

    /// A forecaster that has seen nothing yet, and will forecast from the window `open` on.
    pub fn forecaster(
        self,
        zones: &[Zone],
        length: WindowLength,
        open: WindowId,
    ) -> Box<dyn Forecaster + Send + Sync> {
        let name = self.to_string();
        match self {
            Self::StaticMajority => Box::new(RuleForecaster::new(name, zones, StaticMajority::new(open))),
            Self::LastWindow => Box::new(RuleForecaster::new(name, zones, LastWindow::default())),
            Self::LastAccess => Box::new(RuleForecaster::new(name, zones, LastAccess::default())),
            Self::HourOfDay => Box::new(RuleForecaster::new(name, zones, HourOfDay::new(length))),
            Self::Ewma(percent) => Box::new(RuleForecaster::new(name, zones, Ewma::new(alpha(percent)))),
            Self::HoursAgo(hours) => {
                let rule = SeasonalNaive::new(length.windows_in_hours(hours));
                Box::new(RuleForecaster::new(name, zones, rule))
            }
        }
    }
}

impl fmt::Display for SimpleRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaticMajority => f.write_str("static majority"),
            Self::LastWindow => f.write_str("last window"),
            Self::LastAccess => f.write_str("last access"),
            Self::HourOfDay => f.write_str("hour of day"),
            Self::Ewma(percent) => write!(f, "EWMA {}", alpha(*percent)),
            Self::HoursAgo(hours) => write!(f, "{hours} h ago"),
        }
    }
}

impl From<SimpleRule> for String {
    fn from(rule: SimpleRule) -> Self {
        rule.to_string()
    }
}

impl TryFrom<String> for SimpleRule {
    type Error = UnknownRule;

    fn try_from(name: String) -> Result<Self, UnknownRule> {
        let known = Self::ALL.into_iter().find(|rule| rule.to_string() == name);
        known.ok_or(UnknownRule(name))
    }
}

fn alpha(percent: u8) -> f32 {
    f32::from(percent) / 100.0
}
