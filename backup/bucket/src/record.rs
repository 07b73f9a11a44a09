//! The record that commits a point: checksummed JSON that anybody with access to the repository can read.
//!
//! Release 0.5 does not write the optional fields, and ignores them. So does release 0.6 with the retention.

use std::time::Duration;

use godwit_backup::{History, Manifest};
use serde::{Deserialize, Serialize};

use crate::Draft;

const FORMAT: u64 = 1;
/// Of a partial point, which release 0.5 must refuse.
const FORMAT_PARTIAL: u64 = 2;

/// What a repository shows of a point without a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    format: u64,
    /// The name of the object with the backup.
    pub(crate) data: String,
    /// The public keys that the backup is encrypted to.
    pub recipients: Vec<String>,
    /// A copy of the backup's manifest.
    pub manifest: Manifest,
    /// What that object must be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<Stored>,
    /// The point that it builds on, as its writer found it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<Link>,
    /// What the base of a rebased point must be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) base: Option<Stored>,
    /// The marks that the earlier records of its chain lack.
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub history: History,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keep_ms: Option<u64>,
    /// CRC-32C of this document with 0 here. It is the last field.
    checksum: u32,
}

/// An object as it was uploaded, which can be checked without a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// Its length.
    pub bytes: u64,
    pub(crate) crc32c: u32,
}

/// A point's id, and the length of its object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub(crate) id: String,
    pub(crate) bytes: u64,
}

impl Stored {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
    }
}

/// Why bytes are no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has format {0}, and this program reads formats up to {FORMAT_PARTIAL}")]
    Format(u64),
    #[error("its checksum does not match")]
    Checksum,
}

impl Record {
    pub(crate) fn new(draft: &Draft<'_>, stored: Stored, previous: Option<Link>) -> Self {
        let unsigned = Self {
            format: if draft.point.is_partial {
                FORMAT_PARTIAL
            } else {
                FORMAT
            },
            data: draft.point.data_name(),
            recipients: draft.recipients.to_vec(),
            manifest: draft.backup.manifest.clone(),
            stored: Some(stored),
            previous,
            base: draft.base,
            history: draft.history.clone(),
            keep_ms: draft
                .keep
                .map(|keep| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX)),
            checksum: 0,
        };
        unsigned.with_checksum()
    }

    /// The retention that its writer pruned by. That of the newest point is the repository's own.
    #[must_use]
    pub fn keep(&self) -> Option<Duration> {
        self.keep_ms.map(Duration::from_millis)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain fields make a document")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let document: serde_json::Value = serde_json::from_slice(bytes)?;
        if let Some(format) = document["format"]
            .as_u64()
            .filter(|format| !(FORMAT..=FORMAT_PARTIAL).contains(format))
        {
            return Err(DecodeError::Format(format));
        }
        let record = Self::deserialize(document)?;
        // The bytes are checked as they are, so that a later release may add fields.
        let head = bytes.strip_suffix(format!("{}}}", record.checksum).as_bytes());
        let checksum = head.map(|head| crc32c::crc32c_append(crc32c::crc32c(head), b"0}"));
        (checksum == Some(record.checksum))
            .then_some(record)
            .ok_or(DecodeError::Checksum)
    }

    fn with_checksum(mut self) -> Self {
        self.checksum = 0;
        self.checksum = crc32c::crc32c(&self.encode());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Point};

    #[test]
    fn no_flipped_bit_passes() {
        let manifest = serde_json::json!({
            "format": 1, "id": "a", "cluster_id": "c", "program": "0.5.0", "begun_ms": 1, "shards": [], "checksum": 7
        });
        let point = Point {
            number: 1,
            time_ms: 2,
            followed_ms: 3,
            kind: Kind::Full,
            id: "a".to_owned(),
            is_encrypted: true,
            is_partial: false,
        };
        let draft = Draft {
            point: &point,
            backup: &godwit_backup::Backup::without_files(serde_json::from_value(manifest).unwrap()),
            recipients: &["age1".to_owned()],
            history: &History::from([("1".to_owned(), godwit_backup::Mark::new(2, 0))]),
            base: None,
            keep: Some(Duration::from_secs(5)),
        };
        let record = Record::new(&draft, Stored::default(), None);
        let whole = record.encode();
        assert_eq!(Record::decode(&whole).unwrap(), record);
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(&flipped).is_err(), "bit {bit}");
        }
        assert!(matches!(
            Record::decode(br#"{"format":3}"#),
            Err(DecodeError::Format(3))
        ));
    }
}
