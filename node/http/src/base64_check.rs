//! Refuses base64 that no encoder writes, which is usually text that was not encoded.
//!
//! The decoder of protobuf's JSON mapping overlooks partial padding and bits that are left over, and has no option
//! for either. So a second pass over a document that it has accepted checks the end of each field of bytes.
//! That pass also finds each `null`, which the decoder takes for an absent field.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use prost_reflect::{Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// What becomes of base64 whose last character has bits that belong to no byte, as in `balance`.
#[derive(Debug, Clone, Copy)]
pub enum TrailingBits {
    /// The request is malformed.
    Refused,
    /// They are dropped, as in etcd.
    Ignored,
}

/// `without_null` has the full names of the messages whose fields of bytes may be absent, but not `null`.
pub(crate) fn check(
    text: &[u8],
    of: MessageDescriptor,
    bits: TrailingBits,
    without_null: &[&str],
) -> serde_json::Result<()> {
    let (name, kind) = ("", &Kind::Message(of));
    Field {
        name,
        kind,
        bits,
        without_null,
        is_nullable: true,
    }
    .deserialize(&mut serde_json::Deserializer::from_slice(text))
}

#[derive(Clone, Copy)]
struct Field<'a> {
    name: &'a str,
    kind: &'a Kind,
    bits: TrailingBits,
    without_null: &'a [&'a str],
    is_nullable: bool,
}

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.kind {
            Kind::Bytes | Kind::Message(_) => deserializer.deserialize_any(self),
            _ => deserializer.deserialize_ignored_any(IgnoredAny).map(drop),
        }
    }
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message or base64")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        let refused = || {
            E::custom(format!(
                "`{}` is null: give it a value, or leave it out",
                self.name
            ))
        };
        self.is_nullable.then_some(()).ok_or_else(refused)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let last = text.as_bytes().chunks(4).next_back().unwrap_or_default();
        let is_valid = match self.bits {
            TrailingBits::Ignored => last.len() == 4 || !last.ends_with(b"="),
            TrailingBits::Refused => [&STANDARD, &STANDARD_NO_PAD, &URL_SAFE, &URL_SAFE_NO_PAD]
                .iter()
                .any(|engine| engine.decode(last).is_ok()),
        };
        let malformed = || {
            E::custom(format!(
                "invalid base64 in `{}`: bytes must be encoded",
                self.name
            ))
        };
        is_valid.then_some(()).ok_or_else(malformed)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = &fields.next_key::<String>()? {
            let message = self.kind.as_message();
            match message.and_then(|it| {
                it.get_field_by_json_name(name)
                    .or_else(|| it.get_field_by_name(name))
            }) {
                Some(field) => fields.next_value_seed(Field {
                    name,
                    kind: &field.kind(),
                    is_nullable: !self.without_null.contains(&field.parent_message().full_name()),
                    ..self
                })?,
                None => fields.next_value::<IgnoredAny>().map(drop)?,
            }
        }
        Ok(())
    }
}
