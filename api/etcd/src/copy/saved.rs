//! A store on disk, in any of the formats that can be imported.

use std::fs::File;
use std::path::Path;

use godwit_etcdfile::{Database, Origin};
use placement::Keyspace;
use placement::auth::Realm;
use prost::Message;

use super::Summary;
use super::snapshot::{ReadError, Reader};
use super::users::realm_of;
use crate::pb;

const CHUNK_BYTES: usize = 4 << 20;

/// A snapshot, a backup's file or etcd's data directory, checked as a whole.
pub struct Saved {
    /// What it holds.
    pub summary: Summary,
    /// The settings of the keyspace that wrote it; `None` if etcd did.
    pub settings: Option<Keyspace>,
    /// `None` if its format has no users.
    pub realm: Option<Realm>,
    /// What could be checked.
    pub origin: Origin,
    format: Format,
}

enum Format {
    Backup(Box<Reader>),
    Etcd(Box<Database<File>>),
}

impl Saved {
    /// Recognizes the format by the content. Pairs come in the order of their revisions, which loads fastest.
    pub fn open(path: &Path) -> Result<Self, ReadError> {
        match Reader::open(path) {
            Err(ReadError::Foreign) => Self::open_etcd(path),
            opened => opened.map(|reader| Self {
                summary: reader.summary,
                settings: Some(reader.settings.clone()),
                realm: None,
                origin: Origin::Snapshot,
                format: Format::Backup(Box::new(reader)),
            }),
        }
    }

    fn open_etcd(path: &Path) -> Result<Self, ReadError> {
        let (mut database, origin) = godwit_etcdfile::open(path)?;
        database.sort_by_revision();
        Self::of_database(database, origin)
    }

    pub(super) fn of_database(database: Database<File>, origin: Origin) -> Result<Self, ReadError> {
        let contents = &database.contents;
        let settings = contents
            .settings
            .as_deref()
            .map(serde_json::from_slice::<Keyspace>);
        Ok(Self {
            summary: Summary {
                revision: contents.revision,
                keys: database.keys(),
            },
            settings: settings.transpose().map_err(|_| ReadError::Damaged)?,
            realm: Some(realm_of(contents.auth.clone())),
            origin,
            format: Format::Etcd(Box::new(database)),
        })
    }

    /// The next chunk. Pairs come no earlier than their leases.
    pub fn next_chunk(&mut self) -> Result<Option<pb::Load>, ReadError> {
        let database = match &mut self.format {
            Format::Backup(reader) => return reader.next_chunk(),
            Format::Etcd(database) => database,
        };
        let (leases, mut pairs, mut bytes) = (std::mem::take(&mut database.contents.leases), Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some(pair) = database.next().transpose()?
        {
            bytes += pair.encoded_len();
            pairs.push(pair);
        }
        let revision = self.summary.revision;
        Ok((bytes > 0 || !leases.is_empty()).then_some(pb::Load {
            revision,
            leases,
            pairs,
        }))
    }
}
