//! Makes a keyspace from the chunks of an export.
//!
//! They go into a staging keyspace, which is read back and compared, and then takes the target's name in one
//! placement entry. Clients never see part of a copy, and a failure leaves the target as it was.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use placement::auth::{AuthError, Realm};
use placement::{Keyspace, KeyspaceChange, ShardId};
use prost::Message;
use storage::shard::keyspace::LEASE_TTL_MAX;
use tonic::Status;

use super::follower::{REVISION_BYTES_MAX, REVISION_KEYS_MAX};
use super::{Export, Summary, summarize};
use crate::admin::{Admin, Remote};
use crate::pb;

pub(super) const COMMAND_BYTES: usize = 1 << 20;

/// What becomes of a target that has keys. One without is always replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// The load fails.
    Refuse,
    /// It is dropped.
    Replace,
}

/// Why a keyspace was not loaded.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum LoadError {
    #[error("keyspace {name} is not empty (keys: {keys})")]
    NotEmpty { name: String, keys: u64 },
    #[error("keyspace {0} was written to during the copy; stop its clients and try again")]
    Overtaken(String),
    #[error("the copy differs from its source, and was discarded")]
    Differs,
    #[error(
        "revision {0} changed more than {REVISION_KEYS_MAX} keys or {REVISION_BYTES_MAX} bytes at once, which \
         cannot be followed; start the import again"
    )]
    LargeRevision(i64),
    #[error("the users and roles cannot be restored: {0}")]
    Realm(#[from] AuthError),
    #[error("{}", .0.message())]
    Cluster(#[from] Status),
}

/// A load in progress.
pub struct Loader {
    admin: Admin,
    pub(super) settings: Keyspace,
    existing: Existing,
    realm: Realm,
    staging: ShardId,
    revision: i64,
    leases: Vec<pb::LoadedLease>,
    digest: Digest,
}

impl Existing {
    /// The keyspace that a load under `name` would replace, and its revision.
    pub async fn check(self, admin: &Admin, name: &str) -> Result<Option<(ShardId, i64)>, LoadError> {
        let Some(target) = admin.find(name).await? else {
            return Ok(None);
        };
        match summarize(&admin.open(target.shard)).await? {
            Summary { keys: keys @ 1.., .. } if self == Self::Refuse => Err(LoadError::NotEmpty {
                name: name.to_owned(),
                keys,
            }),
            Summary { revision, .. } => Ok(Some((target.shard, revision))),
        }
    }
}

impl Loader {
    /// Begins a keyspace at `revision`, or beyond the one that it replaces if that is further.
    pub async fn begin(
        admin: &Admin,
        settings: Keyspace,
        revision: i64,
        existing: Existing,
    ) -> Result<Self, LoadError> {
        let revision = match existing.check(admin, &settings.name).await? {
            Some((_, written @ 2..)) => revision.max(written + 1),
            _ => revision,
        };
        let name = format!("{}{}", settings.name, Keyspace::STAGING_SUFFIX);
        if let Some(interrupted) = admin.find(&name).await? {
            admin.change(&KeyspaceChange::Drop(interrupted.shard)).await?;
        }
        let staging = admin
            .create(&Keyspace {
                name,
                ..settings.clone()
            })
            .await?
            .shard;
        Ok(Self {
            admin: admin.clone(),
            settings,
            existing,
            realm: Realm::default(),
            staging,
            revision,
            leases: Vec::new(),
            digest: Digest::default(),
        })
    }

    /// Sets the users, roles and Auth that [`Self::publish`] puts in force. A target with Auth on keeps its own.
    pub async fn protect(&mut self, realm: Realm) -> Result<(), LoadError> {
        realm.check()?;
        if self.realm.is_empty() && !realm.is_empty() {
            // Changes nothing, but fails before the copy if the cluster or the caller cannot do it.
            self.admin.restore_realm(self.staging_name(), &self.realm).await?;
        }
        self.realm = realm;
        Ok(())
    }

    fn staging_name(&self) -> String {
        format!("{}{}", self.settings.name, Keyspace::STAGING_SUFFIX)
    }

    /// Adds a chunk. Its leases cannot expire before [`Self::publish`].
    pub async fn push(&mut self, chunk: pb::Load) -> Result<(), LoadError> {
        if !chunk.leases.is_empty() {
            let pinned = chunk.leases.iter().map(|lease| pb::LoadedLease {
                id: lease.id,
                ttl: LEASE_TTL_MAX,
            });
            self.load(pinned.collect(), Vec::new()).await?;
            self.leases.extend(chunk.leases);
        }
        self.digest.add(&chunk.pairs);
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        for pair in chunk.pairs {
            if bytes >= COMMAND_BYTES {
                self.load(Vec::new(), std::mem::take(&mut pairs)).await?;
                bytes = 0;
            }
            bytes += pair.encoded_len();
            pairs.push(pair);
        }
        Ok(self.load(Vec::new(), pairs).await?)
    }

    async fn load(&self, leases: Vec<pb::LoadedLease>, pairs: Vec<pb::KeyValue>) -> Result<(), Status> {
        self.admin
            .open(self.staging)
            .load(pb::Load {
                revision: self.revision,
                leases,
                pairs,
            })
            .await
    }

    /// The copy's revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn copy(&self) -> Remote {
        self.admin.open(self.staging)
    }

    /// Takes over where a [`Follower`](super::Follower) has left the copy.
    pub(super) fn advance(&mut self, revision: i64, leases: Vec<pb::LoadedLease>) {
        (self.revision, self.leases) = (revision, leases);
    }

    /// How many leases were added.
    pub fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Reads the copy back and compares it with what was added. `progress` gets the keys of each page.
    pub async fn verify(&self, mut progress: impl FnMut(u64)) -> Result<Summary, LoadError> {
        // A source without keys or leases has sent nothing that sets the revision.
        self.load(Vec::new(), Vec::new()).await?;
        let mut copy = Export::begin(self.admin.open(self.staging)).await?;
        let (mut digest, mut leases) = (Digest::default(), BTreeSet::new());
        while let Some(chunk) = copy.next().await? {
            digest.add(&chunk.pairs);
            leases.extend(
                chunk
                    .leases
                    .iter()
                    .filter(|lease| lease.ttl > 0)
                    .map(|lease| lease.id),
            );
            progress(chunk.pairs.len() as u64);
        }
        let is_equal = digest == self.digest
            && leases == self.leases.iter().map(|lease| lease.id).collect()
            && copy.summary().revision == self.revision;
        is_equal.then(|| copy.summary()).ok_or(LoadError::Differs)
    }

    /// Starts the leases with their full TTLs, and gives the copy the target's name.
    pub async fn publish(&self) -> Result<(), LoadError> {
        self.load(self.leases.clone(), Vec::new()).await?;
        let replaced = self.existing.check(&self.admin, &self.settings.name).await?;
        if replaced.is_some_and(|(_, revision)| revision >= self.revision.max(2)) {
            return Err(LoadError::Overtaken(self.settings.name.clone()));
        }
        if !self.realm.is_empty() {
            // The copy keeps its own realm or inherits the target's. Either is enforced before the name switches.
            for name in [self.staging_name(), self.settings.name.clone()] {
                self.admin.restore_realm(name, &self.realm).await?;
            }
        }
        let replaces = replaced.map(|(shard, _)| shard);
        Ok(self
            .admin
            .change(&KeyspaceChange::Update {
                shard: self.staging,
                keyspace: self.settings.clone(),
                replaces,
            })
            .await?)
    }

    /// Drops the staging keyspace. Not after a failed [`Self::publish`], which may still take effect.
    pub async fn discard(self) -> Result<(), Status> {
        self.admin.change(&KeyspaceChange::Drop(self.staging)).await
    }
}

/// A checksum of pairs in any order. It detects accidents, not forgery.
#[derive(Debug, Default, PartialEq, Eq)]
struct Digest(u64);

impl Digest {
    fn add(&mut self, pairs: &[pb::KeyValue]) {
        for pair in pairs {
            let pb::KeyValue {
                key,
                create_revision,
                mod_revision,
                version,
                value,
                lease,
            } = pair;
            let mut hasher = DefaultHasher::new();
            (key, create_revision, mod_revision, version, lease).hash(&mut hasher);
            (value.len(), crc32c::crc32c(value)).hash(&mut hasher);
            self.0 = self.0.wrapping_add(hasher.finish());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_depends_on_everything_but_the_order() {
        let digest_after = |change: fn(&mut Vec<pb::KeyValue>)| {
            let mut pairs = Vec::from(["a", "b"].map(|text| pb::KeyValue {
                key: text.into(),
                value: text.into(),
                ..Default::default()
            }));
            change(&mut pairs);
            let mut digest = Digest::default();
            digest.add(&pairs);
            digest
        };
        let original = digest_after(|_| ());
        assert_eq!(original, digest_after(|pairs| pairs.reverse()));
        for changed in [
            digest_after(|pairs| pairs.truncate(1)),
            digest_after(|pairs| pairs[0].key = "c".into()),
            digest_after(|pairs| (pairs[0].value, pairs[1].value) = ("b".into(), "a".into())),
            digest_after(|pairs| pairs[0].create_revision = 1),
            digest_after(|pairs| pairs[0].mod_revision = 1),
            digest_after(|pairs| pairs[0].version = 1),
            digest_after(|pairs| pairs[0].lease = 1),
        ] {
            assert_ne!(original, changed);
        }
    }
}
