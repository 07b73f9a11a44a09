//! Walks the buckets of a file, one node in memory at a time.
//!
//! A walk reads no more than the file has, and a node's entries may not overlap. That ends cycles, and keeps a
//! small file from expanding.

use std::io::{Read, Seek, SeekFrom};

use super::format::{BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, VERSION, fnv1a};
use crate::error::{Error, require};

const META_BYTES: usize = 64;
/// bbolt splits a leaf of five entries, and a keyspace takes no value above 16 MiB.
const NODE_BYTES_MAX: u64 = 128 << 20;

/// A part of the file.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    offset: u64,
    bytes: usize,
}

pub(crate) struct Reader<F> {
    file: F,
    file_bytes: u64,
    meta: Meta,
}

#[derive(Clone, Copy, Default)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

#[derive(Clone, Copy)]
enum Node {
    Page(u64),
    Inline(Extent),
}

impl<F: Read + Seek> Reader<F> {
    /// Both meta pages must be whole. Falling back on the older one would drop a transaction in silence.
    pub(crate) fn open(mut file: F) -> Result<Self, Error> {
        let mut reader = Self {
            file_bytes: file.seek(SeekFrom::End(0))?,
            file,
            meta: Meta::default(),
        };
        let magic = Extent {
            offset: HEADER_BYTES as u64,
            bytes: size_of::<u32>(),
        };
        if reader.file_bytes < META_BYTES as u64 || reader.read(magic)? != MAGIC.to_le_bytes() {
            return Err(Error::Foreign);
        }
        let first = reader.read_meta(0)?;
        let second = reader.read_meta(first.page_bytes)?;
        reader.meta = std::cmp::max_by_key(second, first, |meta| meta.transaction);
        require(
            reader.meta.pages <= reader.file_bytes / reader.meta.page_bytes,
            "pages are missing",
        )?;
        Ok(reader)
    }

    pub(crate) fn file(&mut self) -> &mut F {
        &mut self.file
    }

    pub(crate) fn read(&mut self, Extent { offset, bytes }: Extent) -> Result<Vec<u8>, Error> {
        require(offset + bytes as u64 <= self.file_bytes, "pages are missing")?;
        let mut content = vec![0; bytes];
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.read_exact(&mut content)?;
        Ok(content)
    }

    /// Visits a bucket's keys in order, each with its value and that value's place. Returns whether it exists.
    pub(crate) fn scan(
        &mut self,
        bucket: &str,
        visit: impl FnMut(&[u8], &[u8], Extent) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut root = None;
        self.walk(Node::Page(self.meta.root), |name, value, at| {
            if name == bucket.as_bytes() {
                root = Some(match number(slice(value, 0, BUCKET_BYTES)?, 0, 8)? {
                    0 => Node::Inline(Extent {
                        offset: at.offset + BUCKET_BYTES as u64,
                        bytes: at.bytes - BUCKET_BYTES,
                    }),
                    page => Node::Page(page),
                });
            }
            Ok(())
        })?;
        root.map_or(Ok(false), |root| self.walk(root, visit).map(|()| true))
    }

    fn walk(
        &mut self,
        root: Node,
        mut visit: impl FnMut(&[u8], &[u8], Extent) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut pending, mut read_bytes, mut last_key) = (vec![root], 0, Vec::new());
        while let Some(next) = pending.pop() {
            let extent = self.locate(next)?;
            read_bytes += extent.bytes as u64;
            require(read_bytes <= self.file_bytes, "pages form a cycle")?;
            let node = self.read(extent)?;
            let (kind, count) = (number(&node, 8, 2)? as u16, number(&node, 10, 2)? as usize);
            let elements = (0..count).map(|index| HEADER_BYTES + index * ELEMENT_BYTES);
            if kind == BRANCH {
                for element in elements.rev() {
                    pending.push(Node::Page(number(&node, element + 8, 8)?));
                }
                continue;
            }
            require(kind == LEAF, "a page is of the wrong kind")?;
            let mut at = HEADER_BYTES + count * ELEMENT_BYTES;
            for element in elements {
                let field = |offset: usize| number(&node, element + offset, 4).map(|field| field as usize);
                require(field(4)? == at - element, "a page's entries are not contiguous")?;
                let key = slice(&node, at, field(8)?)?;
                at += key.len();
                let value = slice(&node, at, field(12)?)?;
                require(key > last_key.as_slice(), "keys are out of order")?;
                key.clone_into(&mut last_key);
                visit(
                    key,
                    value,
                    Extent {
                        offset: extent.offset + at as u64,
                        bytes: value.len(),
                    },
                )?;
                at += value.len();
            }
        }
        Ok(())
    }

    fn locate(&mut self, node: Node) -> Result<Extent, Error> {
        let page = match node {
            Node::Inline(extent) => return Ok(extent),
            Node::Page(page) => page,
        };
        require(page < self.meta.pages, "a page lies outside the file")?;
        let offset = page * self.meta.page_bytes;
        let header = self.read(Extent {
            offset,
            bytes: HEADER_BYTES,
        })?;
        require(number(&header, 0, 8)? == page, "a page has the wrong id")?;
        let bytes = (1 + number(&header, 12, 4)?) * self.meta.page_bytes;
        require(bytes <= NODE_BYTES_MAX, "a page is larger than 128 MiB")?;
        Ok(Extent {
            offset,
            bytes: bytes as usize,
        })
    }

    fn read_meta(&mut self, offset: u64) -> Result<Meta, Error> {
        let bytes = self.read(Extent {
            offset: offset + HEADER_BYTES as u64,
            bytes: META_BYTES,
        })?;
        require(
            number(&bytes, 56, 8)? == fnv1a(&bytes[..56]),
            "a meta page fails its checksum",
        )?;
        require(
            number(&bytes, 4, 4)? == u64::from(VERSION),
            "bbolt's format is not version 2",
        )?;
        let page_bytes = number(&bytes, 8, 4)?;
        require((512..=1 << 24).contains(&page_bytes), "the page size is invalid")?;
        Ok(Meta {
            page_bytes,
            root: number(&bytes, 16, 8)?,
            pages: number(&bytes, 40, 8)?,
            transaction: number(&bytes, 48, 8)?,
        })
    }
}

fn slice(bytes: &[u8], at: usize, length: usize) -> Result<&[u8], Error> {
    bytes
        .get(at..at.saturating_add(length))
        .ok_or(Error::Damaged("an entry lies outside its page"))
}

fn number(bytes: &[u8], at: usize, length: usize) -> Result<u64, Error> {
    Ok(slice(bytes, at, length)?
        .iter()
        .rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}
