//! Matches a header's names to a format's fields, ignoring case and punctuation.
//!
//! A name may end in a unit, as in `Capacity (GB)`. The best [`Rank`] wins, and a tie is refused, unless
//! the two columns may be the parts of one value.

use crate::number::{Units, unit_named};
use crate::{Problem, excerpt};

pub(crate) const NAMES_SHOWN: usize = 12;

/// A field of a format. Lists of names are in lower case, without punctuation, and separated by spaces.
#[derive(Clone, Copy)]
pub(crate) struct Column {
    pub(crate) field: &'static str,
    synonyms: &'static str,
    /// Names that can also mean something else.
    guesses: &'static str,
    /// Further names of its parts, if it may be spread over two columns.
    parts: Option<&'static str>,
    pub(crate) units: Units,
    /// What is assumed without the column. `None` if it is required.
    pub(crate) default: Option<&'static str>,
    /// Whether it keeps its column when the user maps another field to that too.
    is_shared: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Mapped,
    Exact,
    Synonym,
    Guess,
    Part,
}

/// Where a field is in a row.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub(crate) index: usize,
    /// The unit in the column's name.
    pub(crate) unit: Option<u64>,
    pub(crate) second: Option<Second>,
}

/// The next best column of a field that may be spread over two. Only the values tell whether it is.
#[derive(Clone, Copy)]
pub(crate) struct Second {
    pub(crate) index: usize,
    /// Its name fits as well as the first's, so the two are either parts or ambiguous.
    pub(crate) is_tie: bool,
}

/// The position of each field of a format.
pub(crate) type Positions = Vec<Option<Position>>;

/// Why a row is not a usable header.
pub(crate) struct Mismatch {
    pub(crate) fields_found: usize,
    pub(crate) problem: Problem,
}

impl Position {
    pub(crate) fn new(index: usize, unit: Option<u64>) -> Self {
        Self {
            index,
            unit,
            second: None,
        }
    }
}

impl Column {
    pub(crate) const fn new(field: &'static str, synonyms: &'static str, guesses: &'static str) -> Self {
        Self {
            field,
            synonyms,
            guesses,
            parts: None,
            units: &[],
            default: None,
            is_shared: false,
        }
    }

    pub(crate) const fn with_units(self, units: Units) -> Self {
        Self { units, ..self }
    }

    pub(crate) const fn optional(self, default: &'static str) -> Self {
        Self {
            default: Some(default),
            ..self
        }
    }

    pub(crate) const fn with_parts(self, names: &'static str) -> Self {
        Self {
            parts: Some(names),
            ..self
        }
    }

    pub(crate) const fn shared(self) -> Self {
        Self {
            is_shared: true,
            ..self
        }
    }

    /// How well a column's name fits this field, and the unit in it.
    pub(crate) fn rank(&self, name: &str) -> Option<(Rank, Option<u64>)> {
        let folded = fold(name);
        let ranked = |rank, names: &str| {
            names
                .split_whitespace()
                .find_map(|known| match folded.strip_prefix(known)? {
                    "" => Some((rank, self.unit_in(name))),
                    rest => Some((rank, Some(unit_named(self.units, rest.trim_start_matches("in"))?))),
                })
        };
        let (rank, unit) = ranked(Rank::Synonym, self.synonyms)
            .or_else(|| ranked(Rank::Guess, self.guesses))
            .or_else(|| ranked(Rank::Part, self.parts?))?;
        Some((
            if folded == fold(self.field) {
                Rank::Exact
            } else {
                rank
            },
            unit,
        ))
    }

    /// The unit that is the last word of a name, in snake case or camel case.
    pub(crate) fn unit_in(&self, name: &str) -> Option<u64> {
        let word = name
            .rsplit(|c: char| !c.is_alphanumeric())
            .find(|word| !word.is_empty())?;
        let humps = (1..word.len()).filter(|at| {
            word.as_bytes()[at - 1].is_ascii_lowercase() && word.as_bytes()[*at].is_ascii_uppercase()
        });
        std::iter::once(0)
            .chain(humps)
            .find_map(|at| unit_named(self.units, &word[at..]))
    }
}

/// A name in lower case, without spaces and punctuation.
pub fn fold(name: &str) -> String {
    name.chars()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
        .collect()
}

/// Finds the fields among `names`. `mapped` holds the user's choices.
pub(crate) fn locate(
    columns: &[Column],
    names: &[String],
    mapped: &[(&str, String)],
) -> Result<Positions, Mismatch> {
    let mut candidates = Vec::new();
    for (field, column) in columns.iter().enumerate() {
        for (index, name) in names.iter().enumerate() {
            let fit = match mapped
                .iter()
                .any(|(to, from)| *to == column.field && fold(from) == fold(name))
            {
                true => Some((Rank::Mapped, column.unit_in(name))),
                false => column.rank(name),
            };
            candidates.extend(fit.map(|(rank, unit)| (rank, field, index, unit)));
        }
    }
    candidates.sort_unstable();
    let mut positions: Positions = vec![None; columns.len()];
    let mut ranks = vec![None; columns.len()];
    for &(rank, field, index, unit) in &candidates {
        let may_share = rank == Rank::Mapped || columns[field].is_shared && rank != Rank::Guess;
        if positions[field].is_none() && (may_share || !is_used(&positions, index)) {
            (positions[field], ranks[field]) = (Some(Position::new(index, unit)), Some(rank));
        }
    }
    for &(rank, field, index, _) in &candidates {
        if columns[field].parts.is_some()
            && !is_used(&positions, index)
            && let Some(first) = &mut positions[field]
        {
            let is_tie = ranks[field] == Some(rank);
            first.second.get_or_insert(Second { index, is_tie });
        }
    }
    let tie = candidates.iter().find_map(|&(rank, field, index, _)| {
        let chosen =
            positions[field].filter(|_| ranks[field] == Some(rank) && !is_used(&positions, index))?;
        let (one, other) = (excerpt(&names[chosen.index]), excerpt(&names[index]));
        Some(Problem::AmbiguousColumn {
            field: columns[field].field,
            one,
            other,
        })
    });
    let absent = columns
        .iter()
        .zip(&positions)
        .filter(|(column, at)| at.is_none() && column.default.is_none());
    let missing: Vec<_> = absent.map(|(column, _)| column.field).collect();
    let problem = match (missing.is_empty(), tie) {
        (true, None) => return Ok(positions),
        (true, Some(tie)) => tie,
        (false, _) => Problem::MissingColumns {
            missing: missing.join(", "),
            found: list(names.iter()),
        },
    };
    Err(Mismatch {
        fields_found: positions.iter().flatten().count(),
        problem,
    })
}

pub(crate) fn is_used(positions: &Positions, index: usize) -> bool {
    let uses =
        |at: &Position| at.index == index || at.second.is_some_and(|it| it.is_tie && it.index == index);
    positions.iter().flatten().any(uses)
}

pub(crate) fn list<'a>(mut names: impl Iterator<Item = &'a String>) -> String {
    let mut shown: Vec<_> = names
        .by_ref()
        .take(NAMES_SHOWN)
        .map(|name| excerpt(name))
        .collect();
    shown.extend(names.next().map(|_| "...".to_owned()));
    shown.join(", ")
}
