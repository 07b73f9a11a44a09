//! Moments as operators write them: so long ago, or a date and time in UTC as the listings show it.

use std::time::Duration;

use jiff::Timestamp;

use godwit_node::config::Unit;

/// A moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// So long before now.
    Ago(Duration),
    /// Milliseconds since 1970.
    At(u64),
}

impl Moment {
    /// In milliseconds since 1970, if it is `now_ms`.
    pub fn at_ms(self, now_ms: u64) -> u64 {
        match self {
            Moment::Ago(ago) => now_ms.saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
            Moment::At(at_ms) => at_ms,
        }
    }
}

/// Reads `90s`, `30m`, `2h`, `7d`, or `2026-03-01T12:00:00Z`.
pub(crate) fn parse_moment(text: &str) -> Result<Moment, String> {
    if let Some(age) = ago(text) {
        return Ok(Moment::Ago(age));
    }
    let expected = "expected an age (90s, 30m, 2h, 7d) or a time such as 2026-03-01T12:00:00Z";
    let time: Timestamp = text.parse().map_err(|error| format!("{expected}: {error}"))?;
    u64::try_from(time.as_millisecond())
        .map(Moment::At)
        .map_err(|_| "the time is before 1970".to_owned())
}

/// Reads `500ms`, `90s`, `30m`, `2h` or `7d`.
pub(crate) fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    ago(text)
        .filter(|ttl| !ttl.is_zero())
        .ok_or("expected a positive duration with a unit, such as 500ms, 90s, 2h or 7d")
}

fn ago(text: &str) -> Option<Duration> {
    // A bare number could be an age or a time.
    let ms = Unit::MILLIS.parse(text).ok()?;
    text.ends_with(char::is_alphabetic)
        .then(|| Duration::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read() {
        assert_eq!(parse_moment("2h"), Ok(Moment::Ago(Duration::from_secs(7_200))));
        assert_eq!(parse_moment("1970-01-01T00:00:00Z"), Ok(Moment::At(0)));
        let leap_day = Ok(Moment::At(1_709_210_096_000));
        assert_eq!(parse_moment("2024-02-29T12:34:56Z"), leap_day);
        assert_eq!(parse_moment("2024-02-29 12:34:56Z"), leap_day);
        assert_eq!(Moment::Ago(Duration::from_secs(5)).at_ms(7_000), 2_000);
        assert_eq!(Moment::Ago(Duration::from_secs(5)).at_ms(3_000), 0);
    }

    #[test]
    fn nonsense_is_refused() {
        for text in [
            "",
            "h",
            "2",
            "2x",
            "-2h",
            "2024-13-01T00:00:00Z",
            "2024-01-01",
            "2026-02-31T00:00:00Z",
            "2100-02-29T00:00:00Z",
            "1969-01-01T00:00:00Z",
            "é",
        ] {
            assert!(parse_moment(text).is_err(), "{text}");
        }
        assert!(parse_moment(&format!("{}d", u64::MAX)).is_err());
    }
}
