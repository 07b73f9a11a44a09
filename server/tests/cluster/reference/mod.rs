//! Generates the pages on settings, commands and metrics in `docs/reference`, and checks that they are
//! current. `make reference` rewrites them.

mod cli;
mod config;
mod links;
mod metrics;
mod page;
