//! Paged reads of a range, for scans and counts of the present, of snapshots and in transactions.
//!
//! [`page`] is one request, [`pager`] orders pages and reads ahead, and [`size`] fits them to the link.
//! [`joiner`] makes those of several shards into one page of one instant. A [`run`] is for a caller that
//! merges several ranges, and decides itself how far to read each.

mod joiner;
mod page;
mod pager;
mod run;
mod size;

pub(crate) use joiner::Joiner;
pub(crate) use page::{At, Content, Order, Page};
pub(crate) use pager::{Pager, WIDTH_MAX};
pub(crate) use run::Run;
pub(crate) use size::{PageSize, after_timeout};
