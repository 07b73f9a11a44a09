//! Resharding: splits and merges of key ranges.

pub(super) mod division;
pub(super) mod estate;
pub(super) mod intake;
pub(super) mod merge;
mod slice;
pub(super) mod split;
pub(super) mod stage;
mod union;
