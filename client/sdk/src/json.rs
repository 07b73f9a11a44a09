//! Values as JSON, through serde. Needs the feature `serde`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Fetched, KeyValue};

/// Why a value was not converted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JsonError {
    /// JSON cannot express it, as with a map whose keys are not strings.
    #[error("the value cannot be written as JSON: {0}")]
    Encode(serde_json::Error),
    /// The stored value is not JSON of the requested type.
    #[error("the value of {} is not the expected JSON: {cause}", key.escape_ascii())]
    Decode {
        /// The value's key.
        key: Bytes,
        /// What does not fit.
        cause: serde_json::Error,
    },
}

/// Encodes a value for any put, swap or transaction.
pub fn to_json<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, JsonError> {
    serde_json::to_vec(value)
        .map(Bytes::from)
        .map_err(JsonError::Encode)
}

impl KeyValue {
    /// Decodes the value.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, JsonError> {
        serde_json::from_slice(&self.value).map_err(|cause| JsonError::Decode {
            key: self.key.clone(),
            cause,
        })
    }
}

impl Fetched {
    /// Decodes the value, if the key exists.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<Option<T>, JsonError> {
        self.pair.as_ref().map(KeyValue::json).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_back_and_an_error_names_its_key() {
        let pair = KeyValue {
            key: "user/1\n".into(),
            value: to_json(&("Ada", 36)).unwrap(),
            ..KeyValue::default()
        };
        assert_eq!(pair.json::<(&str, u8)>().unwrap(), ("Ada", 36));
        assert!(pair.json::<u8>().unwrap_err().to_string().contains(r"user/1\n"));
    }
}
