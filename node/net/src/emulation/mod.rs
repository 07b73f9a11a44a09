//! Emulated round trips between zones, for the demo, benchmarks and tests on one machine.

pub(super) mod connect;
pub(super) mod delayed;
pub(super) mod lane;
