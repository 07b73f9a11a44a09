//! `godwit demo`, which `godwit-demo` runs.

pub mod flags;
