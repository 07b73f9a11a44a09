//! The admin service, and the conversions between its messages and the placement state.

pub(super) mod backup;
mod collections;
mod confinement;
mod copies;
mod data_limits;
mod directory;
mod entities;
mod erase;
pub(super) mod explain;
pub(super) mod hosts;
mod jurisdictions;
pub(super) mod limits;
mod masking;
pub(super) mod models;
pub(super) mod overview;
mod recover;
pub(super) mod replica_states;
mod restores;
pub(super) mod rpc;
pub(super) mod rules;
pub(super) mod trust;
pub(super) mod windows;
