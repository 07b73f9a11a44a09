//! S3 as a store. Only this module names the library `object_store`.

mod answer;
mod bucket;
mod config;

pub(crate) use bucket::Bucket;
