//! The placement state machine, driven by commands.

mod log;
mod models;
mod state;
mod trust;
