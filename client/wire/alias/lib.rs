//! [`godwit_wire`] under its released package name.

pub use godwit_wire::*;
