//! The flags that every subcommand takes, and the clusters that follow from them.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use tempfile::TempDir;

use crate::peer::{Godwit, Route};

/// What every measurement may be told.
#[derive(Debug, Args)]
pub struct MeasurementArgs {
    /// Writes the figures as JSON.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Where the clusters' data lies meanwhile; must be on a disk that syncs.
    #[arg(long, global = true, value_name = "DIR", default_value = "bench-data")]
    pub(crate) data: PathBuf,
    /// Sets something in the configuration of godwit's hosts. Repeatable.
    #[arg(long = "set", global = true, value_name = "FIELD=VALUE")]
    pub(crate) settings: Vec<String>,
}

impl MeasurementArgs {
    /// An empty directory for a cluster's data, which is deleted when it is dropped.
    pub(crate) fn scratch(&self) -> anyhow::Result<TempDir> {
        std::fs::create_dir_all(&self.data)
            .and_then(|()| tempfile::tempdir_in(&self.data))
            .with_context(|| self.data.display().to_string())
    }

    /// This build with the user's settings, reached through the SDK.
    pub(crate) fn godwit(&self, shards: u32) -> anyhow::Result<Godwit> {
        Ok(Godwit {
            settings: self.settings.clone(),
            ..Godwit::own(shards, Route::Stream)?
        })
    }
}
