//! etcd's buckets and their records. Numbers outside protobuf messages are big-endian.

use godwit_etcdpb::{LoadedLease, Permission, UserAddOptions};

/// Every version of every key, by [`row_key`].
pub(super) const KEYS: &str = "key";
pub(super) const LEASES: &str = "lease";
pub(super) const USERS: &str = "authUsers";
pub(super) const ROLES: &str = "authRoles";

pub(super) const AUTH: &str = "auth";
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

pub(super) const META: &str = "meta";
pub(super) const APPLIED_INDEX: &[u8] = b"consistent_index";
pub(super) const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// Our addition, which etcd ignores.
pub(super) const SETTINGS: &[u8] = b"godwitKeyspace";

pub(super) const ROW_KEY_BYTES: usize = 17;
/// Follows the row key of a deletion.
pub(super) const TOMBSTONE: &[u8] = b"t";
pub(super) const CHECKSUM_BYTES: u64 = 32;

/// What a database holds beside its pairs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Contents {
    /// The current revision.
    pub revision: i64,
    /// The leases, with the TTLs that they were granted.
    pub leases: Vec<LoadedLease>,
    /// Users and roles.
    pub auth: Auth,
    /// The keyspace's settings, if a keyspace wrote the file and etcd has not restored it since.
    pub settings: Option<Vec<u8>>,
}

/// etcd's Auth.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Auth {
    /// Whether requests need a user.
    pub is_enabled: bool,
    /// The users.
    pub users: Vec<User>,
    /// The roles.
    pub roles: Vec<Role>,
}

/// A user of etcd.
#[derive(Clone, PartialEq, prost::Message)]
pub struct User {
    /// The name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The hash of the password, or nothing.
    #[prost(bytes = "vec", tag = "2")]
    pub password: Vec<u8>,
    /// Sorted.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    /// Whether only a certificate is accepted.
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserAddOptions>,
}

/// A role of etcd.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Role {
    /// The name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Sorted by key.
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}

/// `ordinal` orders the rows of one revision.
pub(super) fn row_key(revision: i64, ordinal: usize) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &(ordinal as u64).to_be_bytes()].concat()
}
