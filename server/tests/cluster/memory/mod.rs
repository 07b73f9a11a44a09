//! Neither a client nor a backlog takes a host beyond its memory limit, or keeps others from being served.

mod catch_up;
mod lists;
mod requests;
mod shares;
mod slow_clients;
mod support;
