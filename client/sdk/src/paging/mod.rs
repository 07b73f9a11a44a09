//! Paged reads of a range, for scans and counts of the present, of snapshots and in transactions.
//!
//! [`page`] is one request, [`pager`] orders pages and reads ahead, and [`size`] fits them to the link.

mod page;
mod pager;
mod size;

pub(crate) use page::{At, Content, Order, Page};
pub(crate) use pager::Pager;
pub(crate) use size::{PageSize, after_timeout};
