//! What a switch from etcd to keyspaces gains and costs: many tenants, and the cut-over.

mod cut_over;
mod setup;
mod tenants;

pub use cut_over::{CutOverOptions, cut_over};
pub use setup::Setup;
pub use tenants::{TenantsOptions, tenants};
