//! What a switch from etcd to keyspaces gains and costs: many tenants, one large store, and the cut-over.

mod cut_over;
mod figures;
mod large;
mod restore;
mod setup;
mod tenants;

pub use cut_over::{CutOverOptions, cut_over};
pub use figures::Figures;
pub use large::{LargeOptions, large};
pub use setup::Setup;
pub use tenants::{TenantsOptions, tenants};
