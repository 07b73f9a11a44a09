//! The parts that runs and schedules are made of, shared by processes and the simulator.
//!
//! Swarm testing gives each seed its own subset of the parts, since one feature can hide the bugs of another.
//! The flags `--transactions`, `--tenants` and the like select fixed subsets.
//!
//! To add a workload, add a [`Part`] and its arm in `Load::clients_of`. One that fits the single-key clients needs only a
//! [`WorkloadName`](crate::workload::WorkloadName).

mod applications;
mod confinement;
mod contents;
mod coverage;
mod credentials;
mod disaster;
mod drill_entities;
mod drill_feeds;
mod drills;
mod erasure;
mod follow;
mod harm;
mod health;
mod load;
mod marks;
mod model;
mod operator;
mod parts;
mod restore_point;
mod settings;

pub(crate) use applications::driver::{built_languages, missing_languages};
pub(crate) use applications::entities::{create_collection, split_key_in_slot};
pub use coverage::Coverage;
pub(crate) use coverage::mechanisms;
pub(crate) use credentials::FormerUsers;
pub(crate) use disaster::Disaster;
pub(crate) use drills::{Machines, Order};
pub(crate) use erasure::ERASURE_TIMEOUT;
pub(crate) use follow::FollowDrill;
pub(crate) use load::{
    KEYSPACE_PREFIX, KEYSPACE_WATCHERS, Load, has_collection_at, is_unrecorded, load_shortfalls,
};
pub use operator::Observations;
pub(crate) use operator::{Operator, set_admission};
pub use parts::{Part, Parts, PartsError};
