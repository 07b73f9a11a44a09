//! What the commands share to call a cluster: connecting, probing hosts, and waiting for rules.

pub(crate) mod confine;
pub(crate) mod connect;
pub(crate) mod job_env;
pub(crate) mod probe;
pub(crate) mod slips;
pub(crate) mod stale;
