//! The key-value machine and the durable state of one shard replica.
//!
//! The Raft log is the write-ahead log: applying an entry changes memory only, and a checkpoint
//! writes what changed since the last one, together with the applied position, in one durable
//! transaction. After a crash the replica stands at its newest checkpoint and the log is replayed
//! from there.
//!
//! - [`command`]: what an entry of a shard's log carries, as bytes.
//! - [`Entry`]: the same, decoded. `apply` chooses its [`Way`], whole or in slices.
//! - [`admission`]: the limits that a leader checks before it proposes.
//! - [`machine`]: `apply`, pure: mutations, revisions, range checks. Sessions make a retried
//!   mutation apply once.
//! - [`keyspace`]: etcd's requests, for a shard that is a store of its own.
//! - [`intents`]: locks and commit records of transactions over shards.
//! - [`ttl`]: keys that expire.
//! - [`store`]: [`ShardStore`], the machine over a file: open, apply, read.
//! - [`SlicedEntry`]: an entry that visits many keys, applied in short steps.
//! - [`checkpoint`]: writing the state down while entries are still applied.
//! - `rows`: how rows lie in the file, in blocks.
//! - `dead`, `sweep`: which forgotten versions leave the index and the file, and when.
//! - `folded`: the part of the key index that is in the file.
//! - [`from_memory`], `prefetch`: keeping disk reads off threads that must not block.
//! - [`changes`]: changes by revision, as watchers are told of them.
//! - [`export`], [`import`]: a checkpoint as a stream of checksummed frames, and back.
//! - [`scrub`]: everything that a replica holds in one number, to be compared with that of its peers.
//! - `merge`: a shard takes over the range of the next one.
//! - `split`: the upper part of the range becomes another shard's.
//! - [`rewrite`]: a file that is mostly empty gives its space back.
//! - `erasure`: what a shard holds from before an erasure.
//! - `idle`: a file that nobody uses gives up its cached pages.
//! - [`survivor`]: what is left of a shard that lost its majority, as a fresh replica's state.
//!
//! It does not know who proposes, what a host is, or what the caller's mark means.

pub mod admission;
mod append;
mod apply;
mod bounds;
mod cached;
pub mod checkpoint;
pub mod command;
mod confine;
mod copy;
mod copy_on_write;
mod entity;
mod entry;
mod erasure;
mod evicted;
mod extent;
mod file;
mod fingerprint;
mod folder;
mod idle;
mod inputs;
pub mod intents;
pub mod keyspace;
mod lease;
mod lease_limits;
mod limits;
pub mod machine;
mod mvcc;
mod prefetch;
mod put;
mod record;
mod request_ids;
mod reshard;
mod results;
pub mod rewrite;
mod rules;
pub mod scrub;
mod session;
mod session_order;
mod sliced;
mod snapshot;
mod staged;
pub mod store;
mod transaction;
pub mod ttl;
mod upkeep;
mod validate;

pub use append::Append;
pub use apply::{Answers, Way};
pub use cached::from_memory;
pub use checkpoint::{Capture, CaptureError, CheckpointError, CheckpointReport};
pub use command::{
    DecodeError, EndedLease, NewGroup, encode_batch, encode_ended_leases, encode_merge_step,
    encode_new_group, encode_scrub, encode_split, encode_step_batch, encoded_mutations,
};
pub use confine::LeaseUse;
pub use entity::EntityWrite;
pub use entry::{Body, Commands, Entry, Mutations};
pub use erasure::{Erase, Residue, TtlSearch};
pub use file::OpenShardError;
pub use lease::LeaseState;
pub use lease_limits::{LEASE_RANGE_BYTES_MAX, LEASE_RANGES_MAX, LEASES_FORMER_DEFAULT, LEASES_UNLIMITED};
pub use limits::{Limits, UnknownLimit};
pub use machine::{KeyValue, Outcome, OutcomeKind, Position, Refusal, ShardRange};
pub use mvcc::changes;
pub use mvcc::changes::{ChangePage, ChangeQuery, ChangeWalk, PageEnd, Walked};
pub use mvcc::folded::{FoldGain, UnfoldError};
pub use mvcc::read::{Found, History, ReadError, ShardStats};
pub use mvcc::row_cache::{RowCache, RowCacheStats};
pub use mvcc::scan::{Overflow, ScanContent, ScanOrder, ScanPage, ScanQuery};
pub use mvcc::sweep::{Removals, Sweep, SweepLimits};
pub use record::UnsealError;
pub use request_ids::{
    EXPORTED_ID_BYTES, EXPORTED_IDS_MAX, REQUEST_ID_LIFE_MS, REQUEST_IDS_MAX, is_numbered,
};
pub use reshard::intake::Intake;
pub use reshard::merge::{Absorb, AbsorbError, Freeze, MergeStep, Thaw};
pub use reshard::split::{Heir, SPLIT_BASE, Split, Successor};
pub use reshard::stage::StageError;
pub use rewrite::{FileSize, RewriteError, RewriteLimits, RewriteReport};
pub use rules::Rules;
pub use scrub::{Scrub, ScrubError, ScrubPoint, Scrubbed};
pub use sliced::SlicedEntry;
pub use snapshot::export::{Export, ExportError};
pub use snapshot::frame::FrameError;
pub use snapshot::import::{Import, ImportError, ImportedFile, InstallError};
pub use snapshot::survivor::SurvivorError;
pub use snapshot::{export, import, survivor};
pub use staged::{StagedKeys, is_hidden};
pub use store::{ApplyError, CreateShardError, ShardIdentity, ShardOptions, ShardStore};
pub use transaction::Acted;
pub use upkeep::{LeaseAge, LeaseTimer, Upkeep};
