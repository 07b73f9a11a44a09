//! `godwit serve`.

mod command;
pub mod flags;
mod front_ends;

pub use command::serve;
pub use front_ends::with_plain_service;
pub use godwit_node::keyspace::FrontEnd;
pub use godwit_node::serve::{PeerConnector, ServeError, SystemClock, env_over};
