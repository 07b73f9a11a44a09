//! `bench geo --users`: entities beside plain keys and etcd. The method is in `docs/benchmarks/entities.md`.

mod cost;
mod deployment;
mod population;
mod report;
mod synthetic;
mod trace;
mod traffic;

pub use report::UsersReport;
pub use synthetic::{Part, synthetic};
pub use trace::replay;
