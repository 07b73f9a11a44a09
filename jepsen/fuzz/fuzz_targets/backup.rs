//! Verifies a chain of backups, and merges its runs as a restore does.

#![no_main]

use std::path::Path;

use client::KeyValue;
use godwit_backup::{Chain, Manifest, Merged, Run, Shard, verify};
use godwit_fuzz::{Target, fuzz, xor};
use prost::Message;
use serde_json::json;

#[derive(Message)]
struct Input {
    #[prost(message, repeated, tag = "1")]
    backups: Vec<Backup>,
}

#[derive(Message)]
struct Backup {
    /// Its sizes and counts are added to the correct ones.
    #[prost(bytes = "vec", tag = "1")]
    manifest: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    /// Before compression.
    #[prost(bytes = "vec", repeated, tag = "1")]
    frames: Vec<Vec<u8>>,
    /// Applied after compression and framing.
    #[prost(bytes = "vec", tag = "2")]
    mask: Vec<u8>,
}

/// As in the backup format.
#[derive(Message)]
struct Frame {
    #[prost(uint32, tag = "1")]
    run: u32,
    #[prost(message, repeated, tag = "2")]
    versions: Vec<KeyValue>,
    #[prost(message, optional, tag = "3")]
    end: Option<End>,
}

#[derive(Message)]
struct End {
    #[prost(uint64, tag = "1")]
    versions: u64,
    #[prost(uint64, tag = "2")]
    revision: u64,
}

fuzz!(Input);

impl Target for Input {
    const HEAP_BYTES_MAX: usize = 256 << 20;

    fn seeds() -> Vec<Self> {
        [1, 2]
            .map(|length| Input {
                backups: (0..length).map(valid_backup).collect(),
            })
            .into()
    }

    fn run(self) -> Option<()> {
        let dirs: Vec<_> = self
            .backups
            .iter()
            .map(|_| tempfile::tempdir().unwrap())
            .collect();
        let paths: Vec<_> = dirs.iter().map(|dir| dir.path().to_owned()).collect();
        self.backups
            .into_iter()
            .zip(&paths)
            .for_each(|(backup, path)| backup.write(path));
        let verified = verify(&paths).ok();
        let chain = Chain::open(&paths).ok()?;
        for shard in 0..chain.shards().len() {
            let pairs = Merged::open(&chain, shard).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            if verified.is_some() {
                assert!(pairs.unwrap().is_sorted_by(|a, b| a.key < b.key));
            }
        }
        verified.map(drop)
    }
}

impl Backup {
    fn write(mut self, dir: &Path) {
        if let Ok(mut manifest) = serde_json::from_slice::<Manifest>(&self.manifest) {
            for (number, (file, shard)) in self.files.iter().zip(&mut manifest.shards).enumerate() {
                std::fs::write(dir.join(number.to_string()), file.assemble(shard)).unwrap();
            }
            // Only the canonical text is accepted.
            self.manifest = serde_json::to_vec_pretty(&manifest).unwrap();
            self.manifest.push(b'\n');
        }
        std::fs::write(dir.join("manifest.json"), self.manifest).unwrap();
    }
}

impl File {
    /// Returns the file's bytes, and counts them into its manifest entry.
    fn assemble(&self, shard: &mut Shard) -> Vec<u8> {
        let add = |sum: &mut u64, more: usize| *sum = sum.wrapping_add(more as u64);
        let mut file = b"GODWITB1".to_vec();
        let mut current_run = None;
        for encoded in &self.frames {
            let frame = Frame::decode(&encoded[..]).unwrap_or_default();
            for version in &frame.versions {
                add(&mut shard.versions, 1);
                add(&mut shard.deletions, usize::from(version.version == 0));
                add(&mut shard.data_bytes, version.key.len() + version.value.len());
                if let Some(Run { offset, versions }) = shard.runs.get_mut(frame.run as usize) {
                    add(versions, 1);
                    if current_run.replace(frame.run) != Some(frame.run) {
                        add(offset, file.len());
                    }
                }
            }
            let compressed = zstd::bulk::compress(encoded, 1).unwrap();
            file.extend((compressed.len() as u32).to_le_bytes());
            file.extend([0; 4]);
            file.extend(compressed);
        }
        add(&mut shard.file_bytes, file.len());
        xor(&mut file, &self.mask);
        file
    }
}

/// A backup of the revision that follows `after`.
fn valid_backup(after: u64) -> Backup {
    let revision = after + 1;
    let shard = |id: u64, start: &str, end: &str| {
        json!({
            "shard_id": id, "start": start, "end": end, "after": after, "revision": revision,
            "file": id.to_string(), "file_bytes": 0, "crc32c": 0, "versions": 0, "deletions": 0,
            "data_bytes": 0, "runs": vec![json!({ "offset": 0, "versions": 0 }); 2],
        })
    };
    let manifest = json!({
        "format": 1, "id": "b", "cluster_id": "c", "program": "p", "begun_ms": 1, "checksum": 0,
        "base": (after > 0).then(|| json!({ "id": "b", "checksum": 0 })),
        "shards": [shard(0, "", "6d"), shard(1, "6d", "")],
    });
    Backup {
        manifest: manifest.to_string().into_bytes(),
        files: vec![valid_file(["a", "b"], revision), valid_file(["m", "n"], revision)],
    }
}

/// Two runs, of which the second deletes a key of the first.
fn valid_file([first, second]: [&'static str; 2], revision: u64) -> File {
    let frame = |run, key: &'static str, version| {
        let pair = KeyValue {
            key: key.into(),
            value: "v".repeat(40).into(),
            mod_revision: revision,
            version,
            ..KeyValue::default()
        };
        Frame {
            run,
            versions: vec![pair],
            end: None,
        }
    };
    let end = Frame {
        end: Some(End {
            versions: 3,
            revision,
        }),
        ..Frame::default()
    };
    let frames = [frame(0, first, 1), frame(0, second, 1), frame(1, first, 0), end];
    File {
        frames: frames.iter().map(Message::encode_to_vec).collect(),
        mask: vec![0; 64],
    }
}
