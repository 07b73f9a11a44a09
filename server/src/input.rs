//! Bounded reading of files and standard input, and bytes in JSON.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use bytes::Bytes;
use serde::Deserialize;

use crate::cli::{EncodingError, from_hex};

/// The file name that stands for standard input.
pub(crate) const STDIN: &str = "-";

/// Bytes in JSON, as [`octets`](crate::text::octets) writes them.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Written")]
pub(crate) struct Octets(pub(crate) Bytes);

#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected a string, or an object with the field \"hex\""
)]
enum Written {
    Text(String),
    Hex { hex: String },
}

impl TryFrom<Written> for Octets {
    type Error = EncodingError;

    fn try_from(written: Written) -> Result<Self, EncodingError> {
        match written {
            Written::Text(text) => Ok(Self(text.into())),
            Written::Hex { hex } => from_hex(&hex).map(Self),
        }
    }
}

impl From<Octets> for Bytes {
    fn from(octets: Octets) -> Self {
        octets.0
    }
}

/// A lease's id in JSON: a number, or the string that is printed beside it for readers that have only doubles.
#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(try_from = "serde_json::Value")]
pub(crate) struct LeaseId(pub(crate) u64);

impl TryFrom<serde_json::Value> for LeaseId {
    type Error = &'static str;

    fn try_from(json: serde_json::Value) -> Result<Self, Self::Error> {
        let id = json.as_u64().or_else(|| json.as_str()?.parse().ok());
        id.map(Self)
            .ok_or("expected a lease's id, as a number or a string")
    }
}

pub(crate) fn open(path: &Path) -> io::Result<Box<dyn BufRead + Send>> {
    Ok(match path == Path::new(STDIN) {
        true => Box::new(BufReader::new(io::stdin())),
        false => Box::new(BufReader::new(File::open(path)?)),
    })
}

/// The whole input, or `None` as soon as it exceeds `bytes_max`.
pub(crate) fn read_at_most(path: &Path, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() <= bytes_max).then_some(bytes))
}

pub(crate) fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::cli::Encoding;
    use crate::text::{escaped, octets};

    const ESCAPED: Encoding = Encoding {
        escaped: true,
        hex: false,
    };

    #[test]
    fn whatever_is_printed_can_be_read_back() {
        let alphabet = b"\\xn0a\"\n\r\t\0\x1b\xc2\x9b\xc3\xa9\xff";
        for seed in 0..2_000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let key: Vec<u8> = (0..seed % 9)
                .map(|_| alphabet[rng.random_range(0..alphabet.len())])
                .collect();
            assert_eq!(ESCAPED.decode(&escaped(&key)).unwrap(), key, "seed {seed}");
            assert_eq!(Octets::deserialize(octets(&key)).unwrap().0, key, "seed {seed}");
        }
    }

    #[test]
    fn malformed_arguments_are_rejected() {
        for text in [r"a\", r"a\q", r"a\x1", r"a\x+1", r"a\xé"] {
            assert_eq!(ESCAPED.decode(text), Err(EncodingError::Escape(2)), "{text}");
        }
        for text in ["f", "+1", "é", "0x00"] {
            assert_eq!(from_hex(text), Err(EncodingError::Hex), "{text}");
        }
    }
}
