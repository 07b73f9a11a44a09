//! Repositories of restore points, in an S3 bucket or a directory.
//!
//! A [`Point`] is two objects below `points/`:
//!
//! ```text
//! 000000000042-TIME-FOLLOWED-KIND-ID.backup[.age]   the backup as one stream, encrypted or not
//! 000000000042.json                                 its record, with the manifest; never encrypted
//! ```
//!
//! The data is uploaded first. Creating the record, on condition that it does not exist, commits the point, so of two
//! writers only one gets a number. An incremental point follows the one with the previous number. The names alone
//! give the [`Catalog`], so listing and pruning need no key and no request for each point.
//!
//! A [base](Kind::Base) is a full backup that was read and uploaded while points went on. It has no record of its own:
//! the first point that is [rebased](Kind::Rebased) on it commits it.
//!
//! Objects with other names are never read or deleted. The crate knows no cluster and reads no wall clock.

mod age;
mod catalog;
mod checks;
mod directory;
mod error;
mod point;
mod record;
mod repository;
mod s3;
mod store;

pub use age::{Identities, check_recipients};
pub use catalog::{Catalog, TimeError};
pub use error::RepositoryError;
pub use point::{Kind, Point};
pub use record::{Record, Stored};
pub use repository::{Draft, Repository};
