//! Names of placement's enum variants, for the wire and for metric labels.

use serde::Serialize;

/// The serialized name of a unit variant. The stored formats fix it, whereas `Debug` follows a rename.
pub(crate) fn name_of(variant: impl Serialize) -> String {
    serde_json::to_value(variant)
        .and_then(serde_json::from_value)
        .unwrap_or_default()
}
