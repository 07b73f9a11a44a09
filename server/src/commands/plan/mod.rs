//! `godwit plan`.

pub mod flags;
mod simulate;
mod simulate_entities;

pub use simulate::{SimulateError, plan};
