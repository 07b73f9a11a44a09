//! [`godwit_client`] under its released package name and path.

pub use godwit_client::*;
