//! What each call does at a replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use godwit_budget::Stage;
use godwit_node::host::{Growth, LocalRead, LocalShard, Shortage};
use placement::HostId;
use storage::shard::admission::check_command;
use storage::shard::keyspace::{self, Applied, Effect, leaves};
use tokio::time::{Instant, timeout};

use super::responses::{Payer, without_header};
use super::surveys::Survey;
use super::{accesses, events, maintenance};
use crate::codec::encode;
use crate::error::Error;
use crate::pb::{self, command::Write, request_op::Request};
use crate::proto::{Answer, Bounds, EventsRequest, StaleRead, forwarded::Call};
use crate::store::{AttemptError, Store};

/// How long a poll for events waits. An empty response confirms that the home still leads.
const POLL_WAIT: Duration = Duration::from_secs(1);

/// A revision, and an encoded response without its header.
pub(super) type Outcome = Result<(u64, Bytes), AttemptError>;

/// `origin` is the zone of the host that the client is connected to.
pub(crate) async fn execute(
    store: &Store,
    payer: Payer<'_>,
    origin: &str,
    user_id: &str,
    call: &Call,
) -> Result<Answer, AttemptError> {
    if let Call::Member(keyspace) = call {
        return Ok(Answer {
            body: encode(&store.front.member(keyspace)),
            ..Answer::default()
        });
    }
    let (host, started) = (&store.front.host, Instant::now());
    if !host.has_served_version() {
        return Err(AttemptError::NotHome(None));
    }
    let (home, allows_leases) = store
        .in_map(|keyspace| (HostId(keyspace.route.home), keyspace.route.lease_reads))
        .map_err(|_| AttemptError::NotHome(None))?;
    let other_home = Some(home).filter(|home| *home != host.id());
    let replica = Replica {
        store,
        payer,
        local: host.shard(store.shard).ok_or(AttemptError::NotHome(other_home))?,
    };
    let outcome = match call {
        Call::Write(command) => replica.write(command).await,
        Call::Read(op) if allows_leases => Box::pin(replica.local_read(op)).await,
        Call::Read(op) => replica.linearizable_read(op).await,
        Call::StaleRead(StaleRead {
            op: Some(op),
            revision_min,
        }) if replica.is_fresh(*revision_min) => replica.read(op).await,
        Call::StaleRead(_) => Err(AttemptError::NotHome(other_home)),
        Call::Events(request) => Box::pin(replica.events(request)).await,
        Call::Hash(_) | Call::Digest(_) | Call::Leases(_) | Call::TimeToLive(_) => {
            Box::pin(replica.survey(call)).await
        }
        _ => {
            let fetch = payer
                .account
                .fetch(payer.stage, || replica.inspect(call), |(_, body)| body.len());
            Box::pin(fetch)
                .await
                .map(|((revision, body), room)| (revision, room.attach(body)))
        }
    };
    let answer = outcome.map(|(revision, body)| Answer {
        revision,
        term: replica.local.store.applied().map_or(0, |at| at.term),
        body,
    });
    accesses::record(
        store,
        &replica.local.group,
        origin,
        user_id,
        call,
        &answer,
        started.elapsed(),
    );
    answer
}

struct Replica<'a> {
    store: &'a Store,
    payer: Payer<'a>,
    local: LocalShard,
}

impl Replica<'_> {
    async fn write(&self, command: &pb::Command) -> Outcome {
        let write = command.write.as_ref().ok_or(Error::NoMessage)?;
        check_command(command, self.store.limits()?.write_bytes_max)?;
        if let Err(refusal) = self.check_space(write) {
            // Only the leader refuses. But this replica may be about to lead, so it must not queue the write.
            if !self.local.group.is_leader() {
                Box::pin(self.store.confirm()).await?;
            }
            return Err(refusal.into());
        }
        let Applied { revision, effect } = self.store.commit(self.payer.account, command).await?;
        let body = match effect? {
            Effect::Executed(selection) => self.results(selection).await?,
            // A keep-alive's response has the same fields.
            Effect::Leased { id, ttl } => encode(&pb::LeaseGrantResponse {
                header: None,
                id,
                ttl,
            }),
            Effect::Done => Bytes::new(),
        };
        if matches!(write, Write::Compact(compact) if compact.physical || self.is_full()) {
            Box::pin(maintenance::reclaim(self.store, &self.local)).await;
        }
        Ok((revision, body))
    }

    /// The response to a write that has taken effect.
    async fn results(&self, selection: keyspace::Selection) -> Result<Bytes, AttemptError> {
        let account = self.payer.account;
        let _waiting = match selection.is_small() {
            true => None,
            false if account.is_overdrawn(Stage::Request) => return Err(AttemptError::Unknown),
            false => Some(account.charge(Stage::Request, selection.bytes())),
        };
        let selection = Arc::new(selection);
        let begin = |limit| self.local.store.begin_response(selection.clone(), limit);
        let reply = |response| (0, without_header(response));
        match self.payer.respond(&self.store.front.host, begin, reply).await {
            Err(Error::NoMemory(_)) => Err(AttemptError::Unknown),
            response => Ok(response?.1),
        }
    }

    fn is_full(&self) -> bool {
        maintenance::full_host(self.store, &self.local).is_some()
    }

    fn check_space(&self, write: &Write) -> Result<(), Error> {
        let is_full = match write {
            Write::Op(op) if leaves(op).any(|leaf| matches!(leaf, Request::RequestPut(_))) => self.is_full(),
            Write::Grant(_) => self.is_full(),
            // The backup of a keyspace that is over its quota must be restorable.
            Write::Load(_) | Write::Replay(_) => maintenance::exhausted_host(self.store).is_some(),
            Write::Op(_) | Write::Compact(_) | Write::Renew(_) | Write::Revoke(_) => return Ok(()),
        };
        if is_full {
            return Err(Error::NoSpace);
        }
        let bytes = self.local.store.bytes_added(write) as u64;
        let growth = match write {
            Write::Load(_) | Write::Replay(_) => Growth::Restore(bytes),
            _ => Growth::Write(bytes),
        };
        match self.store.front.host.admit_growth(&self.local, growth) {
            Ok(()) => Ok(()),
            // Clients retry this refusal.
            Err(Shortage::Burst(_)) => Err(Error::Overloaded),
            Err(Shortage::Host(_) | Shortage::Share(_) | Shortage::Reserve(_)) => Err(Error::NoSpace),
        }
    }

    /// A learner may still be empty, so only voters serve stale reads.
    fn is_fresh(&self, revision_min: u64) -> bool {
        let here = self.store.front.host.id().0;
        self.local.store.revision() >= revision_min
            && self
                .store
                .in_map(|keyspace| keyspace.route.hosts.contains(&here))
                .unwrap_or(false)
    }

    async fn linearizable_read(&self, op: &pb::RequestOp) -> Outcome {
        self.store.confirm().await?;
        self.read(op).await
    }

    /// A holder waits for its whole log, since the revision in the header must never go back.
    async fn local_read(&self, op: &pb::RequestOp) -> Outcome {
        let (host, group) = (&self.store.front.host, &self.local.group);
        if group.is_leader() {
            host.count_local_read(LocalRead::Home);
        } else if let Some(read) = group.read_at_holder(|_| true)
            && read.wait().await.is_ok()
        {
            host.count_local_read(LocalRead::Holder);
            return self.read(op).await;
        } else {
            host.count_local_read(LocalRead::Refused);
        }
        self.linearizable_read(op).await
    }

    async fn read(&self, op: &pb::RequestOp) -> Outcome {
        let begin = |limit| self.local.store.begin_read(op, limit);
        let reply = |(revision, response)| (revision, without_header(response));
        Ok(self.payer.respond(&self.store.front.host, begin, reply).await?)
    }

    async fn events(&self, request: &EventsRequest) -> Outcome {
        let has_news = || self.local.store.revision() > request.after;
        let mut revisions = self.local.revisions();
        if self.local.group.is_leader() && !has_news() {
            tokio::select! {
                _ = timeout(POLL_WAIT, revisions.wait_for(|revision| *revision > request.after)) => {}
                // A former home may be removed from the group, and then sees no further revision.
                () = self.local.group.leadership_ended() => {}
            }
        }
        if !(self.local.group.is_leader() && has_news()) {
            self.store.confirm().await?;
        }
        events::read(self.store, &self.local.store, request).await
    }

    async fn inspect(&self, call: &Call) -> Outcome {
        self.store.confirm().await?;
        let revisions = self.local.store.revisions();
        let body = match *call {
            Call::Bounds(_) => encode(&Bounds {
                current: revisions.current,
                floor: revisions.floor,
            }),
            Call::Status(_) => encode(&maintenance::status(self.store, &self.local)),
            Call::Alarms(_) => encode(&pb::AlarmResponse {
                header: None,
                alarms: maintenance::alarms(self.store, &self.local),
            }),
            _ => return Err(Error::NoMessage.into()),
        };
        Ok((revisions.current, body))
    }

    async fn survey(&self, call: &Call) -> Outcome {
        self.store.confirm().await?;
        let survey = Survey {
            host: &self.store.front.host,
            local: &self.local,
            payer: self.payer,
        };
        let response = match *call {
            Call::Hash(request) => survey.hash(request).await,
            Call::Digest(_) => survey.digest().await,
            Call::Leases(_) => survey.leases().await,
            Call::TimeToLive(request) => survey.time_to_live(request).await,
            _ => Err(Error::NoMessage),
        };
        Ok(response?)
    }
}
