//! Members, status, alarms and leadership.

use std::time::Duration;

use client::proto::MoveHomeRequest;
use client::proto::admin_client::AdminClient;
use futures_util::future::join_all;
use godwit_budget::Stage;
use placement::HostId;
use tokio::time::timeout;
use tonic::Status;

use super::Caller;
use crate::codec::decode;
use crate::error::Error;
use crate::front::lock;
use crate::home;
use crate::leader::LEADERLESS_AFTER;
use crate::pb::{self, alarm_request::AlarmAction};
use crate::proto::{Empty, forwarded::Call};

const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// Below etcdctl's timeout, so that it can show an outage.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

impl Caller {
    /// The hosts that listen for the keyspace. Clients take them for endpoints, and replicas move.
    pub(super) async fn members(&self) -> Result<pb::MemberListResponse, Error> {
        let name = self.store.in_map(|keyspace| keyspace.settings.name.clone())?;
        let map = self.store.front.host.map();
        // Patroni compares this response's term with those that it has seen elsewhere.
        let term = timeout(MEMBER_TIMEOUT, self.store.call(&Call::Bounds(Empty {})));
        let (reports, _) = tokio::join!(
            join_all(map.hosts.keys().map(|host| self.member(*host, &name))),
            term
        );
        let mut known = lock(&self.store.members);
        known.extend(
            reports
                .into_iter()
                .flatten()
                .map(|member| (HostId(member.id), member)),
        );
        known.retain(|host, member| map.hosts.contains_key(host) && !member.client_ur_ls.is_empty());
        let mut members = Vec::from_iter(known.values().cloned());
        if self
            .access
            .connection
            .as_ref()
            .is_some_and(|connection| connection.is_tls())
        {
            for url in members
                .iter_mut()
                .flat_map(|member| member.client_ur_ls.iter_mut().chain(&mut member.peer_ur_ls))
            {
                *url = url.replacen("http://", "https://", 1);
            }
        }
        Ok(pb::MemberListResponse {
            header: self.store.header(0),
            members,
        })
    }

    async fn member(&self, host: HostId, keyspace: &str) -> Option<pb::Member> {
        let front = &self.store.front;
        if host == front.host.id() {
            return Some(front.member(keyspace));
        }
        let asked = front.links.call(
            &front.host,
            host,
            self.store.shard,
            "",
            Call::Member(keyspace.to_owned()),
        );
        decode(timeout(MEMBER_TIMEOUT, asked).await.ok()?.ok()?.body).ok()
    }

    /// The home's status, or without a home that of this host's replica.
    pub(super) async fn status(&self) -> Result<pb::StatusResponse, Error> {
        if let Ok(status) = timeout(STATUS_TIMEOUT, self.ask(Call::Status(Empty {}))).await {
            return status;
        }
        let local = self
            .store
            .front
            .host
            .shard(self.store.shard)
            .ok_or(Error::NoLeader)?;
        let mut status = home::status(&self.store, &local);
        status.errors.push(Error::NoLeader.to_string());
        Ok(pb::StatusResponse {
            header: self.store.header(local.store.revision()),
            leader: 0,
            ..status
        })
    }

    /// The home's hash, or without a home that of this host's replica.
    pub(super) async fn hash(&self, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, Error> {
        let reached = timeout(LEADERLESS_AFTER, self.store.call(&Call::Bounds(Empty {}))).await;
        let Some(local) = self
            .store
            .front
            .host
            .shard(self.store.shard)
            .filter(|_| reached.is_err())
        else {
            return self.ask(Call::Hash(request)).await;
        };
        let survey = home::Survey {
            host: &self.store.front.host,
            local: &local,
            payer: home::Payer {
                account: self.store.account.current(),
                stage: Stage::Response,
            },
        };
        let (revision, hash) = survey.hash(request).await?;
        Ok(pb::HashKvResponse {
            header: self.store.header(revision),
            ..decode(hash)?
        })
    }

    pub(super) async fn alarm(&self, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Error> {
        let mut response: pb::AlarmResponse = self.ask(Call::Alarms(Empty {})).await?;
        match request.action() {
            AlarmAction::Get => response
                .alarms
                .retain(|raised| [0, raised.alarm].contains(&request.alarm)),
            // It lists what was disarmed, and an alarm lasts exactly as long as its cause.
            AlarmAction::Deactivate => response.alarms.clear(),
            AlarmAction::Activate => return Err(Error::Unsupported("raising an alarm by hand".to_owned())),
        }
        Ok(response)
    }

    pub(super) async fn move_leader(
        &self,
        request: pb::MoveLeaderRequest,
    ) -> Result<pb::MoveLeaderResponse, Error> {
        let (front, shard, to_host) = (&self.store.front, self.store.shard, request.target_id);
        let route = self.store.in_map(|keyspace| keyspace.route.clone())?;
        if !route.hosts.contains(&to_host) {
            return Err(Error::BadTransferee);
        }
        if route.home != to_host {
            let request = MoveHomeRequest {
                shard_id: shard.0,
                to_host,
                reason: format!("etcd MoveLeader by {}", self.access.actor().principal),
            };
            let refused = AdminClient::new(front.own_channel()?)
                .move_home(request)
                .await?
                .into_inner()
                .refused;
            if !refused.is_empty() {
                return Err(Status::failed_precondition(format!("godwit: {refused}")).into());
            }
            front
                .wait_for_map(|map| map.route(shard).is_some_and(|route| route.home == to_host))
                .await?;
        }
        Ok(pb::MoveLeaderResponse::default())
    }
}
