//! The operator's side.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{AdminClient, AdminError, Connector, StaleAnswers, TcpConnector};
use placement::auth::Realm;
use placement::{Keyspace, KeyspaceChange, ShardId};
use storage::shard::keyspace::Digest;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::rotation::Rotation;
use crate::endpoint::channel;
use crate::error::Error;
use crate::proto::keyspaces_client::KeyspacesClient;
use crate::proto::{
    ChangeRequest, ChangesRequest, DigestRequest, Empty, Events, ExecuteRequest, ImageRequest, Listed,
    LoadRequest, ReplayRequest, RestoreRealmRequest,
};
use crate::{Endpoint, Method, pb};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Each waits up to seven seconds for a leader. A busy controller can take longer to start a group.
const START_ATTEMPTS: u32 = 5;
/// How long a listing waits for its host to regain a quorum of the placement group.
const STALE_TIMEOUT: Duration = Duration::from_secs(10);
const STALE_PAUSE: Duration = Duration::from_millis(100);

/// A connection to one host. Its calls see each other's changes. If it breaks, the next call goes to the next host.
#[derive(Clone)]
pub struct Admin {
    calls: KeyspacesClient<Channel>,
    stale_answers: StaleAnswers,
}

/// A keyspace and where it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyspaceInfo {
    /// Its shard, as `godwit admin` names it.
    pub shard: ShardId,
    /// Its settings.
    pub settings: Keyspace,
    /// The host that leads it.
    pub home: u64,
    /// The hosts that vote.
    pub voters: Vec<u64>,
    /// Why an unfinished restore has closed it. This service still reaches it, since the restore must.
    pub closure: Option<String>,
}

/// A keyspace, reached through an [`Admin`].
#[derive(Clone)]
pub struct Remote {
    admin: Admin,
    shard: ShardId,
}

impl Admin {
    /// Connects to the first host that answers.
    pub async fn connect(addresses: &[String]) -> Result<Self, Status> {
        Self::connect_with(addresses, Arc::new(TcpConnector)).await
    }

    /// The same through a connector, such as the SDK's for TLS.
    pub async fn connect_with(addresses: &[String], connector: Arc<dyn Connector>) -> Result<Self, Status> {
        let mut last = Status::invalid_argument("no address was given");
        for (place, address) in addresses.iter().enumerate() {
            let channel = channel(
                address,
                Arc::new(Rotation::new(connector.clone(), addresses, place)),
            )
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
            let admin = Self {
                calls: KeyspacesClient::new(channel).max_decoding_message_size(usize::MAX),
                stale_answers: StaleAnswers::Accept,
            };
            last = match wire::stall_timeout(PROBE_TIMEOUT, admin.list()).await {
                Ok(Ok(_)) => return Ok(admin),
                Ok(Err(status)) => status,
                Err(_) => Status::unavailable(format!("timed out after {PROBE_TIMEOUT:?}")),
            };
        }
        Err(last)
    }

    /// Chooses whether keyspaces are listed and found by a host without a quorum of the placement group, as they are at
    /// first.
    #[must_use]
    pub fn with_stale_answers(mut self, stale_answers: StaleAnswers) -> Self {
        self.stale_answers = stale_answers;
        self
    }

    async fn listed(&self) -> Result<Vec<Listed>, Status> {
        let ends = Instant::now() + STALE_TIMEOUT;
        loop {
            let reply = self.calls.clone().list(Empty {}).await?;
            let is_stale = reply.metadata().contains_key(AdminClient::STALE_METADATA);
            if !is_stale || self.stale_answers == StaleAnswers::Accept {
                return Ok(reply.into_inner().keyspaces);
            }
            if Instant::now() >= ends {
                let endpoint = "the host".to_owned();
                return Err(Status::unavailable(AdminError::Stale { endpoint }.to_string()));
            }
            sleep(STALE_PAUSE).await;
        }
    }

    /// All keyspaces, by name.
    pub async fn list(&self) -> Result<Vec<KeyspaceInfo>, Status> {
        let listed = self.listed().await?;
        let info = |Listed {
                        shard,
                        settings,
                        home,
                        voters,
                        closure,
                    }| {
            Ok(KeyspaceInfo {
                shard: ShardId(shard),
                settings: serde_json::from_str(&settings)?,
                home,
                voters,
                closure: (!closure.is_empty()).then_some(closure),
            })
        };
        let mut keyspaces: Vec<_> = listed.into_iter().map(info).collect::<Result<_, Error>>()?;
        keyspaces.sort_by(|a, b| a.settings.name.cmp(&b.settings.name));
        Ok(keyspaces)
    }

    /// The keyspace with a name.
    pub async fn find(&self, name: &str) -> Result<Option<KeyspaceInfo>, Status> {
        Ok(self
            .list()
            .await?
            .into_iter()
            .find(|keyspace| keyspace.settings.name == name))
    }

    /// Commits a change, unless it lets a keyspace leave the regions that it is confined to.
    pub async fn change(&self, change: &KeyspaceChange) -> Result<(), Status> {
        let change = serde_json::to_string(change).map_err(Error::from)?;
        self.commit(ChangeRequest { change, widen: false }).await
    }

    /// Commits a change that may do so.
    pub async fn widen(&self, change: &KeyspaceChange) -> Result<(), Status> {
        let change = serde_json::to_string(change).map_err(Error::from)?;
        self.commit(ChangeRequest { change, widen: true }).await
    }

    async fn commit(&self, request: ChangeRequest) -> Result<(), Status> {
        self.calls.clone().change(request).await.map(drop)
    }

    pub(crate) async fn restore_realm(&self, keyspace: String, realm: &Realm) -> Result<(), Status> {
        let realm = serde_json::to_string(realm).map_err(Error::from)?;
        let request = RestoreRealmRequest { keyspace, realm };
        self.calls.clone().restore_realm(request).await.map(drop)
    }

    /// Creates a keyspace, and waits until it serves.
    pub async fn create(&self, settings: &Keyspace) -> Result<KeyspaceInfo, Status> {
        self.change(&KeyspaceChange::Create(settings.clone())).await?;
        self.started(&settings.name).await
    }

    /// Waits until a keyspace that was just created serves.
    pub async fn started(&self, name: &str) -> Result<KeyspaceInfo, Status> {
        let created = self.find(name).await?.ok_or(Error::Dropped)?;
        self.open(created.shard)
            .wait_until_served()
            .await
            .map_err(|status| {
                Status::unavailable(format!(
                    "the keyspace was created, but does not serve yet: {}",
                    status.message()
                ))
            })?;
        Ok(created)
    }

    /// The keyspace of a shard.
    pub fn open(&self, shard: ShardId) -> Remote {
        Remote {
            admin: self.clone(),
            shard,
        }
    }
}

impl Remote {
    async fn wait_until_served(&self) -> Result<(), Status> {
        for _ in 1..START_ATTEMPTS {
            match self.call(pb::AlarmRequest::default()).await {
                Err(status) if status.code() == tonic::Code::Unavailable => {}
                outcome => return outcome.map(drop),
            }
        }
        self.call(pb::AlarmRequest::default()).await.map(drop)
    }

    pub(crate) async fn image(&self) -> Result<Streaming<pb::SnapshotResponse>, Status> {
        let request = ImageRequest { shard: self.shard.0 };
        Ok(self.admin.calls.clone().image(request).await?.into_inner())
    }

    pub(crate) async fn changes(&self, after: u64) -> Result<Events, Status> {
        let shard = self.shard.0;
        let reply = self
            .admin
            .calls
            .clone()
            .changes(ChangesRequest { shard, after })
            .await;
        Ok(reply?.into_inner())
    }

    pub(crate) async fn replay(&self, replay: pb::Replay) -> Result<(), Status> {
        let request = ReplayRequest {
            shard: self.shard.0,
            replay: Some(replay),
        };
        self.admin.calls.clone().replay(request).await.map(drop)
    }

    pub(crate) async fn digest(&self) -> Result<Digest, Status> {
        let request = DigestRequest { shard: self.shard.0 };
        Ok(Digest(
            self.admin
                .calls
                .clone()
                .digest(request)
                .await?
                .into_inner()
                .digest,
        ))
    }

    pub(crate) async fn load(&self, load: pb::Load) -> Result<(), Status> {
        self.admin
            .calls
            .clone()
            .load(LoadRequest {
                shard: self.shard.0,
                load: Some(load),
            })
            .await
            .map(drop)
    }
}

impl Endpoint for Remote {
    async fn unary(&self, method: Method, request: Bytes) -> Result<Bytes, Status> {
        let request = ExecuteRequest {
            shard: self.shard.0,
            path: method.path().to_owned(),
            request,
        };
        Ok(self
            .admin
            .calls
            .clone()
            .execute(request)
            .await?
            .into_inner()
            .response)
    }
}
