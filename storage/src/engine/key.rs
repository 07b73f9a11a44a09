//! The type of every table, and of its keys.

use std::borrow::Cow;

use redb::TableDefinition;

/// The most that a branch holds of a key, where that tells two pages apart.
const SEPARATOR_BYTES: usize = 12;

/// Keys as redb's own `&[u8]`, in the file too, but for what branches part two pages by: a key just above the left one's last.
/// redb's own lies just below the right one's first, and [`TableView::look_at_first`](super::TableView::look_at_first) would read both for a key in between.
#[derive(Debug)]
pub(super) struct ByteKey;

impl redb::Value for ByteKey {
    type SelfType<'a> = &'a [u8];
    type AsBytes<'a> = &'a [u8];

    fn fixed_width() -> Option<usize> {
        None
    }

    fn from_bytes<'a>(bytes: &'a [u8]) -> &'a [u8]
    where
        Self: 'a,
    {
        bytes
    }

    fn as_bytes<'a, 'b: 'a>(key: &'a &'b [u8]) -> &'a [u8] {
        key
    }

    fn type_name() -> redb::TypeName {
        <&[u8]>::type_name()
    }
}

impl redb::Key for ByteKey {
    fn compare(one: &[u8], other: &[u8]) -> std::cmp::Ordering {
        one.cmp(other)
    }

    fn separator<'a>(left: &'a [u8], right: &'a [u8]) -> Cow<'a, [u8]> {
        if left.len() <= SEPARATOR_BYTES {
            return Cow::Borrowed(left);
        }
        let raised = left[..SEPARATOR_BYTES].iter().rposition(|byte| *byte < u8::MAX);
        let above = raised.map(|at| [&left[..at], &[left[at] + 1]].concat());
        match above.filter(|above| **above < *right) {
            Some(above) => Cow::Owned(above),
            None => <&[u8]>::separator(left, right),
        }
    }
}

pub(super) fn definition(name: &str) -> TableDefinition<'_, ByteKey, &'static [u8]> {
    TableDefinition::new(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_separator_lies_between_its_keys_and_close_to_the_left_one() {
        let separator =
            |left: &[u8], right: &[u8]| <ByteKey as redb::Key>::separator(left, right).into_owned();
        assert_eq!(separator(b"short", b"z"), b"short");
        assert_eq!(separator(b"00000001long key", b"00000009a"), b"00000001lonh");
        assert_eq!(separator(b"00000001lo\xff\xff key", b"00000009a"), b"00000001lp");
        assert_eq!(
            separator(b"00000001long key", b"00000001lonh"),
            b"00000001long key"
        );
        assert_eq!(
            separator(b"00000001long key", b"00000001long pair"),
            b"00000001long p"
        );
        assert_eq!(separator(&[0xff; 13], &[0xff; 14]), [0xff; 13]);
    }
}
