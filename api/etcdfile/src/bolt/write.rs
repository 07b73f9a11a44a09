//! Writes a file front to back, as a stream.
//!
//! The meta pages come first, yet name the root and the page count. So all trees are laid out beforehand from the
//! sizes of their entries, and a large bucket's values are read only when their leaf is due.

use std::collections::BTreeMap;

use super::format::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META, VERSION, fnv1a};

const PAGE_BYTES: usize = 4_096;
const META_PAGES: u64 = 2;
/// Nodes of several pages need less padding, and etcd's quota counts the padding.
const NODE_BYTES: usize = 32 << 10;
const NO_FREELIST: u64 = u64::MAX;
const BUCKET_FLAG: u32 = 1;

/// A key and its value.
pub(crate) type Entry = (Vec<u8>, Vec<u8>);
/// A node's first key and its page.
type Child = (Vec<u8>, u64);

/// The nodes of a file, in the order of their pages.
#[derive(Default)]
pub(crate) struct Layout {
    nodes: Vec<(Place, Content)>,
    roots: BTreeMap<&'static str, u64>,
}

#[derive(Clone, Copy)]
struct Place {
    page: u64,
    pages: usize,
}

enum Content {
    Branch(Vec<Child>),
    Leaf(Vec<Entry>),
    Buckets(Vec<Entry>),
    /// A leaf of this many entries, which [`Layout::write`] gets.
    Reserved(usize),
}

impl Layout {
    pub(crate) fn add(&mut self, bucket: &'static str, entries: impl IntoIterator<Item = Entry>) {
        let sorted = BTreeMap::from_iter(entries).into_iter();
        let leaves = self.level(sorted, Vec::len, Content::Leaf);
        let root = self.branches(leaves);
        self.roots.insert(bucket, root);
    }

    /// Adds a bucket by its keys, in order, and an upper bound of each value's size.
    pub(crate) fn reserve(&mut self, bucket: &'static str, sizes: impl Iterator<Item = (Vec<u8>, usize)>) {
        let leaves = self.level(sizes, |bytes| *bytes, |group| Content::Reserved(group.len()));
        let root = self.branches(leaves);
        self.roots.insert(bucket, root);
    }

    /// The file's size, and its pieces. `reserved` yields the entries that [`Self::reserve`] was promised.
    pub(crate) fn write<E>(
        mut self,
        mut reserved: impl Iterator<Item = Result<Entry, E>>,
    ) -> (u64, impl Iterator<Item = Result<Vec<u8>, E>>) {
        let buckets = std::mem::take(&mut self.roots)
            .into_iter()
            .map(|(name, root)| (Vec::from(name), [root.to_le_bytes(), [0; 8]].concat()));
        let leaves = self.level(buckets, Vec::len, Content::Buckets);
        let (root, pages) = (self.branches(leaves), self.pages());
        let metas = (0..META_PAGES).map(move |page| Ok(meta(page, root, pages)));
        let nodes = self.nodes.into_iter().map(move |(place, content)| {
            Ok(match content {
                Content::Branch(children) => place.branch(&children),
                Content::Leaf(entries) => place.leaf(0, &entries),
                Content::Buckets(entries) => place.leaf(BUCKET_FLAG, &entries),
                Content::Reserved(count) => {
                    place.leaf(0, &reserved.by_ref().take(count).collect::<Result<Vec<_>, E>>()?)
                }
            })
        });
        (pages * PAGE_BYTES as u64, metas.chain(nodes))
    }

    fn pages(&self) -> u64 {
        self.nodes
            .last()
            .map_or(META_PAGES, |(last, _)| last.page + last.pages as u64)
    }

    /// Builds the levels above `children`, and returns the root's page.
    fn branches(&mut self, mut children: Vec<Child>) -> u64 {
        while children.len() > 1 {
            children = self.level(children.into_iter(), |_| 0, Content::Branch);
        }
        children[0].1
    }

    /// Packs items into one node or more. None is left alone in a node: bbolt panics on a branch with one child.
    fn level<T>(
        &mut self,
        items: impl Iterator<Item = (Vec<u8>, T)>,
        value_bytes: impl Fn(&T) -> usize,
        content: impl Fn(Vec<(Vec<u8>, T)>) -> Content,
    ) -> Vec<Child> {
        let mut children = Vec::new();
        let mut close = |group: Vec<(Vec<u8>, T)>, bytes: usize| {
            let place = Place {
                page: self.pages(),
                pages: (HEADER_BYTES + bytes).div_ceil(PAGE_BYTES),
            };
            children.push((
                group.first().map(|(key, _)| key.clone()).unwrap_or_default(),
                place.page,
            ));
            self.nodes.push((place, content(group)));
        };
        let (mut items, mut group, mut bytes) = (items.peekable(), Vec::new(), 0);
        while let Some(item) = items.next() {
            let more = ELEMENT_BYTES + item.0.len() + value_bytes(&item.1);
            if HEADER_BYTES + bytes + more > NODE_BYTES && group.len() > 1 && items.peek().is_some() {
                close(std::mem::take(&mut group), std::mem::take(&mut bytes));
            }
            group.push(item);
            bytes += more;
        }
        close(group, bytes);
        children
    }
}

impl Place {
    fn branch(self, children: &[Child]) -> Vec<u8> {
        let (mut elements, mut keys) = (Vec::new(), Vec::new());
        for (key, page) in children {
            let offset = children.len() * ELEMENT_BYTES - elements.len() + keys.len();
            elements.extend([offset as u32, key.len() as u32].map(u32::to_le_bytes).concat());
            elements.extend(page.to_le_bytes());
            keys.extend_from_slice(key);
        }
        self.node(BRANCH, children.len(), [&elements, &keys])
    }

    fn leaf(self, flags: u32, entries: &[Entry]) -> Vec<u8> {
        let (mut elements, mut contents) = (Vec::new(), Vec::new());
        for (key, value) in entries {
            let offset = entries.len() * ELEMENT_BYTES - elements.len() + contents.len();
            let fields = [flags, offset as u32, key.len() as u32, value.len() as u32];
            elements.extend(fields.map(u32::to_le_bytes).concat());
            contents.extend_from_slice(key);
            contents.extend_from_slice(value);
        }
        self.node(LEAF, entries.len(), [&elements, &contents])
    }

    fn node(self, kind: u16, count: usize, [front, back]: [&[u8]; 2]) -> Vec<u8> {
        let mut node = [
            &self.page.to_le_bytes()[..],
            &kind.to_le_bytes(),
            &(count as u16).to_le_bytes(),
            &(self.pages as u32 - 1).to_le_bytes(),
            front,
            back,
        ]
        .concat();
        assert!(
            node.len() <= self.pages * PAGE_BYTES,
            "page {} outgrew its reservation",
            self.page
        );
        node.resize(self.pages * PAGE_BYTES, 0);
        node
    }
}

/// Transaction n belongs on page n mod 2.
fn meta(page: u64, root: u64, pages: u64) -> Vec<u8> {
    let mut fields = [MAGIC, VERSION, PAGE_BYTES as u32, 0]
        .map(u32::to_le_bytes)
        .concat();
    fields.extend([root, 0, NO_FREELIST, pages, page].map(u64::to_le_bytes).concat());
    Place { page, pages: 1 }.node(META, 0, [&fields, &fnv1a(&fields).to_le_bytes()])
}
