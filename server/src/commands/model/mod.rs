//! `godwit model`: training and judging models from files, and the models of a cluster.

pub mod flags;
mod offline;
mod registry;

pub use offline::{ModelError, model};
pub use registry::models;
