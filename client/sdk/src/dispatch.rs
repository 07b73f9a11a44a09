//! One operation from its first attempt to its answer, or to the error that tells what is known of it.
//!
//! Each attempt looks up the shard of the operation's key, picks a host, and sends the request on that host's stream.
//! A setback says whether the attempt may have been executed and what to try next ([`Kind`]); [`Call::recover`] does
//! it. A mutation keeps its (session, sequence) over all its attempts from the moment one of them may have been
//! executed; until then it may take another.
//!
//! Two things must hold. An error that says "without effect" is only given when no attempt's outcome is open. And
//! every wait ends by the operation's deadline, except for transfers under [`Timing::Bulk`].

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{
    cluster::Cluster,
    config::{ReadMode, RequestOptions},
    error::{End, Failure},
    link::{Link, Ticket},
    proto::{self, HostAddress, Reply, Request, reply, request},
    request::{Operation, open_session},
    retry::Backoff,
    routes::Shard,
    seam::within,
    seeded_bug,
    session::Sequence,
    setback::{Kind, Refusal, Setback},
};

/// What came of it.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) revision: u64,
    pub(crate) result: reply::Result,
    /// The shard that answered.
    pub(crate) shard: Arc<Shard>,
}

/// What counts against a deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// All time.
    Strict,
    /// Of each attempt at most its time limit, which only a transfer exceeds.
    Bulk,
}

/// An operation under way.
pub(crate) struct Call<'a> {
    cluster: &'a Cluster,
    options: &'a RequestOptions,
    operation: Operation,
    request_id: Bytes,
    follows_read_rule: bool,
    is_in_snapshot: bool,
    /// See [`Request::unconfirmed`].
    pub(crate) is_unconfirmed: bool,
    /// See [`Request::in_entity`].
    pub(crate) is_in_entity: bool,
    /// See [`Request::is_guess`].
    pub(crate) is_guess: bool,
    pub(crate) entity_write: Option<&'a proto::EntityWrite>,
    pub(crate) passive: Option<&'a crate::entity::Passive>,
    timing: Timing,
    /// On the client's clock.
    deadline: Duration,
    attempts: u32,
    /// Redirects since the last pause.
    redirects: u32,
    /// Setbacks other than redirects.
    stumbles: u32,
    /// Attempts that took all of their time.
    timeouts: u32,
    /// The host that failed last.
    avoid: Option<Arc<str>>,
    backoff: Option<Backoff>,
    last_pause: bool,
    sequence: Option<Sequence>,
    /// The outcome of an earlier attempt is open.
    possibly_executed: bool,
}

/// Where an attempt goes.
struct Route {
    shard: Arc<Shard>,
    /// How many answers the shard map rests on.
    fetched: u64,
    address: Arc<str>,
    /// The address is that of a read lease's holder, not of the home.
    is_holder: bool,
}

impl Route {
    /// Whether an attempt would go to the same host for the same range.
    fn leads_as(&self, other: &Route) -> bool {
        let target = |route: &Route| (route.shard.id, route.shard.generation, route.address.clone());
        target(self) == target(other)
    }
}

impl<'a> Call<'a> {
    pub(crate) fn new(cluster: &'a Cluster, options: &'a RequestOptions, operation: Operation) -> Self {
        let now = cluster.shared.config.clock.now();
        Self {
            cluster,
            options,
            operation,
            request_id: Bytes::new(),
            follows_read_rule: false,
            is_in_snapshot: false,
            is_unconfirmed: false,
            is_in_entity: false,
            is_guess: false,
            entity_write: None,
            passive: None,
            timing: Timing::Strict,
            deadline: now.saturating_add(options.deadline),
            attempts: 0,
            redirects: 0,
            stumbles: 0,
            timeouts: 0,
            avoid: None,
            backoff: None,
            last_pause: false,
            sequence: None,
            possibly_executed: false,
        }
    }

    pub(crate) fn with_timing(self, timing: Timing) -> Self {
        Self { timing, ..self }
    }

    pub(crate) fn with_request_id(self, request_id: Bytes) -> Self {
        Self { request_id, ..self }
    }

    /// See [`Request::in_snapshot`].
    pub(crate) fn in_snapshot(mut self) -> Self {
        self.is_in_snapshot = true;
        self
    }

    /// Lets the shard's read rule decide, if this reads keys or only validates reads.
    pub(crate) fn by_read_rule(mut self) -> Self {
        self.follows_read_rule = match &self.operation {
            Operation::Get(_) | Operation::Scan(_) | Operation::Keys(_) | Operation::History(_) => true,
            Operation::Validate(validate) => validate.is_plain(),
            _ => false,
        };
        self
    }

    /// What is seldom needed is boxed: an operation that waits takes the memory of all that it might yet do.
    pub(crate) fn run(mut self) -> BoxFuture<'a, Result<Answer, Failure>> {
        Box::pin(async move {
            self.check_size()?;
            if self.operation.is_change() {
                crate::txn::refuse_within_function(self.cluster)?;
            }
            let mut unavailable = None;
            loop {
                let route = self.route();
                // A transaction over several shards conflicts as one mutation. If it was sent before a split,
                // only the shard knows whether it was executed.
                if self.operation.key_elsewhere(&route.shard).is_some() {
                    if !self.possibly_executed {
                        let result = reply::Result::Step(proto::StepResult::default());
                        return Ok(Answer {
                            revision: 0,
                            result,
                            shard: route.shard,
                        });
                    }
                    self.operation = crate::txn::cancel(self.operation.key());
                }
                let began = self.cluster.shared.config.clock.now();
                let outcome = match self.identify(&route) {
                    true => self.attempt(&route).await,
                    false => match Box::pin(self.open_session(&route)).await {
                        // This may have taken long, and the shard's home have moved meanwhile.
                        Ok(sequence) => {
                            self.sequence = sequence;
                            continue;
                        }
                        Err(setback) => Err(setback),
                    },
                };
                self.attempts += 1;
                match outcome {
                    Ok((revision, result)) => {
                        self.remember(&route);
                        if self.sequence.as_ref().is_some_and(Sequence::confirm) {
                            self.cluster.shared.counters.sessions_opened.add(1);
                        }
                        return Ok(Answer {
                            revision,
                            result,
                            shard: route.shard,
                        });
                    }
                    Err(setback) => {
                        self.count_failed_attempt(began);
                        if setback.is_unavailable() {
                            unavailable = Some(setback.cause.clone());
                        }
                        if let Err(failure) = Box::pin(self.recover(&route, setback)).await {
                            return Err(with_reason(failure, unavailable));
                        }
                    }
                }
            }
        })
    }

    fn count_failed_attempt(&mut self, began: Duration) {
        let (shared, limit) = (&self.cluster.shared, self.attempt_limit());
        let took = shared.config.clock.now().saturating_sub(began);
        if self.timing == Timing::Bulk {
            self.deadline = self.deadline.saturating_add(took.saturating_sub(limit));
        }
        // The host's own timer may end a moment before this one.
        let timeout = limit / 8 * 7;
        self.timeouts += u32::from(took >= timeout);
        if took >= timeout
            && let Operation::Scan(scan) | Operation::Keys(scan) = &mut self.operation
        {
            scan.bytes_max = crate::paging::after_timeout(scan.bytes_max);
        }
        // A shard that is down must not keep the keys of others locked.
        if let Operation::Mutation(proto::mutation::Op::Step(step)) = &self.operation
            && let Some(id) = &step.id
            && self.options.deadline.saturating_sub(self.left()) >= timeout
        {
            shared.committing.remove(id);
        }
    }

    /// Whoever has served what only a home serves is that, whatever the map said.
    fn remember(&self, route: &Route) {
        let is_new = route.shard.home.as_ref() != Some(&route.address);
        if is_new && self.needs_home() && !route.is_holder && !self.is_in_snapshot {
            let Route { shard, address, .. } = route;
            self.cluster
                .routes
                .correct_home(shard.id, shard.generation, address);
        }
    }

    fn needs_home(&self) -> bool {
        let home_only = matches!(self.read_mode(), ReadMode::Index | ReadMode::Lease);
        home_only || self.operation.is_mutation()
    }

    /// How the read is made linearizable. Only the home measures how much is left of a lease.
    fn read_mode(&self) -> ReadMode {
        match (&self.operation, self.options.read_mode) {
            (
                Operation::LeaseStatus(_) | Operation::Validate(_) | Operation::Enqueue(_),
                ReadMode::Follower | ReadMode::Stale(_),
            ) => ReadMode::Index,
            (_, chosen) => chosen,
        }
    }

    fn check_size(&self) -> Result<(), Failure> {
        let (bytes, limit) = (
            self.operation.bytes(),
            self.cluster.shared.config.limits.request_bytes_max,
        );
        if bytes <= limit {
            return Ok(());
        }
        let cause = format!("key and value have {bytes} bytes, the client's limit is {limit}");
        Err(self.failure(End::Refused(Refusal::TooLarge), cause))
    }

    fn left(&self) -> Duration {
        self.deadline
            .saturating_sub(self.cluster.shared.config.clock.now())
    }

    /// One timeout may be a failed host. More are a slow shard, on which the same limit would fail for ever.
    fn attempt_limit(&self) -> Duration {
        let doublings = self.timeouts.saturating_sub(1).min(DOUBLINGS_MAX);
        self.cluster
            .shared
            .config
            .retry
            .attempt_timeout
            .saturating_mul(1 << doublings)
    }

    /// The shard's home, unless that failed last; otherwise its other hosts in turn.
    fn route(&self) -> Route {
        let (shard, fetched) = match &self.operation {
            Operation::Scan(scan) | Operation::Keys(scan) if scan.reverse => {
                let table = self.cluster.routes.table();
                (Arc::clone(table.shard_before(&scan.end)), table.fetched)
            }
            other => self.cluster.routes.shard_of(other.key()),
        };
        let usable = |address: &&Arc<str>| Some(*address) != self.avoid.as_ref();
        let holder = self.holder(&shard);
        let is_holder = holder.is_some();
        let first = match self.reads_anywhere() {
            true => self.nearest_replica(&shard),
            false => holder.or(shard.home.as_ref()),
        };
        let address = match first.filter(usable) {
            Some(address) => Arc::clone(address),
            None => self.another_host(&shard),
        };
        Route {
            shard,
            fetched,
            address,
            is_holder,
        }
    }

    /// The holder in this client's region. It gets only the first attempt, and not the only one: it may refuse.
    fn holder<'s>(&self, shard: &'s Shard) -> Option<&'s Arc<str>> {
        let shared = &self.cluster.shared;
        shard.holder.as_ref().filter(|holder| {
            self.follows_read_rule
                && self.attempts == 0
                && shared.config.retry.attempts_max > 1
                && !shared.hints.avoids_holder(holder, shared.config.clock.now())
        })
    }

    /// Whether any replica serves this, and none has sent it on to the home yet.
    fn reads_anywhere(&self) -> bool {
        !self.needs_home() && self.redirects == 0
    }

    /// A replica in this client's zone or region, or else each in turn.
    fn nearest_replica<'s>(&self, shard: &'s Shard) -> Option<&'s Arc<str>> {
        shard.near.as_ref().or_else(|| {
            let count = shard.replicas.len().max(1);
            shard.replicas.get(self.cluster.shared.random_below(count))
        })
    }

    fn another_host(&self, shard: &Shard) -> Arc<str> {
        let table = self.cluster.routes.table();
        let hosts = if shard.replicas.is_empty() {
            &table.hosts
        } else {
            &shard.replicas
        };
        let usable: Vec<_> = hosts
            .iter()
            .filter(|address| Some(*address) != self.avoid.as_ref())
            .collect();
        let turn = self.attempts as usize;
        match (usable.as_slice(), &self.avoid) {
            ([], Some(only)) => Arc::clone(only),
            ([], None) => Arc::from(self.cluster.shared.config.endpoints[0].as_str()),
            (usable, _) => Arc::clone(usable[turn % usable.len()]),
        }
    }

    async fn attempt(&self, route: &Route) -> Result<(u64, reply::Result), Setback> {
        let link = self.link(route)?;
        let source = self.cluster.shared.config.trace.as_ref();
        let trace = source.and_then(|source| source.current());
        let op = self.operation.encode(
            &route.shard,
            self.sequence.as_ref(),
            trace,
            &self.request_id,
            self.entity_write,
        );
        self.exchange(route, &link, op).await
    }

    /// An address that makes no sense came from another host's map or hint; a better one may come from the next.
    fn link(&self, route: &Route) -> Result<Arc<Link>, Setback> {
        let link = self.cluster.pool.link(&route.address);
        link.map_err(|setback| Setback::host_failed(setback.cause))
    }

    /// Gives a mutation its sequence on the shard; false: no session there has one to give. Once an attempt may have
    /// been executed it keeps the one it has: under another, the shard would execute it again.
    fn identify(&mut self, route: &Route) -> bool {
        if self.possibly_executed || !self.operation.needs_session() {
            return true;
        }
        let sessions = self.cluster.sessions.on_shard(route.shard.id);
        let is_good = |sequence: &Sequence| sequence.is_of(&sessions);
        if !self.sequence.as_ref().is_some_and(is_good) {
            let shared = &self.cluster.shared;
            self.sequence = sessions.begin().or_else(|| {
                let open_ms = shared
                    .hints
                    .open_session_ms(&route.address, shared.config.clock.now())?;
                sessions.begin_implicit(shared.random(), open_ms)
            });
        }
        self.sequence.is_some()
    }

    /// Opens a session, or waits for the operation that is opening one. `None`: that one has learnt meanwhile that the shard is
    /// led elsewhere.
    async fn open_session(&self, route: &Route) -> Result<Option<Sequence>, Setback> {
        let config = &self.cluster.shared.config;
        let sessions = self.cluster.sessions.on_shard(route.shard.id);
        // That others met silence at the host counts for who begins, and for who comes back only if they do so from now on.
        let since = match self.stumbles {
            0 => config.clock.now().saturating_sub(config.retry.attempt_timeout),
            _ => config.clock.now(),
        };
        // A session that is open has room again as soon as its lowest sequence is out of use.
        let (patience, kind) = match sessions.are_any() {
            true => (config.retry.backoff_max, Kind::Busy),
            false => (Duration::MAX, Kind::HostFailed),
        };
        let waiting = within(&config.clock, self.left().min(patience), sessions.opening.lock());
        let mut opening = waiting
            .await
            .map_err(|_| Setback::new(kind, sessions.why_not_open()))?;
        if let Some(sequence) = sessions.begin() {
            return Ok(Some(sequence));
        }
        if !self.route().leads_as(route) {
            return Ok(None);
        }
        if sessions.are_many() {
            let cause = "the shard would not remember the outcomes of more mutations at once";
            return Err(Setback::new(Kind::Busy, cause));
        }
        if sessions.was_silent(&route.address, since) {
            // Were all who wait here to ask that host in turn, their deadlines would pass before one asks another.
            return Err(Setback::host_failed(sessions.why_not_open()));
        }
        let id = *opening.get_or_insert_with(|| self.cluster.shared.random());
        let asked = config.clock.now();
        let opened = self.ask_for_session(route, id).await;
        opened.inspect_err(|setback| {
            let now = config.clock.now();
            sessions.not_opened(&setback.cause);
            if now.saturating_sub(asked) >= config.retry.attempt_timeout / 3 {
                sessions.met_silence(&route.address, now);
            }
        })?;
        *opening = None;
        sessions.opened(id);
        self.remember(route);
        self.cluster.shared.counters.sessions_opened.add(1);
        let sequence = sessions.begin();
        sequence
            .map(Some)
            .ok_or_else(|| Setback::host_failed("the session expired as it was opened"))
    }

    async fn ask_for_session(&self, route: &Route, id: u64) -> Result<(), Setback> {
        let link = self.link(route)?;
        let op = open_session(id, route.shard.generation);
        let opened = self.exchange(route, &link, op).await;
        opened.map(drop).map_err(without_effect)
    }

    /// Sends one request and waits for its reply, for as long as one attempt may take.
    async fn exchange(
        &self,
        route: &Route,
        link: &Arc<Link>,
        op: request::Op,
    ) -> Result<(u64, reply::Result), Setback> {
        let config = &self.cluster.shared.config;
        let limit = self.left().min(self.attempt_limit());
        let place = match link.free_place() {
            Some(place) => place,
            None => within(&config.clock, limit, link.place())
                .await
                .map_err(|_| Setback::new(Kind::Busy, "no place among the requests in flight"))??,
        };
        let bytes = self.operation.bytes() + REQUEST_OVERHEAD_BYTES;
        let deadline = match self.timing {
            Timing::Strict => self.deadline,
            Timing::Bulk => Duration::MAX,
        };
        let mut ticket = link.enqueue(place, self.request(route, op), bytes, deadline, limit)?;
        let limit = limit.min(self.left());
        let due = config.clock.now().saturating_add(limit);
        let usual = match self.operation {
            // It is meant to wait, and a probe of the host by every waiter would slow the queue down.
            Operation::Enqueue(_) => limit,
            _ => limit.min(config.retry.attempt_timeout / 8),
        };
        match within(&config.clock, usual, ticket.reply()).await {
            Ok(delivery) => result_of(delivery?),
            Err(_) => result_of(Box::pin(self.await_late(route, link, ticket, due)).await?),
        }
    }

    /// Waits for a late reply. An operation leaves a host that hangs early, but only once: a slow link looks the same.
    async fn await_late(
        &self,
        route: &Route,
        link: &Link,
        mut ticket: Ticket,
        due: Duration,
    ) -> Result<Reply, Setback> {
        let config = &self.cluster.shared.config;
        let may_leave = self.stumbles == 0
            && route.shard.replicas.len() > 1
            && self.attempts + 1 < config.retry.attempts_max;
        tokio::select! {
            biased;
            delivery = ticket.reply() => return delivery,
            () = config.clock.sleep(self.left()), if self.timing == Timing::Strict => {}
            () = link.stalls(due.saturating_sub(config.clock.now())) => {}
            () = link.hangs(config.retry.attempt_timeout / 4), if may_leave => {}
        }
        Err(ticket.give_up())
    }

    /// The request but for its id and the time left, which are set when it is queued and when it is sent.
    fn request(&self, route: &Route, op: request::Op) -> Request {
        Request {
            id: 0,
            shard_id: route.shard.id,
            r#gen: route.shard.generation,
            deadline_ms: 0,
            op: Some(op),
            user_id: self.options.user_id.as_deref().unwrap_or_default().to_owned(),
            workload_ms: self.options.workload_ms.unwrap_or(0),
            // After a failure, ReadIndex: unlike a holder's refusal, it wakes the group and names its real leader.
            read_mode: match self.follows_read_rule && route.shard.lease_reads && self.stumbles == 0 {
                true => proto::ReadMode::Rule.into(),
                false => proto::ReadMode::from(self.read_mode()).into(),
            },
            staleness_ms: self.read_mode().staleness_ms(),
            open_session_ms: self.sequence.as_ref().map_or(0, |sequence| sequence.open_ms),
            keys_only: matches!(self.operation, Operation::Keys(_)),
            takes_routes: true,
            in_snapshot: self.is_in_snapshot,
            unconfirmed: self.is_unconfirmed,
            in_entity: self.is_in_entity,
            is_guess: self.is_guess,
            passive: self.passive.map(|it| it.hashes()).unwrap_or_default(),
        }
    }

    /// Prepares the next attempt, or ends the operation.
    async fn recover(&mut self, route: &Route, setback: Setback) -> Result<(), Failure> {
        let Setback { kind, cause } = setback;
        tracing::debug!(host = %route.address, shard = route.shard.id, ?kind, cause, "setback");
        self.possibly_executed |= kind == Kind::Unknown && self.operation.is_mutation();
        let lacks_memory = kind == Kind::NoMemory;
        if lacks_memory {
            self.cluster.shared.counters.memory_refusals.add(1);
        }
        match kind {
            Kind::Refused(refusal) => return Err(self.failure(End::Refused(refusal), cause)),
            _ if self.attempts >= self.cluster.shared.config.retry.attempts_max => {
                let end = if lacks_memory {
                    End::NoMemory
                } else {
                    End::Attempts
                };
                return Err(self.failure(end, cause));
            }
            Kind::NotHome(_) if route.is_holder => {}
            Kind::HostFailed | Kind::Unknown if route.is_holder => {
                let shared = &self.cluster.shared;
                shared
                    .hints
                    .note_failed_holder(&route.address, shared.config.clock.now());
                self.avoid = Some(Arc::clone(&route.address));
            }
            Kind::NotHome(hint) => self.redirect(route, hint).await,
            Kind::StaleRoute(routes) => {
                self.cluster.routes.amend(routes);
                if self.route().shard.generation <= route.shard.generation {
                    self.stumble(route, Pace::Refresh).await;
                }
            }
            Kind::SessionExpired | Kind::SequenceForgotten => {
                self.renew_session(&kind, &cause)?;
                self.stumble(route, Pace::Stay).await;
            }
            Kind::Busy | Kind::NoMemory => {
                // It was not executed, and its sequence would keep the session from going on.
                if !self.possibly_executed {
                    self.sequence = None;
                }
                self.pause().await;
            }
            Kind::HostFailed | Kind::Unknown => {
                self.avoid = Some(Arc::clone(&route.address));
                self.stumble(route, Pace::FailOver).await;
            }
        }
        // An attempt that the deadline cuts short would hide this refusal behind an unknown outcome.
        if lacks_memory && self.left() <= self.attempt_limit().min(self.options.deadline / 8) {
            return Err(self.failure(End::NoMemory, cause));
        }
        if self.left().is_zero() {
            return Err(self.failure(End::Deadline, cause));
        }
        self.cluster.shared.counters.retries.add(1);
        Ok(())
    }

    /// Follows a hint at once, if it leads anywhere new; otherwise asks for the map and pauses, as during an
    /// election.
    async fn redirect(&mut self, route: &Route, hint: Option<HostAddress>) {
        let is_hinted = hint.is_some();
        let new = hint.filter(|home| *home.address != *route.address);
        match new.filter(|home| Some(&*home.address) != self.avoid.as_deref()) {
            Some(home) if self.redirects < self.cluster.shared.config.retry.redirects_max => {
                self.redirects += 1;
                self.cluster.shared.counters.redirects.add(1);
                self.cluster
                    .routes
                    .correct_home(route.shard.id, route.shard.generation, &home.address);
            }
            _ => {
                // The host that failed may be back, or it would not be pointed at. While nobody leads, it is still the map's home.
                if is_hinted {
                    self.avoid = None;
                }
                self.refresh(route).await;
                self.pause().await;
            }
        }
    }

    /// The first setback of an operation costs no pause: it is most often a home that has moved or a stream that
    /// broke, and another host knows.
    async fn stumble(&mut self, route: &Route, pace: Pace) {
        self.stumbles += 1;
        let first = self.stumbles == 1;
        if pace == Pace::Refresh || pace == Pace::FailOver && !first {
            self.refresh(route).await;
        }
        if !first {
            self.pause().await;
        }
    }

    /// A mutation that has certainly not been executed may go on under a new session.
    fn renew_session(&mut self, kind: &Kind, cause: &str) -> Result<(), Failure> {
        let sequence = self.sequence.take();
        if *kind == Kind::SessionExpired && sequence.is_some_and(|sequence| sequence.expired()) {
            self.cluster.shared.counters.sessions_expired.add(1);
        }
        match self.possibly_executed {
            true => Err(self.failure(End::SessionExpired, cause.to_owned())),
            false => Ok(()),
        }
    }

    async fn refresh(&self, route: &Route) {
        let refreshing = self.cluster.refresh(route.fetched);
        // Without a new map the next attempt fares no worse than this one.
        if let Ok(Err(setback)) = within(&self.cluster.shared.config.clock, self.left(), refreshing).await {
            tracing::debug!(cause = setback.cause, "the shard map could not be refreshed");
        }
    }

    /// Waits before the next attempt. A pause that would pass the deadline is cut short, once: for a last attempt.
    async fn pause(&mut self) {
        self.redirects = 0;
        let left = self.left();
        let mut pause = self
            .backoff
            .get_or_insert_with(|| Backoff::new(&self.cluster.shared))
            .next();
        if pause >= left {
            pause = if self.last_pause { left } else { left / 2 };
            self.last_pause = true;
        }
        self.cluster.shared.config.clock.sleep(pause).await;
    }

    /// The end of the operation, in view of the attempts whose outcome is open.
    fn failure(&self, end: End, cause: String) -> Failure {
        let end = match end {
            End::SessionExpired => end,
            // Seeded bug B23: an outcome that is open is reported as a failure without effect.
            _ if self.possibly_executed && !seeded_bug::is_on("B23") => End::UnknownOutcome,
            _ => end,
        };
        Failure {
            end,
            attempts: self.attempts,
            cause,
        }
    }
}

impl ReadMode {
    fn staleness_ms(self) -> u32 {
        match self {
            Self::Stale(most) => u32::try_from(most.as_millis()).unwrap_or(u32::MAX),
            Self::Index | Self::Lease | Self::Follower => 0,
        }
    }
}

impl From<ReadMode> for proto::ReadMode {
    fn from(mode: ReadMode) -> Self {
        match mode {
            ReadMode::Index => Self::Index,
            ReadMode::Lease => Self::Lease,
            ReadMode::Follower => Self::Follower,
            ReadMode::Stale(_) => Self::Stale,
        }
    }
}

/// What to do besides trying again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pace {
    Stay,
    Refresh,
    FailOver,
}

/// Of the time limit of an attempt.
const DOUBLINGS_MAX: u32 = 3;
/// The fields of a request beside key and value, roughly.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// Opening a session changes no data: if its outcome is open, the mutation's is not.
fn without_effect(setback: Setback) -> Setback {
    match setback.kind {
        Kind::Unknown | Kind::SessionExpired | Kind::SequenceForgotten => Setback::host_failed(setback.cause),
        _ => setback,
    }
}

/// The deadline may cut the last attempt short, which must not hide why a host refused those before.
fn with_reason(mut failure: Failure, unavailable: Option<String>) -> Failure {
    if matches!(failure.end, End::Deadline | End::UnknownOutcome)
        && let Some(reason) = unavailable.filter(|reason| !failure.cause.contains(reason.as_str()))
    {
        failure.cause = format!("{}; before that, {reason}", failure.cause);
    }
    failure
}

fn result_of(reply: Reply) -> Result<(u64, reply::Result), Setback> {
    match reply.result {
        Some(reply::Result::Error(error)) => Err(error.into()),
        Some(result) => Ok((reply.revision, result)),
        None => Err(Setback::new(Kind::Unknown, "a reply without a result")),
    }
}
