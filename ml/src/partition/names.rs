//! What keys could be called for ranges to be of one origin, where the names that they have say nothing of who asks for
//! them.
//!
//! A store that keeps ranges of keys can only keep together what lies together. A name that begins with the origin that
//! asks most for the key, and then with the one after it, puts a key among those with the same home; and shards that must
//! leave a crowded host are ranges whose keys have the same way to go. Only an application can call a key something else:
//! this proposes names and what a cut by them would bring.
//!
//! Left out: new keys, which have no history; see [`Births`](super::Births).

use std::io;

use super::loads::{KeyLoads, add_counts};
use super::proposal::ORIGIN_END;

/// The origin with most of a key's accesses, and the one after it: the same again where there is none. The first of
/// equals; none without accesses.
pub fn two_origins(by_origin: &[u64]) -> Option<(usize, usize)> {
    let most = |but: Option<usize>| {
        let others = by_origin.iter().enumerate().rev();
        others
            .filter(|(at, count)| Some(*at) != but && **count > 0)
            .max_by_key(|(_, count)| **count)
            .map(|(at, _)| at)
    };
    let first = most(None)?;
    Some((first, most(Some(first)).unwrap_or(first)))
}

/// Names that begin with a key's two origins.
#[derive(Clone, Debug)]
pub struct LocalityNames {
    /// The loads by those names.
    pub loads: KeyLoads,
    /// What each key is called, and what it could be called, in the order of what they are called.
    pub names: Vec<(Vec<u8>, Vec<u8>)>,
}

impl LocalityNames {
    /// Of every key that was accessed; none where neighbours were counted together, since nobody knows their origins.
    pub fn of(loads: &KeyLoads) -> Option<Self> {
        if loads.joined() {
            return None;
        }
        let origin = |at: usize| loads.origins()[at].as_bytes();
        let name = |key: &Vec<u8>, by_origin: &Vec<u64>| match two_origins(by_origin) {
            Some((first, second)) => {
                [origin(first), &[ORIGIN_END], origin(second), &[ORIGIN_END], key].concat()
            }
            None => key.clone(),
        };
        let by_key = loads.by_key().iter();
        let names: Vec<_> = by_key
            .map(|(key, by_origin)| (key.clone(), name(key, by_origin)))
            .collect();
        let renamed = names.iter().zip(loads.by_key().values());
        let mut by_name = super::KeyLoad::new();
        renamed.for_each(|((_, name), counts)| add_counts(by_name.entry(name.clone()).or_default(), counts));
        Some(Self {
            loads: loads.with_keys(by_name),
            names,
        })
    }

    /// Writes them as CSV with the columns `key,name`. A spreadsheet formula gets a leading apostrophe.
    ///
    /// # Errors
    /// When `to` cannot be written to.
    pub fn write(&self, to: impl io::Write) -> io::Result<()> {
        let mut out = csv::Writer::from_writer(to);
        out.write_record(["key", "name"])?;
        for (key, name) in &self.names {
            out.write_record([key, name].map(|text| godwit_table::spreadsheet_text(text)))?;
        }
        out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Proposal;
    use super::*;

    #[test]
    fn the_origins_with_most_accesses_come_first_and_the_first_of_equals() {
        assert_eq!(two_origins(&[3, 5, 3]), Some((1, 0)));
        assert_eq!(two_origins(&[0, 2, 0]), Some((1, 1)));
        assert_eq!(two_origins(&[4, 4]), Some((0, 1)));
        assert_eq!(two_origins(&[0, 0]), None);
    }

    #[test]
    fn ranges_by_the_new_names_are_of_one_origin_where_those_by_the_old_ones_are_mixed() {
        let mut loads = KeyLoads::new(100);
        for key in 0..40 {
            let origin = ["east", "west"][key % 2];
            loads.add(format!("k{key:02}").as_bytes(), origin, 10).unwrap();
        }
        let named = LocalityNames::of(&loads).unwrap();
        let score = |loads: &KeyLoads| Proposal::new(loads, 2, None).proposed.dominant_share;
        assert!(score(&loads) < 0.6 && score(&named.loads) == 1.0);
        let mut file = Vec::new();
        named.write(&mut file).unwrap();
        let file = String::from_utf8(file).unwrap();
        assert!(
            file.starts_with("key,name\nk00,east/east/k00\nk01,west/west/k01\n"),
            "{file}"
        );
        assert_eq!(named.loads.accesses(), loads.accesses());
    }

    #[test]
    fn keys_that_were_counted_together_have_no_names() {
        let mut loads = KeyLoads::new(2);
        for key in ["a", "b", "c"] {
            loads.add(key.as_bytes(), "east", 1).unwrap();
        }
        assert!(LocalityNames::of(&loads).is_none());
    }
}
