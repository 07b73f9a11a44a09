//! The web console of a real cluster.

mod browser;
mod guards;
mod page;
