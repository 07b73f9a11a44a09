//! The JSON file in which a long run keeps its totals, so that another process can continue it.

use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The checksum of an executable. A seed that passed on one build says nothing about another.
pub(crate) fn build_of(program: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(program).with_context(|| program.display().to_string())?;
    Ok(format!("{:016x}", ml::digest(&bytes)))
}

/// Returns empty totals if there is no file.
pub(crate) fn read<T: DeserializeOwned + Default>(file: &Path) -> anyhow::Result<T> {
    match std::fs::read_to_string(file) {
        Ok(text) => serde_json::from_str(&text).with_context(|| file.display().to_string()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(e) => Err(e).with_context(|| file.display().to_string()),
    }
}

/// Replaces the file atomically, since the run may be killed at any time.
pub(crate) fn write(file: &Path, totals: &impl Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(totals)?;
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(".tmp");
    let replace = || {
        let mut new = std::fs::File::create(&temporary)?;
        writeln!(new, "{text}")?;
        new.sync_all()?;
        std::fs::rename(&temporary, file)
    };
    replace().with_context(|| file.display().to_string())
}
