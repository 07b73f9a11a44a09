//! Imports a snapshot, installs it, and continues to work on it.

#![no_main]

use bytes::Bytes;
use godwit_fuzz::shard::{self, CHECKPOINT};
use godwit_fuzz::{Target, fuzz, xor};
use prost::Message;
use storage::sim_disk::SimDisk;

const HEADER_BYTES: usize = 24;

#[derive(Message)]
struct Input {
    #[prost(message, repeated, tag = "1")]
    frames: Vec<Frame>,
    /// A receiver that has state reads the imported file back.
    #[prost(bool, tag = "2")]
    has_state: bool,
}

#[derive(Message)]
struct Frame {
    /// Zeros stand for the correct sequence number and length.
    #[prost(bytes = "vec", tag = "1")]
    header: Vec<u8>,
    #[prost(bytes = "bytes", tag = "2")]
    payload: Bytes,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 64 << 20;

    fn seeds() -> Vec<Self> {
        let seeds = [(&[][..], true), (&shard::mutations(2), false)];
        seeds
            .map(|(later, has_state)| Input {
                frames: export(later),
                has_state,
            })
            .into()
    }

    fn run(self) -> Option<()> {
        let store = shard::create(&SimDisk::new(0));
        if self.has_state {
            shard::apply(&store, &shard::mutations(1)[..1]);
        }
        let mut import = store.begin_import().unwrap();
        for (sequence, Frame { mut header, payload }) in (0_u64..).zip(self.frames) {
            let length = payload.len() as u32;
            xor(
                &mut header,
                &[&[0; 8][..], &sequence.to_le_bytes(), &length.to_le_bytes()].concat(),
            );
            import.push([&header[..], &payload].concat().into()).ok()?;
        }
        store.install(import.finish().ok()?).unwrap();
        shard::read(&store);
        shard::apply(
            &store,
            &[shard::mutations(2), shard::commands(), vec![CHECKPOINT]].concat(),
        )?;
        store.export().ok()?.for_each(|frame| drop(frame.unwrap()));
        Some(())
    }
}

/// A snapshot of a shard to which the `later` payloads are applied during the transfer.
fn export(later: &[Bytes]) -> Vec<Frame> {
    let store = shard::create(&SimDisk::new(0));
    shard::apply(&store, &[shard::mutations(1), vec![CHECKPOINT]].concat()).unwrap();
    let mut export = store.export().unwrap();
    shard::apply(&store, &[later, &[CHECKPOINT]].concat()).unwrap();
    let mut frames = Vec::new();
    while let Some(mut payload) = export.next().transpose().unwrap() {
        let mut header = payload.split_to(HEADER_BYTES).to_vec();
        header[8..].fill(0);
        frames.push(Frame { header, payload });
        export.follow().unwrap();
    }
    frames
}
