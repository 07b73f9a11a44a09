//! Objects as files. Each is written under a temporary name, synced, and renamed.
//!
//! Only [`Directory::prepare`] creates the directory. If its volume goes away later, writes fail, and do not fill the
//! disk below the mount point.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use godwit_backup::{create_private_directory, create_private_file};
use tokio::io::{AsyncWriteExt, BufReader, BufWriter};
use tokio::net::unix::pipe;

use crate::RepositoryError;
use crate::point::upload_name;
use crate::store::{Creation, Object, POINTS};

const BUFFER_BYTES: usize = 1 << 20;

pub(crate) struct Directory(PathBuf);

impl Directory {
    pub(crate) fn new(root: &Path) -> Self {
        Self(root.join(POINTS))
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.is_dir()
    }

    pub(crate) fn prepare(&self) -> Result<(), RepositoryError> {
        let absent = self.0.ancestors().take_while(|path| !path.exists()).count();
        create_private_directory(&self.0).map_err(RepositoryError::in_file(&self.0))?;
        let mut parents = self.0.ancestors().skip(1).take(absent);
        parents.try_for_each(|parent| sync(&Path::new(".").join(parent)))
    }

    pub(crate) fn list(&self, after: &str) -> Result<Vec<Object>, RepositoryError> {
        let mut objects = Vec::new();
        for entry in fs::read_dir(&self.0).map_err(RepositoryError::in_file(&self.0))? {
            let entry = entry.map_err(RepositoryError::in_file(&self.0))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if *name > *after
                && let Some(metadata) = unless_absent(&entry.path(), |_| entry.metadata())?
            {
                let bytes = metadata.len();
                objects.push(Object { name, bytes });
            }
        }
        Ok(objects)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Option<Bytes>, RepositoryError> {
        let bytes = unless_absent(&self.0.join(name), fs::read)?;
        if bytes.is_none() {
            // A volume that is gone has not lost its files.
            self.0.metadata().map_err(RepositoryError::in_file(&self.0))?;
        }
        Ok(bytes.map(Bytes::from))
    }

    pub(crate) fn create(
        &self,
        name: &str,
        temporary: &str,
        bytes: &[u8],
    ) -> Result<Creation, RepositoryError> {
        let path = self.0.join(name);
        let write = || {
            let mut builder = tempfile::Builder::new();
            let mut file = builder
                .prefix(temporary)
                .rand_bytes(0)
                .make_in(&self.0, create_private_file)?;
            file.write_all(bytes)?;
            file.as_file().sync_all()?;
            file.persist_noclobber(&path).map_err(io::Error::from)
        };
        match write() {
            Ok(_) => sync(&self.0).map(|()| Creation::Created),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Creation::Exists),
            Err(error) => Err(RepositoryError::in_file(path)(error)),
        }
    }

    pub(crate) async fn upload(&self, name: &str, mut source: pipe::Receiver) -> Result<(), RepositoryError> {
        let (path, temporary) = (self.0.join(name), self.0.join(upload_name(name)));
        let write = async {
            let file = tokio::fs::File::from_std(create_private_file(&temporary)?);
            let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
            tokio::io::copy_buf(
                &mut BufReader::with_capacity(BUFFER_BYTES, &mut source),
                &mut file,
            )
            .await?;
            file.flush().await?;
            file.get_ref().sync_all().await?;
            fs::rename(&temporary, &path)
        };
        write.await.map_err(RepositoryError::in_file(&path))?;
        sync(&self.0)
    }

    pub(crate) async fn download(&self, name: &str, mut sink: pipe::Sender) -> Result<(), RepositoryError> {
        let path = self.0.join(name);
        let file = File::open(&path).map_err(RepositoryError::in_file(&path))?;
        let mut file = BufReader::with_capacity(BUFFER_BYTES, tokio::fs::File::from_std(file));
        match tokio::io::copy_buf(&mut file, &mut sink).await {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(error.into()),
            Err(error) => Err(RepositoryError::in_file(path)(error)),
        }
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<(), RepositoryError> {
        for name in names {
            unless_absent(&self.0.join(name), fs::remove_file)?;
        }
        sync(&self.0)
    }
}

fn unless_absent<T>(
    path: &Path,
    operation: impl FnOnce(PathBuf) -> io::Result<T>,
) -> Result<Option<T>, RepositoryError> {
    match operation(path.to_owned()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some).map_err(RepositoryError::in_file(path)),
    }
}

fn sync(directory: &Path) -> Result<(), RepositoryError> {
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(RepositoryError::in_file(directory))
}
