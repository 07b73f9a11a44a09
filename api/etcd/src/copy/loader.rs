//! Makes a keyspace from the chunks of an export.
//!
//! They go into a staging keyspace, which is compared with them by a checksum, and then takes the target's name in one
//! placement entry. Clients never see part of a copy, and a failure leaves the target as it was.

use std::collections::BTreeSet;

use placement::auth::{AuthError, Realm};
use placement::{Keyspace, KeyspaceChange, ShardId};
use prost::Message;
use storage::shard::keyspace::{Digest, LEASE_TTL_MAX};
use tonic::Status;

use super::follower::{REVISION_BYTES_MAX, REVISION_KEYS_MAX};
use super::{Export, Summary, summarize};
use crate::admin::{Admin, Remote};
use crate::{Endpoint, pb};

pub(super) const COMMAND_BYTES: usize = 1 << 20;

/// What becomes of a target that has keys. One without is always replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// The load fails.
    Refuse,
    /// It is dropped.
    Replace,
}

/// Where a keyspace that does not exist yet may lie. One that exists never leaves its regions by a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Within the cluster's rule for all keys.
    Inherited,
    /// Wherever its settings allow.
    Widened,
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
        reach: Reach,
    ) -> Result<Self, LoadError> {
        let target = existing.check(admin, &settings.name).await?;
        let revision = match target {
            Some((_, written @ 2..)) => revision.max(written + 1),
            _ => revision,
        };
        let name = format!("{}{}", settings.name, Keyspace::STAGING_SUFFIX);
        if let Some(interrupted) = admin.find(&name).await? {
            admin.change(&KeyspaceChange::Drop(interrupted.shard)).await?;
        }
        let create = KeyspaceChange::Create(Keyspace {
            name: name.clone(),
            ..settings.clone()
        });
        match (reach, target) {
            (Reach::Widened, None) => admin.widen(&create).await?,
            _ => admin.change(&create).await?,
        }
        let staging = admin.started(&name).await?.shard;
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

    /// Compares the copy with what was added. `progress` gets the number of keys of each step.
    pub async fn verify(&self, mut progress: impl FnMut(u64)) -> Result<Summary, LoadError> {
        // A source without keys or leases has sent nothing that sets the revision.
        self.load(Vec::new(), Vec::new()).await?;
        let copy = self.copy();
        let summary = summarize(&copy).await?;
        let digest = match copy.digest().await.inspect(|_| progress(summary.keys)) {
            Ok(digest) => digest,
            // Pages can be read even if the host fails to digest the whole copy in one call.
            Err(_) => self.read_back(progress).await?,
        };
        let leases = copy.call(pb::LeaseLeasesRequest {}).await?.leases;
        let leases = BTreeSet::from_iter(leases.iter().map(|lease| lease.id));
        let is_equal = digest == self.digest
            && leases == self.leases.iter().map(|lease| lease.id).collect()
            && summary.revision == self.revision;
        is_equal.then_some(summary).ok_or(LoadError::Differs)
    }

    async fn read_back(&self, mut progress: impl FnMut(u64)) -> Result<Digest, Status> {
        let (mut copy, mut digest) = (Export::begin(self.copy()).await?, Digest::default());
        while let Some(chunk) = copy.next().await? {
            digest.add(&chunk.pairs);
            progress(chunk.pairs.len() as u64);
        }
        Ok(digest)
    }

    /// Starts the leases with their full TTLs, and gives the copy the target's name. It keeps its current settings.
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
        let staged = self.admin.find(&self.staging_name()).await?;
        let keyspace = Keyspace {
            name: self.settings.name.clone(),
            ..staged.map_or_else(|| self.settings.clone(), |staged| staged.settings)
        };
        let replaces = replaced.map(|(shard, _)| shard);
        let switch = KeyspaceChange::Update {
            shard: self.staging,
            keyspace,
            replaces,
        };
        self.admin.change(&switch).await?;
        // The switch may have replaced the realm, which ends the tokens of a host that has yet to learn of it. With Auth
        // on, this changes nothing, and waits for all hosts. If it fails, they catch up by their next poll.
        if self.realm.is_enabled
            && let Err(status) = self
                .admin
                .restore_realm(self.settings.name.clone(), &self.realm)
                .await
        {
            tracing::warn!(
                error = status.message(),
                "the hosts have not confirmed the keyspace's users"
            );
        }
        Ok(())
    }

    /// Drops the staging keyspace. Not after a failed [`Self::publish`], which may still take effect.
    pub async fn discard(self) -> Result<(), Status> {
        self.admin.change(&KeyspaceChange::Drop(self.staging)).await
    }
}
