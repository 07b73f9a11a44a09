//! The file with the cluster's users, roles, rules, limits and models. This crate does not interpret it.

use std::io::{self, Write};
use std::path::Path;

use crate::chain::Backup;

pub(crate) const NAME: &str = "settings.json";

/// Adds settings to the unfinished backup in `directory`.
pub fn write_settings(directory: &Path, settings: &[u8]) -> io::Result<()> {
    let mut file = crate::create_private_file(&directory.join(NAME))?;
    file.write_all(settings)?;
    file.sync_all()
}

/// The checksum of what [`write_settings`] has written, if anything.
pub(crate) fn checksum(directory: &Path) -> io::Result<Option<u32>> {
    match std::fs::read(directory.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        settings => Ok(Some(crc32c::crc32c(&settings?))),
    }
}

impl Backup {
    /// Its settings, checked against the manifest. A backup from before cluster version 6 has none.
    pub fn settings(&self) -> io::Result<Option<Vec<u8>>> {
        let Some(expected) = self.manifest.settings_crc32c else {
            return Ok(None);
        };
        let settings = std::fs::read(self.folder.join(NAME))?;
        match crc32c::crc32c(&settings) == expected {
            true => Ok(Some(settings)),
            false => Err(io::Error::other("it does not match the manifest")),
        }
    }
}
