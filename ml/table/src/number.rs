//! Numbers with units, decimal commas and thousands separators.
//!
//! The arithmetic is decimal: an `f64` cannot hold a Unix time in nanoseconds.

use crate::{Problem, excerpt};

/// The spellings of each unit, separated by spaces, and its multiple of the smallest.
pub(crate) type Units = &'static [(&'static str, u64)];

pub(crate) const BYTES: Units = &[
    ("b byte bytes", 1),
    ("k kb", 1_000),
    ("m mb", 1_000_000),
    ("g gb", 1_000_000_000),
    ("t tb", 1_000_000_000_000),
    ("p pb", 1_000_000_000_000_000),
    ("ki kib", 1 << 10),
    ("mi mib", 1 << 20),
    ("gi gib", 1 << 30),
    ("ti tib", 1 << 40),
    ("pi pib", 1 << 50),
];

pub(crate) const NANOSECONDS: Units = &[
    ("ns nano nanos nsec nanoseconds", 1),
    ("us \u{b5}s \u{3bc}s micros usec microsecs microseconds", 1_000),
    ("ms millis msec milliseconds", 1_000_000),
    ("s sec secs seconds", 1_000_000_000),
];

const GROUP_MARKS: [char; 8] = [',', '.', ' ', '\u{a0}', '\u{202f}', '_', '\'', '\u{2019}'];

/// `digits` times ten to the power of `exponent`.
#[derive(Clone, Copy)]
pub(crate) struct Decimal {
    pub(crate) digits: u128,
    pub(crate) exponent: i32,
}

impl Decimal {
    /// Parses a number that is not negative. A single point or comma is the decimal mark.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(whole) = text.parse::<u64>() {
            return Some(Self {
                digits: whole.into(),
                exponent: 0,
            });
        }
        let (text, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = match text.rfind(['.', ',']) {
            Some(at) if !text[..at].contains(&text[at..=at]) => (&text[..at], &text[at + 1..]),
            _ => (text, ""),
        };
        if whole.split(GROUP_MARKS).skip(1).any(|group| group.len() != 3) {
            return None;
        }
        Some(Self {
            digits: (whole.replace(GROUP_MARKS, "") + fraction).parse().ok()?,
            exponent: i32::from(exponent.parse::<i8>().ok()?) - i32::try_from(fraction.len()).ok()?,
        })
    }

    /// The product, rounded down.
    pub(crate) fn times(self, unit: u64) -> Option<u128> {
        let product = self.digits.checked_mul(unit.into())?;
        let power = 10u128.checked_pow(self.exponent.unsigned_abs())?;
        if self.exponent < 0 {
            Some(product / power)
        } else {
            product.checked_mul(power)
        }
    }
}

/// A kind of measured value.
pub(crate) struct Quantity {
    pub(crate) units: Units,
    /// The unit if none is given. Values in it are whole numbers as a rule, so `1,234` has no fraction.
    pub(crate) base: u64,
    /// In the base unit.
    pub(crate) max: u64,
    pub(crate) expected: &'static str,
}

impl Quantity {
    /// The value in the base unit. A unit after the number overrides the column's.
    pub(crate) fn parse(&self, text: &str, column_unit: Option<u64>) -> Result<u64, Problem> {
        let invalid = || Problem::value(text, self.expected);
        let number = text.trim_end_matches(char::is_alphabetic);
        let unit = match &text[number.len()..] {
            "" => column_unit.unwrap_or(self.base),
            name => unit_named(self.units, name).ok_or_else(invalid)?,
        };
        let mut decimal = Decimal::parse(number.trim_end()).ok_or_else(invalid)?;
        if let [b'1'..=b'9', between @ .., mark, _, _, _] = number.trim_end().as_bytes()
            && between.len() < 3
            && decimal.exponent == -3
        {
            match (mark, unit <= self.base) {
                (b',', true) => decimal.exponent = 0,
                (b',', false) | (b'.', true) => return Err(Problem::AmbiguousNumber(excerpt(text))),
                _ => {}
            }
        }
        let value = decimal
            .times(unit)
            .and_then(|value| u64::try_from(value / u128::from(self.base)).ok());
        value.filter(|value| *value <= self.max).ok_or_else(invalid)
    }
}

pub(crate) fn unit_named(units: Units, name: &str) -> Option<u64> {
    let found = units
        .iter()
        .find(|(names, _)| names.split(' ').any(|known| known.eq_ignore_ascii_case(name)));
    found.map(|(_, unit)| *unit)
}

/// Whether a value is a usual way to write that there is none.
pub(crate) fn is_missing(text: &str) -> bool {
    ["", "-", "na", "n/a", "nan", "null", "none", "\\N"]
        .iter()
        .any(|word| word.eq_ignore_ascii_case(text))
}

/// Decimal degrees up to `max`, signed or followed by the letter of a hemisphere.
pub(crate) fn degrees(text: &str, max: f64, [positive, negative]: [char; 2]) -> Option<f64> {
    let signed = match (text.strip_suffix(positive), text.strip_suffix(negative)) {
        (Some(number), _) => format!("+{number}"),
        (_, Some(number)) => format!("-{number}"),
        _ => text.replace('\u{2212}', "-"),
    };
    let value: f64 = signed
        .trim_end_matches([' ', '°'])
        .replace(',', ".")
        .parse()
        .ok()?;
    (value.abs() <= max).then_some(value)
}
