//! Snapshot transfers: when one is needed, sending and receiving it, rate limits, and the log that follows.

mod arrival;
pub(crate) mod catch_up;
mod connection;
mod delivery;
pub(crate) mod failures;
pub(crate) mod former_range;
pub(crate) mod growth;
pub(crate) mod log_length;
pub(crate) mod pacing;
mod pieces;
pub(crate) mod put_off;
pub(crate) mod receive;
mod relay;
pub(crate) mod send;
mod stall;
pub(crate) mod strain;
mod takeover;
#[cfg(test)]
mod takeover_tests;
#[cfg(test)]
mod tests;
pub(crate) mod transfers;
mod window;
