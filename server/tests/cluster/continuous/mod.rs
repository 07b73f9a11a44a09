//! Continuous backups, buckets, encryption and partial restores, through the binary.

mod bucket;
mod chains;
mod outages;
mod parts;
mod points;
mod retention;
mod s3;
pub(crate) mod support;
