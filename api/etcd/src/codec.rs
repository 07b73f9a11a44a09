//! A gRPC codec that leaves messages encoded, so that one code path serves every call.

use std::sync::LazyLock;

use bytes::{Buf, BufMut, Bytes};
use godwit_http::cost::Schema;
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::error::Error;

/// Allocated for each call, in each direction. Most messages are small.
const BUFFER_BYTES: usize = 512;
const FLUSH_BYTES: usize = 32 << 10;

/// The messages of etcd's API.
pub(crate) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::new(crate::pb::DESCRIPTORS));
/// Those of the admin service.
pub(crate) static ADMIN_SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::new(tonic::include_file_descriptor_set!("keyspaces")));

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Error> {
    Ok(M::decode(message)?)
}

pub(crate) struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, FLUSH_BYTES)
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, FLUSH_BYTES)
    }
}
