//! No client takes a host beyond its memory limit, or keeps others from being served.

mod requests;
mod slow_clients;
mod support;
