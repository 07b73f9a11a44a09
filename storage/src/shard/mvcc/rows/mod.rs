//! The rows of a shard's file, many of them in one value of the engine.
//!
//! What the engine costs, it costs for each value and each page: a row of 1 KiB by itself leaves a quarter of its page empty, one
//! of 4 KiB half. So neighbours lie together in a block that fills a page of 16 KiB, under the key of the last of them. Outside
//! this module there are only rows.
//!
//! - `block`: a block as bytes.
//! - `table`: [`RowTable`], the rows of one view of a file.
//! - `writer`: [`write_rows`], which packs rows into blocks and takes them out again.
//!
//! What must hold: blocks do not overlap, so a row is in the first one whose key is not below its own, or nowhere.

mod block;
mod table;
mod writer;

pub(crate) use block::PAGE_BYTES;
pub(crate) use table::{BorrowedRow, RowTable, StoredRow, StoredRows};
pub(crate) use writer::{RowWriter, write_rows};

/// The engine's table of blocks.
const ROWS: &str = "rows";
