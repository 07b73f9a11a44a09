//! Which retention a command may prune by. No I/O.
//!
//! A destination records its retention, as a time for `follow` and as a count for `prune`. It falls only if
//! `--shorten-to` confirms that. The flag repeats the new value, so one that stays in a script confirms no
//! later mistake.

/// What a destination shows of its retention.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Found<T> {
    /// It holds no backups yet.
    Empty {
        default: T,
    },
    Recorded(T),
    /// Release 0.6 wrote it last. No shorter retention would have left all that it holds.
    Unrecorded {
        at_least: T,
    },
}

/// What the flags ask for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asked<T> {
    pub(crate) keep: Option<T>,
    pub(crate) shorten_to: Option<T>,
}

/// A retention that would give up backups, and was not confirmed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shorter<T> {
    pub(crate) asked: T,
    pub(crate) recorded: T,
}

impl<T: Copy + Ord> Asked<T> {
    /// The retention to record and prune by; `None` if nothing may be pruned.
    pub(crate) fn settle(self, found: Found<T>) -> Result<Option<T>, Shorter<T>> {
        match (self.keep, found) {
            (None, Found::Empty { default: own } | Found::Recorded(own)) => Ok(Some(own)),
            (None, Found::Unrecorded { .. }) => Ok(None),
            (keep, _) if keep == self.shorten_to => Ok(keep),
            (Some(asked), Found::Recorded(recorded)) if asked < recorded => Err(Shorter { asked, recorded }),
            // The flag may be the one that it always had, so a refusal could let an upgrade stop the backups.
            (Some(asked), Found::Unrecorded { at_least }) if asked < at_least => Ok(None),
            (keep, _) => Ok(keep),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_falls_only_if_that_value_is_confirmed() {
        let (empty, recorded) = (Found::Empty { default: 30 }, Found::Recorded(365));
        let unrecorded = Found::Unrecorded { at_least: 200 };
        let shorter = |asked| Err(Shorter { asked, recorded: 365 });
        for (keep, shorten_to, found, expected) in [
            (None, None, empty, Ok(Some(30))),
            (Some(7), None, empty, Ok(Some(7))),
            (None, None, recorded, Ok(Some(365))),
            (None, Some(7), recorded, Ok(Some(365))),
            (Some(365), None, recorded, Ok(Some(365))),
            (Some(400), Some(7), recorded, Ok(Some(400))),
            (Some(30), None, recorded, shorter(30)),
            (Some(6), Some(30), recorded, shorter(6)),
            (Some(30), Some(30), recorded, Ok(Some(30))),
            (None, None, unrecorded, Ok(None)),
            (Some(30), None, unrecorded, Ok(None)),
            (Some(30), Some(30), unrecorded, Ok(Some(30))),
            (Some(365), None, unrecorded, Ok(Some(365))),
        ] {
            let asked = Asked { keep, shorten_to };
            assert_eq!(asked.settle(found), expected, "{asked:?}, {found:?}");
        }
    }
}
