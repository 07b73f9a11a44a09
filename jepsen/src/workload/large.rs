//! Large values with short names, so that histories stay small.
//!
//! The name `3.17*70000` stands for 70,000 bytes: the name, a space, and padding derived from the name. A value that is
//! read gets its name back only if every byte matches, so the checkers see a damaged one as never written.

use crate::generate::Chance;
use crate::history::{Action, Operation, Outcome};

const BYTES_MIN: u64 = 64_000;
const BYTES_MAX: u64 = 1_000_000;

/// The name of a large value of random size.
pub(super) fn name(unique: &str, chance: &mut Chance) -> String {
    format!("{unique}*{}", BYTES_MIN + chance.below(BYTES_MAX - BYTES_MIN))
}

/// The value that a name stands for. Any other value is returned as it is.
pub(super) fn expand(value: String) -> String {
    let Some(bytes) = size(&value) else { return value };
    let seed = value
        .bytes()
        .fold(0_u64, |seed, byte| seed.rotate_left(7) ^ u64::from(byte));
    let mut chance = Chance::new(seed);
    let mut padded = Vec::with_capacity(bytes + size_of::<u64>());
    padded.extend(value.bytes().chain(*b" "));
    while padded.len() < bytes {
        // Eight of the characters from `@` to `O`.
        let letters = (chance.draw() & 0x0f0f_0f0f_0f0f_0f0f) | 0x4040_4040_4040_4040;
        padded.extend_from_slice(&letters.to_le_bytes());
    }
    padded.truncate(bytes);
    String::from_utf8(padded).expect("the padding is ASCII")
}

/// The inverse of [`expand`].
pub(super) fn abbreviate(value: &str) -> String {
    match value.split_once(' ').filter(|(name, _)| size(name).is_some()) {
        Some((name, _)) if expand(name.to_owned()) == value => name.to_owned(),
        Some((name, _)) => format!("{name} damaged"),
        None => value.to_owned(),
    }
}

/// Whether this is an acknowledged put of a large value.
pub(crate) fn is_large_put(operation: &Operation) -> bool {
    matches!(operation.action(), Action::Put { value, outcome: Outcome::Ok(_) } if size(value).is_some())
}

fn size(name: &str) -> Option<usize> {
    let bytes = name.split_once('*')?.1.parse().ok()?;
    (BYTES_MIN..BYTES_MAX).contains(&bytes).then_some(bytes as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_value_gets_its_name_back() {
        let name = name("3.17", &mut Chance::new(1));
        let mut value = expand(name.clone());
        assert_eq!(Some(value.len()), size(&name));
        assert_eq!(abbreviate(&value), name);
        assert_ne!(abbreviate(&value[..50_000]), name);
        value.replace_range(50_000..50_001, "?");
        assert_ne!(abbreviate(&value), name);
        assert_eq!(abbreviate(&expand("3.17".to_owned())), "3.17");
    }
}
