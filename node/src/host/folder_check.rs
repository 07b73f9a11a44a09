//! What a starting host does about small files that are missing, empty or damaged.
//!
//! No such file may be taken for a default that allows more than its contents did. A cache is rebuilt, `auth` is fetched
//! again while clients are refused, and a host without its `identity` or `orders` does not start. Releases up to 0.4
//! wrote some files only when needed, so the identity's [`Record`] says whether an absent one was ever there.
//! docs/reference/data-directory.md has the outcome for every file.

use placement::auth::{Auth, Mode};
use placement::{ReplicaId, ShardId};
use serde::{Deserialize, Serialize};

use super::cluster::FIRST_REPLICA;
use super::folder::{DataFolder, FolderError, Identity, Orders};
use crate::config::RaftTimings;
use crate::machine::PlacementMachine;

/// What to do with a data directory that a host must not use again.
pub(crate) const REMEDY: &str = "Start this host with an empty data directory and WAL, and with --join; it gets a new id. \
    If no other host has its data, keep this directory, and see docs/reference/data-directory.md";

/// What earlier runs have left in a data directory. An identity with a record implies that `orders` exists. Earlier
/// releases ignore it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    transport: Transport,
    /// The longest leader lease that this host's voters have promised.
    lease_ms_max: u64,
}

/// The rights that a host starts with.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "there is one, at the start")]
pub(crate) enum StoredAuth {
    Found(Auth),
    Lost(Transport),
}

/// What `auth` said of the cluster's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Transport {
    /// There has been no such file, as far as is known.
    Unknown,
    /// The security mode is `off`.
    Plaintext,
    /// Hosts use TLS, so this one must not believe a peer that does not.
    Tls,
}

impl Transport {
    pub(crate) fn of(auth: &Auth) -> Self {
        match auth.mode {
            Mode::Off => Self::Plaintext,
            _ => Self::Tls,
        }
    }
}

impl Identity {
    pub(crate) fn transport(&self) -> Transport {
        self.record.map_or(Transport::Unknown, |record| record.transport)
    }

    /// `None` if it has no record to change.
    pub(crate) fn with_transport(&self, transport: Transport) -> Option<Self> {
        let record = Some(Record {
            transport,
            ..self.record?
        });
        Some(Self {
            record,
            ..self.clone()
        })
    }
}

/// The settings of this start that the checks depend on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(crate) has_certificates: bool,
    pub(crate) lease_ms: u64,
}

impl DataFolder {
    /// The identity, or `None` if the directory has never had one.
    pub(crate) fn checked_identity(&self) -> Result<Option<Identity>, FolderError> {
        match self.identity().map_err(with_remedy)? {
            None if self.has_log()? || !self.replicas()?.is_empty() => {
                Err(with_remedy(self.missing("identity")))
            }
            identity => Ok(identity),
        }
    }

    /// Checks and completes the small files. Returns the identity with its new record, and the rights.
    pub(crate) fn check_files(
        &self,
        identity: Identity,
        start: Start,
    ) -> Result<(Identity, StoredAuth), FolderError> {
        let orders = self
            .orders_of(&identity, &self.replicas()?)
            .map_err(with_remedy)?;
        let lease_ms_max = self.repair_lease(identity.record)?.max(start.lease_ms);
        let auth = self.auth_at_start(&identity, start)?;
        let transport = match &auth {
            StoredAuth::Lost(transport) => *transport,
            // A guess is stored only once the placement group has confirmed it.
            StoredAuth::Found(_) if !self.has("auth")? => Transport::Unknown,
            StoredAuth::Found(auth) => Transport::of(auth),
        };
        let recorded = Identity {
            record: Some(Record {
                transport,
                lease_ms_max,
            }),
            ..identity.clone()
        };
        match self.store_record(&identity, &recorded, &orders) {
            Ok(()) => Ok((recorded, auth)),
            // A member must start on a full disk, to be able to free it.
            Err(error) if identity.cluster_id.is_some() => {
                tracing::warn!(%error, "cannot update the identity; the next start tries again");
                Ok((identity, auth))
            }
            Err(error) => Err(error),
        }
    }

    /// The orders. A missing file counts as corrupt if the host, which has these replicas, must have had one.
    pub(super) fn orders_of(
        &self,
        identity: &Identity,
        replicas: &[(ShardId, ReplicaId)],
    ) -> Result<Orders, FolderError> {
        // Every replica but a cluster's first exists by an order.
        let had_file = identity.record.is_some() || replicas.iter().any(|(_, id)| *id != FIRST_REPLICA);
        match self.read("orders")? {
            None if had_file && identity.cluster_id.is_some() => Err(self.missing("orders")),
            orders => Ok(orders.unwrap_or_default()),
        }
    }

    /// A member's rights; `None` if it may never have stored any. Otherwise a missing file counts as corrupt.
    pub(super) fn auth_of(&self, identity: &Identity) -> Result<Option<Auth>, FolderError> {
        match self.read("auth")? {
            None if identity.transport() != Transport::Unknown => Err(self.missing("auth")),
            auth => Ok(auth),
        }
    }

    fn auth_at_start(&self, identity: &Identity, start: Start) -> Result<StoredAuth, FolderError> {
        if identity.cluster_id.is_none() {
            let fresh = placeholder_auth(start.has_certificates);
            if !self
                .read("auth")
                .is_ok_and(|stored| stored.as_ref() == Some(&fresh))
            {
                self.write_auth(&fresh)?;
            }
            return Ok(StoredAuth::Found(fresh));
        }
        let lost = match self.auth_of(identity) {
            Ok(Some(auth)) => return Ok(StoredAuth::Found(auth)),
            Ok(None) => match self.checkpointed_transport() {
                Transport::Unknown if !start.has_certificates => {
                    return Ok(StoredAuth::Found(Auth::default()));
                }
                transport => transport,
            },
            Err(FolderError::Corrupt { .. }) => match identity.transport() {
                Transport::Unknown if start.has_certificates => Transport::Tls,
                Transport::Unknown => match self.checkpointed_transport() {
                    Transport::Plaintext => Transport::Plaintext,
                    // A guess of plaintext would open the calls between hosts to anyone.
                    _ => Transport::Tls,
                },
                transport => transport,
            },
            Err(error) => return Err(error),
        };
        match lost == Transport::Tls && !start.has_certificates {
            true => Err(FolderError::AuthLost(self.file("auth"))),
            false => Ok(StoredAuth::Lost(lost)),
        }
    }

    /// What the local placement replica shows of an `auth` file that is gone.
    fn checkpointed_transport(&self) -> Transport {
        let Some(machine) = self.placement_checkpoint() else {
            return Transport::Unknown;
        };
        let state = machine.state();
        match state.auth().revision {
            0 => Transport::Unknown,
            _ => Transport::of(state.auth()),
        }
    }

    /// The state in the file of this host's placement replica, if it has a readable one.
    pub(super) fn placement_checkpoint(&self) -> Option<PlacementMachine> {
        let replicas = self.replicas().ok()?.into_iter();
        let (shard, replica) = replicas.filter(|(shard, _)| shard.is_placement()).max()?;
        PlacementMachine::open(self.disk.clone(), &self.replica(shard, replica)).ok()
    }

    /// Replaces a lost `lease` with the longest one that it can have held. Returns the longest ever promised.
    fn repair_lease(&self, record: Option<Record>) -> Result<u64, FolderError> {
        let default_ms = RaftTimings::default().election_max_ms;
        let recorded_ms = record.map(|record| record.lease_ms_max.max(default_ms));
        let lease_ms = match self.promised_lease_ms() {
            Ok(None) if recorded_ms > Some(default_ms) => recorded_ms,
            Ok(stored_ms) => return Ok(stored_ms.max(recorded_ms).unwrap_or(default_ms)),
            Err(FolderError::Corrupt { .. }) => recorded_ms,
            Err(error) => return Err(error),
        };
        let lease_ms = lease_ms.unwrap_or(RaftTimings::ELECTION_MAX_MS_MAX);
        tracing::warn!(
            lease_ms,
            "the file `lease` is lost; assuming the longest lease that it can have held"
        );
        self.write_promised_lease_ms(lease_ms).map(|()| lease_ms)
    }

    /// The orders come first, since the record says that they exist.
    fn store_record(&self, before: &Identity, after: &Identity, orders: &Orders) -> Result<(), FolderError> {
        if !self.has("orders")? {
            self.write_orders(orders)?;
        }
        match before == after {
            true => Ok(()),
            false => self.write_identity(after),
        }
    }

    fn missing(&self, name: &str) -> FolderError {
        FolderError::Corrupt {
            path: self.file(name),
            reason: "the file is missing".to_owned(),
        }
    }
}

/// The rights of a host that does not know its cluster's. With certificates, it requires TLS.
pub(crate) fn placeholder_auth(has_certificates: bool) -> Auth {
    Auth {
        mode: if has_certificates {
            Mode::Require
        } else {
            Mode::Off
        },
        ..Auth::default()
    }
}

fn with_remedy(error: FolderError) -> FolderError {
    match error {
        FolderError::Corrupt { path, reason } => FolderError::PromisesLost { path, reason },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::disk::RealDisk;

    use super::*;

    const PLAIN: Start = Start {
        has_certificates: false,
        lease_ms: 0,
    };
    const SECURE: Start = Start {
        has_certificates: true,
        ..PLAIN
    };

    /// A member's directory as releases up to 0.4 leave it in a plaintext cluster.
    fn released() -> (tempfile::TempDir, DataFolder) {
        let temp = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(Arc::new(RealDisk), temp.path()).unwrap();
        let identity = Identity {
            format: 8,
            token: "t".into(),
            cluster_id: Some("c".into()),
            host_id: 1,
            bootstrap: None,
            record: None,
        };
        folder.write_identity(&identity).unwrap();
        (temp, folder)
    }

    fn start(folder: &DataFolder, start: Start) -> Result<StoredAuth, FolderError> {
        let identity = folder.checked_identity()?.unwrap();
        Ok(folder.check_files(identity, start)?.1)
    }

    fn remove(folder: &DataFolder, name: &str) {
        std::fs::remove_file(folder.file(name)).unwrap();
    }

    #[test]
    fn a_released_directory_without_auth_opens_and_stores_no_guess() {
        let (_temp, folder) = released();
        assert_eq!(start(&folder, PLAIN).unwrap(), StoredAuth::Found(Auth::default()));
        assert_eq!(
            start(&folder, SECURE).unwrap(),
            StoredAuth::Lost(Transport::Unknown)
        );
    }

    #[test]
    fn a_plaintext_cluster_notices_the_loss_of_auth() {
        let (_temp, folder) = released();
        folder.write_auth(&Auth::default()).unwrap();
        start(&folder, SECURE).unwrap();
        remove(&folder, "auth");
        for settings in [PLAIN, SECURE, PLAIN] {
            assert_eq!(
                start(&folder, settings).unwrap(),
                StoredAuth::Lost(Transport::Plaintext)
            );
        }
    }

    #[test]
    fn with_certificates_a_released_directory_without_auth_cannot_tell() {
        let (_temp, folder) = released();
        for _ in 0..2 {
            assert_eq!(
                start(&folder, SECURE).unwrap(),
                StoredAuth::Lost(Transport::Unknown)
            );
        }
        assert_eq!(start(&folder, PLAIN).unwrap(), StoredAuth::Found(Auth::default()));
    }

    #[test]
    fn a_damaged_auth_of_unknown_mode_needs_certificates() {
        let (_temp, folder) = released();
        std::fs::write(folder.file("auth"), "damaged").unwrap();
        assert!(matches!(start(&folder, PLAIN), Err(FolderError::AuthLost(_))));
    }

    #[test]
    fn removing_a_damaged_auth_or_the_certificates_opens_nothing() {
        let (_temp, folder) = released();
        std::fs::write(folder.file("auth"), "damaged").unwrap();
        assert!(matches!(start(&folder, SECURE), Ok(StoredAuth::Lost(_))));
        remove(&folder, "auth");
        assert_eq!(start(&folder, SECURE).unwrap(), StoredAuth::Lost(Transport::Tls));
        assert!(matches!(start(&folder, PLAIN), Err(FolderError::AuthLost(_))));
    }

    #[test]
    fn the_replicas_of_a_released_directory_show_that_it_had_orders() {
        let (_temp, folder) = released();
        std::fs::write(folder.replica(ShardId(0), FIRST_REPLICA), "").unwrap();
        let identity = folder.identity().unwrap().unwrap();
        folder.orders_of(&identity, &folder.replicas().unwrap()).unwrap();
        std::fs::write(folder.replica(ShardId(1), ReplicaId(2)), "").unwrap();
        assert!(matches!(
            start(&folder, PLAIN),
            Err(FolderError::PromisesLost { .. })
        ));
    }

    #[test]
    fn a_lost_lease_counts_as_the_longest_possible() {
        let (_temp, folder) = released();
        start(
            &folder,
            Start {
                lease_ms: 9_000,
                ..PLAIN
            },
        )
        .unwrap();
        start(&folder, PLAIN).unwrap();
        assert_eq!(folder.promised_lease_ms().unwrap(), Some(9_000));

        let (_temp, folder) = released();
        std::fs::write(folder.file("lease"), "").unwrap();
        start(&folder, PLAIN).unwrap();
        assert_eq!(
            folder.promised_lease_ms().unwrap(),
            Some(RaftTimings::ELECTION_MAX_MS_MAX)
        );
    }
}
