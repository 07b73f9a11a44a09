//! Executes calls on this host's replica of a keyspace, whichever host received them.

mod accesses;
mod events;
mod execute;
mod maintenance;
mod queues;
mod responses;
mod snapshot;
mod surveys;

pub(crate) use accesses::describe;
pub(crate) use execute::execute;
pub(crate) use maintenance::{ETCD_VERSION, alarms, defragment, status};
pub(crate) use queues::Queues;
pub(crate) use responses::Payer;
pub(crate) use snapshot::{Blobs, SNAPSHOTS_MAX, snapshot};
pub(crate) use surveys::Survey;
