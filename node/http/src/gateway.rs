//! The JSON gateway: transcodes between protobuf and its JSON mapping by descriptors. An API adds its routes
//! and the form of its errors.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt};
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde::de::IgnoredAny;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};

pub use crate::base64_check::TrailingBits;
use crate::{Response, base64_check};

const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// A body that arrives faster than this may take any time.
const BODY_BYTES_PER_S_MIN: usize = 8 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a request's body yields no message.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ReadError {
    #[error("no request body within {BODY_TIMEOUT:?}")]
    TimedOut,
    #[error("cannot read a body of up to {limit} bytes: length limit exceeded")]
    TooLarge { bytes: usize, limit: usize },
    #[error("cannot read the body: {}", .0.message())]
    Transport(Status),
    /// By the [meter](crate::meter).
    #[error("{}", .0.message())]
    Refused(Status),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

impl From<Status> for ReadError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unavailable | Code::InvalidArgument => Self::Refused(status),
            _ => Self::Transport(status),
        }
    }
}

/// The JSON documents of a request's body, as encoded messages.
pub struct Documents {
    body: Body,
    buffer: BytesMut,
    descriptor: MessageDescriptor,
    options: DeserializeOptions,
    trailing_bits: TrailingBits,
    bytes_max: usize,
    is_text: bool,
    without_null: &'static [&'static str],
}

impl Documents {
    /// Reads documents of up to `bytes_max` bytes each.
    pub fn new(
        body: Body,
        descriptor: MessageDescriptor,
        options: DeserializeOptions,
        trailing_bits: TrailingBits,
        bytes_max: usize,
    ) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            descriptor,
            options,
            trailing_bits,
            bytes_max,
            is_text: false,
            without_null: &[],
        }
    }

    /// Reads fields of bytes as [text](crate::text).
    #[must_use]
    pub fn with_text(self) -> Self {
        Self {
            is_text: true,
            ..self
        }
    }

    /// Refuses `null` for a field of bytes in the messages with these full names.
    #[must_use]
    pub fn without_null_in(self, without_null: &'static [&'static str]) -> Self {
        Self { without_null, ..self }
    }

    /// The whole body as one document. An empty body is an empty message.
    pub async fn only(mut self) -> Result<Bytes, ReadError> {
        let began = tokio::time::Instant::now();
        let left = |bytes| {
            let earned = Duration::from_secs((bytes / BODY_BYTES_PER_S_MIN) as u64);
            BODY_TIMEOUT.saturating_sub(began.elapsed().saturating_sub(earned))
        };
        while self.fill(left(self.buffer.len())).await? {}
        Ok(self.take(self.buffer.len())?.unwrap_or_default())
    }

    /// The next document, as soon as it is complete. A stream may pause between documents for any time.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        loop {
            let blanks = self.buffer.len() - self.buffer.trim_ascii_start().len();
            self.buffer.advance(blanks);
            // Saves parsing a long value again for each piece of it.
            if self.buffer.contains(&b'}') {
                let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<IgnoredAny>();
                match (values.next().transpose(), values.byte_offset()) {
                    (Err(error), _) if error.is_eof() => {}
                    (found, length) => return Ok(found.and_then(|_| self.take(length))?),
                }
            }
            let pause_max = self.buffer.first().map_or(Duration::MAX, |_| BODY_TIMEOUT);
            if !self.fill(pause_max).await? {
                return Ok(self.take(self.buffer.len())?);
            }
        }
    }

    /// Returns `false` at the end of the body.
    async fn fill(&mut self, within: Duration) -> Result<bool, ReadError> {
        let (bytes, limit) = (self.buffer.len(), self.bytes_max);
        if bytes > limit {
            return Err(ReadError::TooLarge { bytes, limit });
        }
        let frame = timeout(within, self.body.frame()).await;
        let frame = frame.map_err(|_| ReadError::TimedOut)?.transpose()?;
        if let Some(piece) = frame.as_ref().and_then(Frame::data_ref) {
            self.buffer.extend_from_slice(piece);
        }
        Ok(frame.is_some())
    }

    fn take(&mut self, length: usize) -> serde_json::Result<Option<Bytes>> {
        if length == 0 {
            return Ok(None);
        }
        let (mut text, descriptor) = (self.buffer.split_to(length).freeze(), self.descriptor.clone());
        if self.is_text {
            text = crate::text::encode(&text, &descriptor)?.into();
        }
        let mut parser = serde_json::Deserializer::from_slice(&text);
        let message = DynamicMessage::deserialize_with_options(descriptor, &mut parser, &self.options)?;
        parser.end()?;
        base64_check::check(
            &text,
            self.descriptor.clone(),
            self.trailing_bits,
            self.without_null,
        )?;
        Ok(Some(message.encode_to_vec().into()))
    }
}

/// An encoded message as JSON.
pub fn to_json(of: MessageDescriptor, message: Bytes, options: &SerializeOptions) -> Result<Vec<u8>, Status> {
    let message = DynamicMessage::decode(of, message).map_err(|error| Status::internal(error.to_string()))?;
    let mut serializer = serde_json::Serializer::new(Vec::new());
    let written = message.serialize_with_options(&mut serializer, options);
    written.map_err(|error| Status::internal(error.to_string()))?;
    Ok(serializer.into_inner())
}

/// Streams documents, each as one line and one chunk: clients split by either. An error is the last line.
pub fn lines<S>(content_type: &'static str, documents: S) -> Response
where
    S: Stream<Item = Result<Vec<u8>, serde_json::Value>> + Send + Unpin + 'static,
{
    let frames = stream::unfold(Some(documents), |mut rest| async move {
        let document = rest.as_mut()?.next().await?;
        let rest = rest.filter(|_| document.is_ok());
        let mut line = document.unwrap_or_else(|error| error.to_string().into_bytes());
        line.push(b'\n');
        Some((Ok::<_, !>(Frame::data(Bytes::from(line))), rest))
    });
    let mut response = crate::response(StatusCode::OK, content_type, "");
    // By default nginx passes a response on only when its buffer is full.
    response
        .headers_mut()
        .insert("x-accel-buffering", HeaderValue::from_static("no"));
    response.map(|_| Body::new(StreamBody::new(frames)))
}

/// Returns a future that discards what the handler has left of `body`. Await it before sending an error over
/// HTTP/2: an earlier response resets the stream, and some clients then report the reset and not the error.
pub fn drain_later(body: &mut Body) -> impl Future<Output = ()> + use<> {
    let shared = Arc::new(Mutex::new(BodyStream::new(std::mem::take(body).fuse())));
    let [handled, rest] = [shared.clone(), shared].map(|shared| {
        stream::poll_fn(move |context| {
            let mut frames = crate::lock(&shared);
            frames.poll_next_unpin(context)
        })
    });
    *body = Body::new(StreamBody::new(handled));
    async { drop(timeout(DRAIN_TIMEOUT, rest.all(|frame| std::future::ready(frame.is_ok()))).await) }
}

/// The mapping of `google.rpc.Code`.
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
