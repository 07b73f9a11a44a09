//! The options of a continuous backup.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use godwit_backup::Manifest;
use godwit_bucket::Point;

use super::pipeline;
use crate::{BackupError, Env};

/// Gets each committed point, its manifest and its size in bytes.
pub type OnPoint<'a> = dyn FnMut(&Point, &Manifest, u64) + 'a;

/// Takes restore points at an interval, and prunes the old ones.
#[derive(Debug, Clone)]
pub struct FollowJob {
    /// `s3://BUCKET/PREFIX` or a directory.
    pub destination: PathBuf,
    /// The time between points.
    pub every: Duration,
    /// How far back a restore must be possible; `None` keeps the destination's own retention.
    pub keep: Option<Duration>,
    /// Confirms a `keep` that is shorter than the destination's own, by repeating it.
    pub shorten_to: Option<Duration>,
    /// The longest time between full backups; `None` is a day, or `keep` if that is shorter.
    pub full_every: Option<Duration>,
    /// The age public keys to encrypt to.
    pub encrypt_to: Vec<String>,
    /// The address at which to serve metrics.
    pub metrics_listen: Option<String>,
    /// How long to read a shard at one revision.
    pub piece: Duration,
}

impl FollowJob {
    /// Runs until a signal, or an error that waiting cannot mend. Points wait for their upload in `scratch`.
    pub fn run<'a>(
        &'a self,
        env: &'a Env,
        scratch: &'a Path,
        report: &'a mut OnPoint<'a>,
    ) -> LocalBoxFuture<'a, Result<(), BackupError>> {
        Box::pin(pipeline::run(env, self, scratch, report))
    }
}
