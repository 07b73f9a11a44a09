//! Opens a shard file of arbitrary records, and applies arbitrary log payloads to it.

#![no_main]

use std::path::Path;

use bytes::Bytes;
use godwit_fuzz::shard::{self, CHECKPOINT};
use godwit_fuzz::{Target, fuzz};
use prost::Message;
use storage::disk::{Disk, OpenMode};
use storage::engine::{Durability, Engine, EngineOptions};
use storage::sim_disk::SimDisk;

const TABLES: [&str; 3] = ["meta", "rows", "sessions"];

#[derive(Message)]
struct Input {
    /// Without any, the shard is new.
    #[prost(message, repeated, tag = "1")]
    records: Vec<Record>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    payloads: Vec<Bytes>,
}

#[derive(Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    table: u32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 64 << 20;

    fn seeds() -> Vec<Self> {
        let all = [
            shard::mutations(1),
            shard::commands(),
            shard::mutations(2),
            shard::mutations(3),
        ]
        .concat();
        let seeds = [
            (Vec::new(), shard::mutations(1)),
            (Vec::new(), all),
            (valid_records(), shard::mutations(2)),
            (valid_records(), shard::commands()),
        ];
        seeds
            .map(|(records, payloads)| Input { records, payloads })
            .into()
    }

    fn run(self) -> Option<()> {
        let disk = SimDisk::new(0);
        let store = if self.records.is_empty() {
            shard::create(&disk)
        } else {
            write_records(&disk, &self.records);
            shard::open(&disk)?
        };
        shard::apply(&store, &self.payloads)?;
        shard::read(&store);
        shard::apply(&store, &[CHECKPOINT])?;
        // A counter that an entry set to its limit may have passed it since.
        if self.records.is_empty() && i64::try_from(store.revision().max(store.generation())).is_ok() {
            let hash = store.state_hash();
            drop(store);
            assert_eq!(shard::open(&disk).map(|store| store.state_hash()), Some(hash));
        }
        Some(())
    }
}

fn engine(disk: &SimDisk) -> Engine {
    let file = disk
        .open(Path::new(shard::PATH), OpenMode::CreateIfMissing)
        .unwrap();
    let options = EngineOptions {
        cache_bytes: 1 << 20,
        quick_repair: false,
        verify_on_open: false,
        draft: None,
    };
    Engine::open(file, options).unwrap()
}

fn write_records(disk: &SimDisk, records: &[Record]) {
    let table = |record: &Record| TABLES[record.table as usize % TABLES.len()];
    let written = engine(disk).write(Durability::Synced, |tx| {
        records
            .iter()
            .try_for_each(|record| tx.put(table(record), &record.key, &record.value))
    });
    written.unwrap();
}

fn valid_records() -> Vec<Record> {
    let disk = SimDisk::new(0);
    shard::apply(
        &shard::create(&disk),
        &[shard::mutations(1), vec![CHECKPOINT]].concat(),
    )
    .unwrap();
    let engine = engine(&disk);
    let view = engine.read().unwrap();
    let mut records = Vec::new();
    for (table, name) in (0..).zip(TABLES) {
        let stored = view.range(name, ..).unwrap().map(Result::unwrap);
        records.extend(stored.map(|(key, value)| Record { table, key, value }));
    }
    records
}
