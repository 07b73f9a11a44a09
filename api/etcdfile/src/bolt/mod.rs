//! bbolt's file format, version 2, little-endian. Sizes are in bytes.
//!
//! ```text
//! node     page id (8), kind (2), count (2), further pages (4); `count` elements; their keys and values
//! branch   element: offset of the key from the element (4), key length (4), child's page id (8)
//! leaf     element: flags (4), offset (4), key length (4), value length (4)
//! bucket   a value in the root tree: root page id (8), sequence (8), and its only leaf if that id is 0
//! meta     pages 0 and 1, after a node's header: magic (4), version (4), page size (4), flags (4),
//!          root bucket (16), freelist page (8), page count (8), transaction (8), FNV-1a of all that (8)
//! ```
//!
//! etcd nests no buckets, and rebuilds the freelist when it opens a file. Both are left out here.

mod format;
mod read;
mod write;

pub(crate) use read::{Extent, Reader};
pub(crate) use write::{Entry, Layout};
