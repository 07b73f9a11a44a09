//! The web console of a real cluster.

mod browser;
mod entities;
mod guards;
mod page;
