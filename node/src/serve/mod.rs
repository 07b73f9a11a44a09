//! The top layer: builds a host's parts, and starts and stops their tasks.

mod bad_authority;
mod listen;
mod ownership;
mod process;
mod relay;
pub(crate) mod run;
#[cfg(test)]
pub(crate) mod testing;

pub use crate::host::PeerConnector;
pub use process::{Loaded, ServeError, SystemClock, env_over, listen, load, run};
