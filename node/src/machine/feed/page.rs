//! Events that are encoded once, for the native feed and for those of keyspaces.
//!
//! A [`Page`] keeps each event's previous value apart from the rest. Joined, the two encodings are those of the whole
//! event, so an [`Excerpt`] for any watch is made by copying bytes, and its size is known before.

use godwit_budget::Account;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use storage::slice::Slice;

/// An excerpt's parts stay below this size, unless they are one event.
pub const PART_BYTES: usize = 2 << 20;
/// The most that an excerpt adds to an event: its field's key, its length and a part.
const EVENT_OVERHEAD_BYTES: usize = 6 + size_of::<(u64, usize)>();

/// A page's events from the first index up to the second.
pub(super) type Run = (usize, usize);

/// Divides long work on a runtime thread into slices, each of which waits for its tenant's turn. The first does not.
#[derive(Debug)]
pub struct Pace<'a> {
    account: &'a Account,
    slice: Slice,
}

/// What watches are matched and filtered by.
#[derive(Debug, Clone, Copy)]
pub struct Heading<'a> {
    /// The key that was changed.
    pub key: &'a [u8],
    /// The revision of the change.
    pub revision: u64,
    /// Whether the key was deleted.
    pub is_deletion: bool,
}

/// The events of whole revisions, in their order. It must stay below 4 GiB.
#[derive(Debug, Default)]
pub struct Page {
    keys: Vec<u8>,
    bare: Vec<u8>,
    previous: Vec<u8>,
    entries: Vec<Entry>,
    /// The events of the markers with which many bytes of an entity arrive or depart.
    large_edges: Vec<usize>,
}

/// An event, and where it ends in each of its page's buffers.
#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    revision: u64,
    key: u32,
    bare: u32,
    previous: u32,
    is_deletion: bool,
}

/// What a watch sees of its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct View {
    /// The number of the field that holds the events in its replies.
    pub field: u32,
    /// Whether it gets previous values.
    pub with_previous: bool,
    /// Whether it gets puts.
    pub with_puts: bool,
    /// Whether it gets deletions.
    pub with_deletions: bool,
}

/// Some of a page's events, as they stand in a reply.
#[derive(Debug, Default)]
pub struct Excerpt {
    bytes: Vec<u8>,
    parts: Vec<(u64, usize)>,
    count: usize,
}

impl<'a> Pace<'a> {
    /// For work that is charged to `account`.
    pub fn new(account: &'a Account) -> Self {
        Self {
            account,
            slice: Slice::default(),
        }
    }

    /// Counts an event or a watch, and the bytes that are handled for it. It pauses first if the slice is spent.
    pub async fn visit(&mut self, bytes: usize) {
        if self.slice.is_spent() {
            Box::pin(self.pause()).await;
        }
        self.slice.visit(bytes);
    }

    /// The slice is paid for afterwards, so that no turn is held while its work waits for anything else.
    async fn pause(&mut self) {
        self.account.pay(self.slice.cost()).await;
        // A free turn is granted at once. The tasks that the slice has woken, and the sockets, come first.
        tokio::task::yield_now().await;
        self.slice = Slice::default();
    }
}

impl Page {
    /// Adds an event: `bare` is without its previous value, and `previous` has only that. Returns the bytes added.
    pub fn push(&mut self, heading: Heading<'_>, bare: &impl Message, previous: &impl Message) -> usize {
        let before = self.memory_bytes();
        self.keys.extend_from_slice(heading.key);
        bare.encode(&mut self.bare).expect("a vector grows");
        previous.encode(&mut self.previous).expect("a vector grows");
        let end = |buffer: &[u8]| u32::try_from(buffer.len()).expect("a page's reader limits its size");
        self.entries.push(Entry {
            revision: heading.revision,
            key: end(&self.keys),
            bare: end(&self.bare),
            previous: end(&self.previous),
            is_deletion: heading.is_deletion,
        });
        self.memory_bytes() - before
    }

    /// The memory of its events.
    pub fn memory_bytes(&self) -> usize {
        self.keys.len() + self.bare.len() + self.previous.len() + self.entries.len() * size_of::<Entry>()
    }

    /// All events that `view` admits.
    pub async fn whole(&self, view: View, pace: &mut Pace<'_>) -> Excerpt {
        self.excerpt(&[(0, self.count())], view, pace).await
    }

    /// Drops the events of later revisions than this.
    pub(crate) fn truncate_after(&mut self, revision: u64) {
        self.truncate(self.first_after(revision));
    }

    /// Keeps the first `count` events.
    pub(crate) fn truncate(&mut self, count: usize) {
        let end = self.before(count);
        self.keys.truncate(end.key as usize);
        self.bare.truncate(end.bare as usize);
        self.previous.truncate(end.previous as usize);
        self.entries.truncate(count);
        self.large_edges.retain(|index| *index < count);
    }

    pub(crate) fn note_large_edge(&mut self, index: usize) {
        self.large_edges.push(index);
    }

    /// The marker and the revision of each.
    pub(super) fn large_edges(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.large_edges
            .iter()
            .map(|index| (self.key(*index), self.revision(*index)))
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn key(&self, index: usize) -> &[u8] {
        &self.keys[self.before(index).key as usize..self.entries[index].key as usize]
    }

    pub(super) fn revision(&self, index: usize) -> u64 {
        self.entries[index].revision
    }

    /// The index of the first event of a later revision than this.
    pub(super) fn first_after(&self, revision: u64) -> usize {
        self.entries.partition_point(|entry| entry.revision <= revision)
    }

    /// The most memory that an excerpt takes.
    pub(super) fn excerpt_bytes(&self, runs: &[Run], view: View) -> usize {
        let bytes_of = |&(start, end): &Run| {
            let (from, to) = (self.before(start), self.before(end));
            let previous = if view.with_previous {
                to.previous - from.previous
            } else {
                0
            };
            (to.bare - from.bare) as usize + previous as usize + (end - start) * EVENT_OVERHEAD_BYTES
        };
        runs.iter().map(bytes_of).sum()
    }

    pub(super) async fn excerpt(&self, runs: &[Run], view: View, pace: &mut Pace<'_>) -> Excerpt {
        let mut excerpt = Excerpt::default();
        excerpt.bytes.reserve_exact(self.excerpt_bytes(runs, view));
        for &(start, end) in runs {
            for index in start..end {
                pace.visit(self.copy(index, view, &mut excerpt)).await;
            }
        }
        excerpt
    }

    /// Returns the bytes that were copied.
    fn copy(&self, index: usize, view: View, excerpt: &mut Excerpt) -> usize {
        let (from, to) = (self.before(index), self.entries[index]);
        let passes = if to.is_deletion {
            view.with_deletions
        } else {
            view.with_puts
        };
        if !passes {
            return 0;
        }
        let bare = &self.bare[from.bare as usize..to.bare as usize];
        let previous: &[u8] = match view.with_previous {
            true => &self.previous[from.previous as usize..to.previous as usize],
            false => &[],
        };
        begin_field(view.field, bare.len() + previous.len(), &mut excerpt.bytes);
        excerpt.bytes.extend_from_slice(bare);
        excerpt.bytes.extend_from_slice(previous);
        excerpt.note_event(to.revision);
        bare.len() + previous.len()
    }

    /// The entry that ends where the event at `index` begins.
    fn before(&self, index: usize) -> Entry {
        index
            .checked_sub(1)
            .map(|last| self.entries[last])
            .unwrap_or_default()
    }
}

impl Excerpt {
    /// The events, as a repeated field.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Where it can be cut: each part's revision, and its end in [`Self::bytes`]. A large revision has several.
    pub fn parts(&self) -> &[(u64, usize)] {
        &self.parts
    }

    /// The memory that it holds.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.parts.len() * size_of::<(u64, usize)>()
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    fn note_event(&mut self, revision: u64) {
        let (start, end) = (
            self.parts.iter().nth_back(1).map_or(0, |part| part.1),
            self.bytes.len(),
        );
        match self.parts.last_mut() {
            Some(last) if last.0 == revision && end - start < PART_BYTES => last.1 = end,
            _ => self.parts.push((revision, end)),
        }
        self.count += 1;
    }
}

/// Writes what precedes a nested message of `length` bytes.
pub(super) fn begin_field(field: u32, length: usize, bytes: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, bytes);
    encode_varint(length as u64, bytes);
}
