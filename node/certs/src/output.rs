//! Writes files atomically, since running hosts read them.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use godwit_tls::{Error, Problem};
use tempfile::NamedTempFile;

const LINE_BYTES: usize = 48;

pub(crate) fn write_key(path: &Path, key: &rcgen::KeyPair) -> Result<(), Error> {
    let written = draft(path, &key.serialize_pem(), 0o600).and_then(|file| Ok(file.persist_noclobber(path)?));
    written.map(drop).map_err(|error| Problem::Io(error).at(path))
}

pub(crate) fn write_certificates<'a>(
    path: &Path,
    encodings: impl IntoIterator<Item = &'a [u8]>,
) -> Result<(), Error> {
    let mut text = String::new();
    for der in encodings {
        text += "-----BEGIN CERTIFICATE-----\n";
        text.extend(
            der.chunks(LINE_BYTES)
                .map(|line| BASE64_STANDARD.encode(line) + "\n"),
        );
        text += "-----END CERTIFICATE-----\n";
    }
    let written = draft(path, &text, 0o644).and_then(|file| Ok(file.persist(path)?));
    written.map(drop).map_err(|error| Problem::Io(error).at(path))
}

fn draft(path: &Path, text: &str, mode: u32) -> io::Result<NamedTempFile> {
    let directory = Path::new(".").join(path).with_file_name("");
    std::fs::create_dir_all(&directory)?;
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    Ok(file)
}
