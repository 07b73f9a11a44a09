//! What each call and stream at the host's port needs. What has no row here is refused.

use placement::auth::ClusterRole::{self, Admin, Backup, Operator, Viewer};
use placement::auth::Mode;

/// What a caller must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Anybody.
    Nothing,
    /// A user of the cluster, or a host. The handler checks the keys.
    User,
    /// A user with this role or a stronger one, or a host that forwards such a user's call.
    Role(ClusterRole),
    /// A user with the role admin. A host's certificate does not do.
    AdminUser,
    /// A host.
    Host,
    /// A host, as soon as members would dial it with TLS.
    JoiningHost,
}

impl Need {
    /// The lowest mode that refuses other callers.
    pub(super) fn enforced_from(self) -> Mode {
        match self {
            Self::AdminUser | Self::JoiningHost => Mode::Prefer,
            Self::Host => Mode::Observe,
            Self::Nothing | Self::User | Self::Role(_) => Mode::Require,
        }
    }

    pub(super) fn is_audited(self) -> bool {
        matches!(
            self,
            Self::Role(Admin | Operator) | Self::AdminUser | Self::JoiningHost
        )
    }
}

/// In place of a list: every method of the service.
const ALL: &str = "*";
const JSON_PREFIX: &str = "/v1/";
pub(super) const RELAY: &str = "relay";
const EXECUTE_PATH: &str = "/godwit.keyspace.Keyspaces/Execute";
/// The operators' calls that concern only collections, and that applications make.
const COLLECTION_PATHS: [&str; 5] = [
    "/godwit.v1.PlacementAdmin/CreateCollection",
    "/godwit.v1.PlacementAdmin/CreateConfinedCollection",
    "/godwit.v1.PlacementAdmin/DeleteCollection",
    "/godwit.v1.PlacementAdmin/ExplainEntity",
    "/godwit.v1.PlacementAdmin/CheckCollection",
];

/// Service, need and methods.
#[rustfmt::skip]
const TABLE: &[(&str, Need, &[&str])] = &[
    ("godwit.peer.Peer", Need::Host, &[ALL]),
    ("godwit.control.Control", Need::Host, &[ALL]),
    ("godwit.control.AuthSync", Need::Host, &[ALL]),
    ("godwit.v1.Kv", Need::User, &["Call", "ShardMap", "ReserveShard"]),
    ("godwit.v1.Watch", Need::User, &["Watch"]),
    ("godwit.store.v1.Store", Need::User, &[
        "Get", "Put", "Add", "Append", "Features", "Delete", "Scan", "Txn", "Read", "Commit", "Watch",
        "LeaseGrant", "LeaseKeepAlive", "LeaseRevoke", "LeaseTimeToLive",
        "Lock", "LockKeepAlive", "Unlock", "Campaign", "Proclaim", "Resign", "Leader", "Observe",
        "EntityGet", "EntityPut", "EntityAdd", "EntityDelete", "EntityScan", "EntityTxn", "EntityWatch",
        "EntityCreate", "EntityDestroy", "EntityLocate", "EntityMove", "EntityPin", "EntityUnpin", "EntityList",
        "EntityAppend", "CollectionScan", "CollectionWatch", "EntityChanges", "EntityChangesMany",
    ]),
    // It calls `CreateCollection` with the caller's rights.
    ("godwit.store.v1.Store", Need::User, &["CollectionCreate"]),
    ("godwit.store.v1.Store", Need::Nothing, &["Login"]),
    ("godwit.v1.Admin", Need::AdminUser, &["Init"]),
    ("godwit.v1.Admin", Need::JoiningHost, &["Join"]),
    // It discards acknowledged writes.
    ("godwit.v1.Admin", Need::Role(Admin), &["RecoverShard"]),
    ("godwit.v1.PlacementAdmin", Need::Role(Admin), &["RecoverPlacement"]),
    ("godwit.v1.Admin", Need::Role(Operator), &[
        "Scrub", "MoveReplica", "MoveHome", "SplitShard", "MergeShard", "ChangeAdmission", "ChangeLimits",
        "ChangeWindows", "ChangeModel", "RestoreTrust", "Cancel", "SetBalancer",
    ]),
    ("godwit.v1.Admin", Need::Role(Viewer), &[
        "Status", "Hosts", "Shards", "ReplicaStates", "Usage", "Load", "Migrations", "History", "Departure",
        "Limits", "Windows", "Models", "Trust", "Explain", "DryRun",
    ]),
    ("godwit.v1.PlacementAdmin", Need::Role(Operator), &["ChangeRules", "ChangeSplitting", "ChangeReads", "ChangeReplicas"]),
    ("godwit.v1.PlacementAdmin", Need::Role(Operator), &["SetPrefixRule", "ChangeGoal", "ChangeDataLimits"]),
    // It is polled. The purges that it starts are routine, and happen once for each split.
    ("godwit.v1.PlacementAdmin", Need::Role(Viewer), &["Confinement"]),
    // They reveal whether keys exist.
    ("godwit.v1.PlacementAdmin", Need::Role(Operator), &[
        "CreateCollection", "CreateConfinedCollection", "DeleteCollection", "ExplainEntity", "CheckCollection",
    ]),
    ("godwit.v1.PlacementAdmin", Need::Role(Operator), &["Erase"]),
    ("godwit.v1.PlacementAdmin", Need::Role(Viewer), &["Rules", "Collections", "CountEntities"]),
    ("godwit.v1.Overview", Need::Role(Viewer), &["PlacementView", "AccessCounts"]),
    ("godwit.v1.Inspect", Need::Role(Viewer), &["HostHealth", "ShardLoads", "Diagnostics"]),
    ("godwit.v1.Inspect", Need::Role(Viewer), &["HostTransactions"]),
    // It names keys.
    ("godwit.v1.Inspect", Need::Role(Backup), &["HostLeases"]),
    ("godwit.v1.BackupAdmin", Need::Role(Backup), &["ExportSettings"]),
    ("godwit.v1.BackupAdmin", Need::AdminUser, &["RestoreSettings", "BeginRestore", "EndRestore", "RestoreCollection"]),
    // It names keys.
    ("godwit.v1.BackupAdmin", Need::Role(Backup), &["Restores"]),
    ("godwit.keyspace.Keyspaces", Need::AdminUser, &["RestoreRealm"]),
    ("godwit.v1.Security", Need::Nothing, &["Login"]),
    ("godwit.v1.Security", Need::User, &["WhoAmI", "ChangeOwnPassword"]),
    ("godwit.v1.Security", Need::AdminUser, &["Rights", "ChangeRights", "SetMode"]),
    ("godwit.keyspace.Keyspaces", Need::Host, &["Snapshot"]),
    ("godwit.keyspace.Keyspaces", Need::Role(Backup), &["Image", "Changes"]),
    // `Execute` checks the etcd request inside against the caller's roles.
    ("godwit.keyspace.Keyspaces", Need::Role(Viewer), &["List", "Execute"]),
    ("godwit.keyspace.Keyspaces", Need::Role(Admin), &["Change", "Load", "Digest", "Replay"]),
    ("grpc.health.v1.Health", Need::Nothing, &["Check", "Watch"]),
    ("grpc.reflection.v1.ServerReflection", Need::User, &["ServerReflectionInfo"]),
    ("grpc.reflection.v1alpha.ServerReflection", Need::User, &["ServerReflectionInfo"]),
];

/// What the call at an HTTP path needs.
pub fn of_path(path: &str) -> Option<Need> {
    if let Some(method) = path.strip_prefix(JSON_PREFIX) {
        return Some(match method.eq_ignore_ascii_case("Login") {
            true => Need::Nothing,
            false => Need::User,
        });
    }
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let row = TABLE
        .iter()
        .find(|(name, _, methods)| *name == service && (**methods == [ALL] || methods.contains(&method)));
    row.map(|(_, need, _)| *need)
}

/// Whether a call or stream could read, change, move or drop a keyspace if its caller's rights went
/// unchecked.
pub(super) fn reaches_keyspaces(action: &str, need: Need) -> bool {
    match need {
        Need::Nothing => false,
        // The native protocol does not, but a relayed connection arrives as one of the relaying host's.
        Need::User => action == RELAY,
        Need::Role(Admin | Operator | Backup) => !COLLECTION_PATHS.contains(&action),
        Need::Role(_) => action == EXECUTE_PATH,
        Need::AdminUser | Need::Host | Need::JoiningHost => true,
    }
}

/// The name and the need of the framed stream that begins with a byte.
pub(crate) fn of_stream(mark: u8) -> Option<(&'static str, Need)> {
    match mark {
        wire::PEER_STREAM => Some(("peer stream", Need::Host)),
        wire::KEYSPACE_STREAM => Some(("keyspace stream", Need::Host)),
        wire::CLIENT_STREAM => Some(("client stream", Need::User)),
        wire::RELAY => Some((RELAY, Need::User)),
        _ => None,
    }
}
