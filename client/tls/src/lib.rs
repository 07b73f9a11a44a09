//! Certificate files, the identities in them, and the rustls settings that hosts and clients make of them.
//!
//! [`Files`] names the files, [`Credentials`] is one checked reading of them, and [`Reloading`] keeps the
//! latest good one. This crate opens no socket and knows no users or roles.

mod callers;
mod certificate;
mod credentials;
mod error;
mod files;
mod pem;
mod verify;

pub use certificate::{Certificate, HOST_URI, Identity, KEYSPACE_URI, parse_serial};
pub use credentials::{Credentials, Reloading};
pub use error::{Error, Problem, explain};
pub use files::{CertsDir, Files, KeyPairFiles};
pub use pem::{read_certificates, read_key};
pub use rustls;
pub use verify::server_name;
