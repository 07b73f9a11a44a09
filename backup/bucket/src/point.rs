//! Restore points, and the names of their objects.
//!
//! A name is accepted only if it is exactly what this program would write, so no other object is taken for its own.

/// Ends the name of the object that stands for an unfinished upload.
pub(crate) const UPLOAD_SUFFIX: &str = ".upload";
/// Follows the kind. Release 0.5 does not know such a name, so it finds the point missing.
const PARTIAL_SUFFIX: &str = "_partial";
const ID_DIGITS: usize = 32;

/// One backup in a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// Its place in the repository, from 1.
    pub number: u64,
    /// Unix time by the writer's clock. The backup holds no write that began later.
    pub time_ms: u64,
    /// How long the repository had been followed by then, measured with monotonic clocks. Pruning uses this time, so a
    /// wall clock that jumps ahead expires nothing. It is 0 for a single backup.
    pub followed_ms: u64,
    /// What it builds on.
    pub kind: Kind,
    /// The backup's id, in 32 hexadecimal digits.
    pub id: String,
    /// Whether its data is in the age format.
    pub is_encrypted: bool,
    /// Whether it lacks what was unavailable. Its record says what.
    pub is_partial: bool,
}

/// What a point builds on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Nothing.
    Full,
    /// The point with the previous number.
    Incremental,
    /// A backup outside the repository.
    Detached,
    /// The previous point, and through the points from `anchor` on, the base of that number. It needs no earlier one.
    Rebased {
        /// The point after which the base was begun.
        anchor: u64,
    },
    /// Nothing. It is no restore point, and has the number, the times and the id of its anchor.
    Base,
}

impl Kind {
    /// Whether a chain can be restored from this point on, so that earlier chains may expire.
    #[must_use]
    pub fn begins_chain(self) -> bool {
        matches!(self, Self::Full | Self::Rebased { .. })
    }

    pub(crate) fn follows_previous(self) -> bool {
        matches!(self, Self::Incremental | Self::Rebased { .. })
    }
}

impl Point {
    /// The base that has this point as its anchor.
    #[must_use]
    pub fn base(&self) -> Self {
        Self {
            kind: Kind::Base,
            ..self.clone()
        }
    }

    pub(crate) fn data_name(&self) -> String {
        let number = number_prefix(self.number);
        let (kind, extension) = match self.kind {
            Kind::Full => ("full".to_owned(), "backup"),
            Kind::Incremental => ("incremental".to_owned(), "backup"),
            Kind::Detached => ("detached".to_owned(), "backup"),
            Kind::Rebased { anchor } => (format!("on{anchor}"), "backup"),
            Kind::Base => ("full".to_owned(), "base"),
        };
        let suffix = if self.is_encrypted { ".age" } else { "" };
        let partial = if self.is_partial { PARTIAL_SUFFIX } else { "" };
        format!(
            "{number}-{}-{}-{kind}{partial}-{}.{extension}{suffix}",
            self.time_ms, self.followed_ms, self.id
        )
    }

    fn parse(name: &str) -> Option<Self> {
        let fields = Vec::from_iter(name.split_once('.')?.0.split('-'));
        let [number, time_ms, followed_ms, kind, id] = fields[..] else {
            return None;
        };
        let (is_partial, kind) = (
            kind.ends_with(PARTIAL_SUFFIX),
            kind.trim_end_matches(PARTIAL_SUFFIX),
        );
        let point = Self {
            number: number.parse().ok()?,
            time_ms: time_ms.parse().ok()?,
            followed_ms: followed_ms.parse().ok()?,
            kind: match kind {
                "full" if name.contains(".base") => Kind::Base,
                "full" => Kind::Full,
                "incremental" => Kind::Incremental,
                "detached" => Kind::Detached,
                _ => Kind::Rebased {
                    anchor: kind.strip_prefix("on")?.parse().ok()?,
                },
            },
            id: id.to_owned(),
            is_encrypted: name.ends_with(".age"),
            is_partial,
        };
        let is_id = id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_id && point.data_name() == name).then_some(point)
    }
}

/// An object that this program wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Name {
    Record(u64),
    Data(Point),
    Upload(Point),
}

impl Name {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        if let Some(data) = name.strip_suffix(UPLOAD_SUFFIX) {
            return Point::parse(data).map(Self::Upload);
        }
        match name.strip_suffix(".json") {
            Some(number) => number
                .parse()
                .ok()
                .filter(|it| record_name(*it) == name)
                .map(Self::Record),
            None => Point::parse(name).map(Self::Data),
        }
    }
}

/// Begins the names of a point's objects, which therefore sort by number.
pub(crate) fn number_prefix(number: u64) -> String {
    format!("{number:012}")
}

pub(crate) fn record_name(number: u64) -> String {
    format!("{}.json", number_prefix(number))
}

pub(crate) fn upload_name(data_name: &str) -> String {
    format!("{data_name}{UPLOAD_SUFFIX}")
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn text(name: &Name) -> String {
        match name {
            Name::Record(number) => record_name(*number),
            Name::Data(point) => point.data_name(),
            Name::Upload(point) => upload_name(&point.data_name()),
        }
    }

    #[test]
    fn a_name_is_parsed_only_in_the_form_that_is_written() {
        for seed in 0..2_000 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let mut number = || rng.random::<u64>() >> rng.random_range(0..64);
            let point = Point {
                number: number(),
                time_ms: number(),
                followed_ms: number(),
                kind: [
                    Kind::Full,
                    Kind::Incremental,
                    Kind::Detached,
                    Kind::Base,
                    Kind::Rebased { anchor: number() },
                ][rng.random_range(0..5)],
                id: format!("{:032x}", rng.random::<u128>()),
                is_encrypted: rng.random(),
                is_partial: rng.random(),
            };
            for name in [
                Name::Record(point.number),
                Name::Data(point.clone()),
                Name::Upload(point),
            ] {
                let mut altered = text(&name);
                assert_eq!(Name::parse(&altered), Some(name), "seed {seed}");
                let at = rng.random_range(0..altered.len());
                let other = ["", "0", "+", "-", ".", "/", "é", "00"][rng.random_range(0..8)];
                altered.replace_range(at..at + rng.random_range(0..2), other);
                assert!(
                    Name::parse(&altered).is_none_or(|it| text(&it) == altered),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn the_names_are_stable() {
        let name = format!(
            "000000000042-1798000000000-60000-full-{}.backup.age",
            "0a".repeat(16)
        );
        let Some(Name::Data(point)) = Name::parse(&name) else {
            panic!("{name}");
        };
        assert_eq!(
            (point.number, point.time_ms, point.followed_ms),
            (42, 1_798_000_000_000, 60_000)
        );
        assert_eq!(Name::parse("000000000042.json"), Some(Name::Record(42)));
        assert_eq!(Name::parse("42.json"), None);
    }
}
