//! Durations and sizes with units, such as `5m` and `8MiB`. A bare number is in the unit of its flag or setting.

use std::time::Duration;

use bytesize::ByteSize;

/// What a bare number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes, or bytes per second.
    Bytes,
    /// Periods of this length.
    Time(Duration),
}

/// Why a text is not a duration or a size.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum UnitError {
    #[error("expected a number of bytes, or a size below 16EiB such as 512KiB, 8MB or 2GiB")]
    Size,
    #[error("expected a whole number, or a duration such as 500ms, 90s, 5m, 2h or 30d")]
    Duration,
    #[error("must be a multiple of {}", humantime::format_duration(*.0))]
    Fraction(Duration),
}

impl Unit {
    /// Milliseconds.
    pub const MILLIS: Self = Self::Time(Duration::from_millis(1));
    /// Seconds.
    pub const SECONDS: Self = Self::Time(Duration::from_secs(1));

    /// The unit that a numeric setting's name states.
    pub fn of_setting(field: &str) -> Option<Self> {
        match Vec::from_iter(field.split(['.', '_'])).as_slice() {
            words if words.contains(&"bytes") => Some(Self::Bytes),
            // A point in time, and a rate.
            [.., "until", "ms"] | [.., "per", "s"] => None,
            words if words.contains(&"ms") => Some(Self::MILLIS),
            [.., "s"] => Some(Self::SECONDS),
            _ => None,
        }
    }

    /// The number of these units in `text`. Nothing is rounded to 0, which often means "unlimited".
    pub fn parse(self, text: &str) -> Result<u64, UnitError> {
        let text = text.trim();
        text.parse().or_else(|_| match self {
            Self::Bytes => parse_size(text.strip_suffix("/s").unwrap_or(text)).ok_or(UnitError::Size),
            Self::Time(period) => parse_periods(text, period),
        })
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let ByteSize(bytes) = text.parse().ok()?;
    // The library saturates, and drops fractions of a byte.
    let is_lossy = bytes == u64::MAX || bytes == 0 && text.contains(|c| matches!(c, '1'..='9'));
    (text.ends_with(char::is_alphabetic) && !is_lossy).then_some(bytes)
}

fn parse_periods(text: &str, period: Duration) -> Result<u64, UnitError> {
    // To the library, `5M` is five months.
    let duration = humantime::parse_duration(text)
        .ok()
        .filter(|_| !text.contains('M'));
    let nanos = duration.ok_or(UnitError::Duration)?.as_nanos();
    match nanos.checked_rem(period.as_nanos()) {
        Some(0) => u64::try_from(nanos / period.as_nanos()).map_err(|_| UnitError::Duration),
        _ => Err(UnitError::Fraction(period)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_scales_by_its_suffix() {
        let suffixes = [
            (Unit::MILLIS, "", 1),
            (Unit::MILLIS, " min", 60_000),
            (Unit::MILLIS, "d", 86_400_000),
            (Unit::SECONDS, "", 1),
            (Unit::SECONDS, "h", 3_600),
            (Unit::Bytes, "", 1),
            (Unit::Bytes, "kB", 1_000),
            (Unit::Bytes, " MiB/s", 1 << 20),
            (Unit::Bytes, "Gi", 1 << 30),
        ];
        for number in (0..640_u64).map(|seed| seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (seed % 64)) {
            for (unit, suffix, factor) in suffixes {
                let text = format!("{number}{suffix}");
                assert_eq!(unit.parse(&text).ok(), number.checked_mul(factor), "{text}");
            }
        }
    }

    #[test]
    fn slips_are_refused() {
        for text in ["", "-1", "1.5", "0.1B", "5s", "MiB", "é"] {
            assert_eq!(Unit::Bytes.parse(text), Err(UnitError::Size), "{text}");
        }
        for text in ["", "-1s", "1.5", "5M", "8MiB", "500ms", "é"] {
            assert!(Unit::SECONDS.parse(text).is_err(), "{text}");
        }
    }
}
