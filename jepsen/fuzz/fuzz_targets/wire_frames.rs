//! Reads a stream that arrives in pieces, with a cancellation after each, and compares the messages with
//! those of a reference parser.

#![no_main]

use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use client::proto::{ClientFrame, Hello, Reply, Request, ServerFrame, reply, request};
use futures_util::FutureExt;
use godwit_fuzz::{Target, fuzz, xor};
use prost::Message;
use tokio::io::{AsyncRead, ReadBuf};

/// Far above the heap limit, so reserving an announced length fails.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
const PADDING_BYTES_MAX: usize = 300_000;

#[derive(Message)]
struct Input {
    #[prost(message, repeated, tag = "1")]
    frames: Vec<Frame>,
    #[prost(uint32, tag = "2")]
    piece_bytes: u32,
    #[prost(bool, tag = "3")]
    is_from_server: bool,
}

#[derive(Message)]
struct Frame {
    #[prost(bytes = "vec", tag = "1")]
    message: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    length_mask: Vec<u8>,
    /// Adds an unknown field, so that a short input can make a long frame.
    #[prost(uint32, tag = "3")]
    padding_bytes: u32,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 16 << 20;

    fn seeds() -> Vec<Self> {
        let mut client = ClientFrame {
            hello: Some(Hello::default()),
            ..ClientFrame::default()
        };
        for op in [
            request::Op::Get(Default::default()),
            request::Op::Mutation("m".into()),
        ] {
            client.requests.push(Request {
                id: 1,
                op: Some(op),
                ..Request::default()
            });
        }
        let mut server = ServerFrame::default();
        let result = Some(reply::Result::Scan(Default::default()));
        server.replies.push(Reply {
            id: 1,
            result,
            ..Reply::default()
        });
        let seed = |(message, is_from_server): (Vec<u8>, bool)| {
            let frame = |padding_bytes| Frame {
                message: message.clone(),
                length_mask: vec![0; 4],
                padding_bytes,
            };
            Input {
                frames: [1, 40_000, 0].map(frame).into(),
                piece_bytes: 9_000,
                is_from_server,
            }
        };
        [(client.encode_to_vec(), false), (server.encode_to_vec(), true)]
            .map(seed)
            .into()
    }

    fn run(self) -> Option<()> {
        let mut stream = Vec::new();
        for mut frame in self.frames {
            let padding = (frame.padding_bytes as usize).min(PADDING_BYTES_MAX.saturating_sub(stream.len()));
            if padding > 0 {
                prost::encoding::bytes::encode(1_000, &vec![0; padding], &mut frame.message);
            }
            let mut length = (frame.message.len() as u32).to_be_bytes();
            xor(&mut length, &frame.length_mask);
            stream.extend(length);
            stream.extend(frame.message);
        }
        let piece_bytes = (self.piece_bytes as usize).max(1 + stream.len() / 64);
        match self.is_from_server {
            true => compare::<ServerFrame>(&stream, piece_bytes),
            false => compare::<ClientFrame>(&stream, piece_bytes),
        }
    }
}

fn compare<M: Message + Default + PartialEq + Debug>(mut rest: &[u8], piece_bytes: usize) -> Option<()> {
    let mut reader = wire::Reader::new(
        Pieces {
            rest,
            piece_bytes,
            is_ready: false,
        },
        MESSAGE_BYTES_MAX,
    );
    loop {
        let Some(read) = reader.next::<M>().now_or_never() else {
            continue;
        };
        if rest.is_empty() {
            assert_eq!(read.unwrap(), None);
            return Some(());
        }
        let read = read.ok().map(Option::unwrap);
        assert_eq!(read, reference(&mut rest));
        read?;
    }
}

fn reference<M: Message + Default>(stream: &mut &[u8]) -> Option<M> {
    let length = u32::from_be_bytes(stream.split_off(..4)?.try_into().unwrap());
    M::decode(stream.split_off(..length as usize)?).ok()
}

/// A source on which every second read is pending.
struct Pieces<'a> {
    rest: &'a [u8],
    piece_bytes: usize,
    is_ready: bool,
}

impl AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.is_ready = !self.is_ready;
        if !self.is_ready {
            return Poll::Pending;
        }
        let bytes = self.piece_bytes.min(self.rest.len()).min(out.remaining());
        out.put_slice(self.rest.split_off(..bytes).unwrap());
        Poll::Ready(Ok(()))
    }
}
