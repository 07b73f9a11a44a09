//! Forecasts and policies, on real and synthetic traces.

mod flights;
mod policies;
mod synthetic;
