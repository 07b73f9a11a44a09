//! `bench geo --users`: entities beside plain keys and etcd. The method is in `docs/benchmarks/entities.md`.

mod cost;
mod deployment;
mod population;
mod sessions;
mod strangers;
mod synthetic;
mod trace;
mod traffic;
mod travel;

pub use sessions::replay_sessions;
pub use synthetic::{Part, synthetic};
pub use trace::replay;
