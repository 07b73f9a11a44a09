//! Alarms: the one list of what is wrong, which the admin API, the metrics and the log read.
//!
//! The list is derived from its causes whenever it is read, so nobody has to disarm an alarm. Each host reports its own
//! conditions (`local`), and the controller those of the cluster (`cluster`). A host that has lost the controller
//! reports the cluster as it sees it, marked as unconfirmed. `client::Alarms` merges the hosts' lists.

mod cluster;
mod list;
mod local;
mod shares;

pub(crate) use cluster::rule_alarms;
pub(crate) use list::Alarms;
pub(crate) use local::keyspace_usage;
