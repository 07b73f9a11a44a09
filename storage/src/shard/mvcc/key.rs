//! Keys as the index holds them.
//!
//! A lookup in a tree of a million keys compares with twenty of them, and to follow a pointer for each is what such a
//! lookup costs. So a short key lies in the tree itself; a longer one is shared by all that refer to it.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// The longest key that lies in the tree, enough for a SHA-256 hash or a UUID as text.
const INLINE_BYTES: usize = 38;

/// A key: cheap to clone, equal to and ordered as its bytes.
#[derive(Clone)]
pub(crate) enum Key {
    /// The first `len` of these bytes. The others are zero.
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    /// More bytes than that.
    Shared(Arc<[u8]>),
}

impl Key {
    pub(crate) const EMPTY: Key = Key::Inline {
        len: 0,
        bytes: [0; INLINE_BYTES],
    };

    /// A copy of a key that is short enough to lie in the tree.
    pub(crate) fn inline(key: &[u8]) -> Option<Key> {
        let mut bytes = [0; INLINE_BYTES];
        bytes.get_mut(..key.len())?.copy_from_slice(key);
        let len = u8::try_from(key.len()).ok()?;
        Some(Key::Inline { len, bytes })
    }

    /// The size of its allocation, with the reference counts and the allocator's rounding to a quarter of a power of two.
    pub(crate) fn heap_bytes(&self) -> u64 {
        let Key::Shared(bytes) = self else { return 0 };
        let size = bytes.len() + 2 * size_of::<usize>();
        size.next_multiple_of((size.next_power_of_two() / 8).max(16)) as u64
    }
}

impl Default for Key {
    fn default() -> Key {
        Key::EMPTY
    }
}

impl From<&[u8]> for Key {
    /// Copies the key. Never a slice of a log payload, which would keep the whole payload in memory.
    fn from(key: &[u8]) -> Key {
        Key::inline(key).unwrap_or_else(|| Key::Shared(key.into()))
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Key::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Key::Shared(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        **self == **other
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        let (
            Key::Inline { len, bytes },
            Key::Inline {
                len: other_len,
                bytes: others,
            },
        ) = (self, other)
        else {
            return (**self).cmp(&**other);
        };
        // Big-endian words are ordered as their bytes, and are compared without a call. The last two overlap.
        let word = |bytes: &[u8]| bytes.first_chunk().map(|word| u64::from_be_bytes(*word));
        for at in [0, 8, 16, 24, INLINE_BYTES - 8] {
            let (own, other) = (word(&bytes[at..]), word(&others[at..]));
            if own != other {
                return own.cmp(&other);
            }
        }
        len.cmp(other_len)
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_its_bytes_whatever_its_length() {
        for len in [
            0,
            1,
            INLINE_BYTES - 1,
            INLINE_BYTES,
            INLINE_BYTES + 1,
            255,
            256,
            70_000,
        ] {
            let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let key = Key::from(&bytes[..]);
            assert_eq!(&*key, &bytes[..], "{len} bytes");
            assert_eq!(
                matches!(key, Key::Inline { .. }),
                len <= INLINE_BYTES,
                "{len} bytes"
            );
            assert_eq!(key, key.clone());
        }
        assert_eq!(size_of::<Key>(), 40);
    }

    #[test]
    fn a_byte_at_any_place_and_any_length_order_keys_as_they_do_bytes() {
        let mut names = Vec::new();
        for len in 0..INLINE_BYTES + 3 {
            names.push(vec![0; len]);
            for (at, byte) in (0..len).flat_map(|at| [(at, 1), (at, 0xff)]) {
                names.push((0..len).map(|place| if place == at { byte } else { 0 }).collect());
            }
        }
        let keys: Vec<Key> = names.iter().map(|name| Key::from(&name[..])).collect();
        for (one, other) in keys
            .iter()
            .flat_map(|one| keys.iter().map(move |other| (one, other)))
        {
            assert_eq!(one.cmp(other), (**one).cmp(&**other), "{one:?}, {other:?}");
        }
    }

    #[test]
    fn keys_are_ordered_as_their_bytes() {
        let long = [b'b'; 40];
        let names: [&[u8]; 7] = [b"", b"\0", b"a", b"a\0", b"b", &long, b"c"];
        let mut keys: Vec<Key> = names.iter().rev().map(|name| Key::from(*name)).collect();
        keys.sort();
        assert!(keys.iter().map(|key| &**key).eq(names));
        // A shorter key that is the beginning of a longer one comes first, whatever lies behind it in memory.
        assert!(Key::from(b"a".as_slice()) < Key::from(b"a\0".as_slice()));
    }
}
