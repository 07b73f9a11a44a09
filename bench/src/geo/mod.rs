//! `bench geo`: one trace replayed on Godwit and on etcd, over the same emulated distances.
//!
//! Each store runs once to survive the loss of a zone, and once for that of a region. Regions, clients,
//! pacing and the check for lost writes are the demo's ([`godwit_demo::demo`]). `layout` chooses etcd's best
//! members and leader, `etcd` runs them, and `relay` puts the distances between them.

mod etcd;
mod layout;
mod relay;
mod report;
mod run;
pub mod users;

pub use report::{Goal, StoreName};
pub use run::{GeoOptions, geo, geo_without_model};
