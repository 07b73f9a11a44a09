//! The web console of a real cluster.

mod browser;
mod entities;
mod goals;
mod guards;
mod page;
