//! The check that all hosts understand a request.
//!
//! An older host ignores a field that it does not know. So a client connects only to a cluster of at least
//! [`VERSION_MIN`], and sends a newer field only once the cluster version that introduced it is active: it never falls,
//! and no older host can be a member. Hosts report it with every shard map, so the check usually costs no request.

use std::sync::atomic::{AtomicU32, Ordering};

use tonic::metadata::MetadataMap;

use crate::{
    client::Client,
    cluster::Cluster,
    error::{ConnectError, End, Failure, ReadError},
    grpc::{ACTIVE_VERSION_HEADER, ANNOUNCED_VERSION_HEADER},
    retry::Backoff,
    seam::within,
    setback::Refusal,
};

/// The cluster version of release 0.6.
const VERSION_MIN: u32 = 9;

/// A part of the API that older releases lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Puts with a TTL or an expiry time.
    Ttl,
    /// Atomic add.
    Add,
    /// Scans in descending order.
    ReverseScan,
    /// Counts of a range.
    Count,
    /// Snapshot tokens.
    SnapshotToken,
    /// Watches with consistent points.
    ConsistentWatch,
    /// Comparisons of a range.
    RangeCompare,
    /// Collections of entities.
    Entities,
    /// Entities that move and are deleted at any size, also within conditional transactions.
    LargeEntities,
    /// Calls that do not count as the use of an entity.
    Passive,
    /// Request ids for the creation, move and pinning of entities, for unlocking, and for revoking leases.
    RetryOutcomes,
    /// Appends.
    Append,
    /// Transactions of plain gRPC and JSON by `Read` and `Commit`.
    Commit,
    /// The changes of a part of an entity, in plain gRPC and JSON.
    EntityChanges,
    /// Read modes in plain gRPC and JSON.
    ReadModes,
    /// Heartbeats and `from_start` in the streams of plain gRPC and JSON.
    Streams,
    /// Errors of plain gRPC and JSON that name a reason, and say whether to retry.
    ErrorDetails,
    /// Keys and values as text in JSON.
    JsonText,
    /// The caller's zone as a header of plain gRPC and JSON.
    Origin,
    /// Unconfirmed reads in plain gRPC and JSON.
    Unconfirmed,
    /// Logins in plain gRPC and JSON, and `/readyz` at their port.
    Login,
    /// Creating collections in plain gRPC and JSON.
    CollectionCreate,
    /// Watches of a collection that begin while a part of it is unavailable.
    PartialFeeds,
    /// Request ids that replace the last one of their lane.
    Lanes,
}

impl Feature {
    /// Every feature that this build knows, the oldest first.
    pub const ALL: &[Self] = &[
        Self::Ttl,
        Self::Add,
        Self::ReverseScan,
        Self::Count,
        Self::SnapshotToken,
        Self::ConsistentWatch,
        Self::RangeCompare,
        Self::Entities,
        Self::LargeEntities,
        Self::Passive,
        Self::RetryOutcomes,
        Self::Append,
        Self::Commit,
        Self::EntityChanges,
        Self::ReadModes,
        Self::Streams,
        Self::ErrorDetails,
        Self::JsonText,
        Self::Origin,
        Self::Unconfirmed,
        Self::Login,
        Self::CollectionCreate,
        Self::PartialFeeds,
        Self::Lanes,
    ];

    /// Its name in errors and in the `Features` call of plain gRPC.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ttl => "ttl",
            Self::Add => "add",
            Self::ReverseScan => "reverse_scan",
            Self::Count => "count",
            Self::SnapshotToken => "snapshot_token",
            Self::ConsistentWatch => "consistent_watch",
            Self::RangeCompare => "range_compare",
            Self::Entities => "entities",
            Self::LargeEntities => "large_entities",
            Self::Passive => "passive",
            Self::RetryOutcomes => "retry_outcomes",
            Self::Append => "append",
            Self::Commit => "commit",
            Self::EntityChanges => "entity_changes",
            Self::ReadModes => "read_modes",
            Self::Streams => "streams",
            Self::ErrorDetails => "error_details",
            Self::JsonText => "json_text",
            Self::Origin => "origin",
            Self::Unconfirmed => "unconfirmed",
            Self::Login => "login",
            Self::CollectionCreate => "collection_create",
            Self::PartialFeeds => "partial_feeds",
            Self::Lanes => "lanes",
        }
    }

    /// The cluster version that introduced it.
    #[must_use]
    pub fn cluster_version(self) -> u32 {
        match self {
            Self::RetryOutcomes
            | Self::Append
            | Self::Commit
            | Self::EntityChanges
            | Self::ReadModes
            | Self::Streams
            | Self::ErrorDetails
            | Self::JsonText
            | Self::Origin
            | Self::Unconfirmed
            | Self::Login
            | Self::CollectionCreate
            | Self::PartialFeeds
            | Self::Lanes => 9,
            Self::LargeEntities | Self::Passive => 8,
            _ => 7,
        }
    }
}

/// The highest cluster versions that any host has reported.
#[derive(Default)]
pub(crate) struct ReportedVersions {
    active: AtomicU32,
    announced: AtomicU32,
}

impl ReportedVersions {
    /// Refuses a cluster that is too old. A host that has just restarted knows only the announced version.
    pub(crate) fn check(&self) -> Result<(), ConnectError> {
        let is_recent = |version: &AtomicU32| version.load(Ordering::Relaxed) >= VERSION_MIN;
        if is_recent(&self.active) || is_recent(&self.announced) {
            return Ok(());
        }
        Err(ConnectError::Incompatible {
            message: format!(
                "this client needs cluster version {VERSION_MIN}: finish the upgrade to release 0.6 first"
            ),
        })
    }

    /// Reads the metadata of a shard map from this client's own cluster.
    pub(crate) fn record(&self, metadata: &MetadataMap) {
        for (name, highest) in [
            (ACTIVE_VERSION_HEADER, &self.active),
            (ANNOUNCED_VERSION_HEADER, &self.announced),
        ] {
            let version = metadata
                .get(name)
                .and_then(|text| text.to_str().ok()?.parse().ok());
            highest.fetch_max(version.unwrap_or(0), Ordering::Relaxed);
        }
    }
}

impl Cluster {
    /// Whether the feature is known to be active. Sends no request.
    fn has(&self, feature: Feature) -> bool {
        self.versions.active.load(Ordering::Relaxed).max(VERSION_MIN) >= feature.cluster_version()
    }

    /// Fails as incompatible unless all hosts understand the feature.
    async fn require(&self, feature: Feature, timeout: std::time::Duration) -> Result<(), Failure> {
        if self.has(feature) {
            return Ok(());
        }
        let asking = Box::pin(self.ask_for(feature));
        let (end, advice) = match within(&self.shared.config.clock, timeout, asking).await {
            Ok(true) => return Ok(()),
            Ok(false) => (End::Refused(Refusal::Incompatible), "finish the upgrade"),
            Err(_) => (End::Deadline, "no host has confirmed it"),
        };
        let (name, version) = (feature.name(), feature.cluster_version());
        Err(Failure {
            end,
            attempts: 1,
            cause: format!("`{name}` needs cluster version {version}: {advice}"),
        })
    }

    /// Waits while the version is only announced, which is also all that a host knows just after a restart.
    async fn ask_for(&self, feature: Feature) -> bool {
        let mut backoff = Backoff::new(&self.shared);
        loop {
            let is_answered = self.refresh(self.routes.table().fetched).await.is_ok();
            let is_announced = self.versions.announced.load(Ordering::Relaxed) >= feature.cluster_version();
            if self.has(feature) || (is_answered && !is_announced) {
                return self.has(feature);
            }
            self.shared.config.clock.sleep(backoff.next()).await;
        }
    }
}

impl Client {
    /// Whether all hosts understand a feature. They always do up to cluster version 9.
    pub async fn supports(&self, feature: Feature) -> Result<bool, ReadError> {
        match self.cluster.require(feature, self.deadline()).await {
            Ok(()) => Ok(true),
            Err(failure) if failure.end == End::Refused(Refusal::Incompatible) => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Like [`supports`](Self::supports), by the latest shard map. Sends no request.
    #[must_use]
    pub fn is_known_to_support(&self, feature: Feature) -> bool {
        self.cluster.has(feature)
    }
}
