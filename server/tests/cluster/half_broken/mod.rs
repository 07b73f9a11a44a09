//! A host that is up, but cannot do its part, does no harm and is named.

pub(crate) mod clocks;
mod connections;
mod degraded;
mod waits;
