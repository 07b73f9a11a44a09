//! The file formats: their columns, and the meaning of a row.

pub(crate) mod accesses;
pub(crate) mod addresses;
pub(crate) mod objects;
pub(crate) mod places;
pub(crate) mod round_trips;
pub(crate) mod split_keys;
