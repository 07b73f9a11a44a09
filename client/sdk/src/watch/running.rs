//! The handle of a watch, which drives its parts.
//!
//! There is no task behind it: whatever is to be done about a part is done while the application waits in
//! [`Watch::next`]. Only maps and snapshots are fetched in tasks: that takes longer than an application may wait at a time.
//!
//! What must hold: a part's `after` moves only with what is handed out or, before that, waits in `ready`. And nothing but
//! [`Watch::wait`] waits, or one part would hold back what others are told.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::{
    sync::{Notify, mpsc},
    task::{JoinError, JoinSet},
};

use super::{
    attempt::{Listener, Missed, Told},
    meter::Charge,
    options::{Event, WatchError, WatchFrom, WatchOptions, WatchPosition, WatchUpdate, common},
    outage::Outage,
    part::{Attempt, Part, State},
    partial::{LACKING_AFTER, Needs},
    points::{Points, WatchItem},
};
use crate::{
    Client,
    cluster::Cluster,
    operation::KeyRange,
    proto::{self, StartWatch, WatchEvents, start_watch::From},
    retry::Backoff,
    routes::Shard,
    seam::within,
    setback::{Kind, Refusal, Setback},
};

/// A watch retries a refusal for its deadline, and at least for this long.
pub(crate) const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// A range of keys that is watched. Dropping it ends the watch.
///
/// It goes on over lost connections, new leaders, moved and changed shards, for as long as it takes: only what a
/// [`WatchError`] names ends it. That includes a shard whose hosts report no quorum for as long as the deadline, and
/// another cluster at the endpoints, as after a restore.
pub struct Watch {
    cluster: Arc<Cluster>,
    with_previous: bool,
    /// See [`Watch::skipping_to`].
    skip_to: Bytes,
    /// See [`Watch::outlining_after`].
    outline_after: Option<u64>,
    /// By their first keys; together they are the watched range.
    pub(super) parts: BTreeMap<Bytes, Part>,
    pub(super) needs: Needs,
    pub(super) lacking_after: Duration,
    /// The first key of the part that an attempt is for.
    attempts: BTreeMap<u64, Bytes>,
    next_attempt: u64,
    told: mpsc::Receiver<(u64, Told)>,
    queue: mpsc::Sender<(u64, Told)>,
    wake: Arc<Notify>,
    /// Fetches the map, where a part is lost.
    refreshing: JoinSet<Result<(), Setback>>,
    /// Told and not yet handed out, while the watch was being made. No more than the queue has room for.
    ready: VecDeque<WatchUpdate>,
    /// The memory of what is ready, or is being handed out.
    charges: Vec<Charge>,
    /// Holds no bytes: each attempt splits its own off.
    meter: Charge,
    /// Events were dropped for lack of memory. That ends the watch once the earlier ones are handed out.
    lacks_memory: bool,
    over: Option<WatchError>,
    last_cause: String,
    /// How long hosts may report that a shard is unavailable.
    patience: Duration,
    /// The map cannot be fetched, and another cluster answers.
    replaced: Outage,
    points: Option<Box<Points>>,
}

impl Watch {
    /// Begins to watch; ends when every part is told by some host.
    pub(crate) fn begin(mut self, deadline: Duration) -> BoxFuture<'static, Result<Self, WatchError>> {
        Box::pin(async move {
            self.patience = deadline.max(OUTAGE_MIN);
            self.lacking_after = LACKING_AFTER.min(deadline / 2);
            let cluster = Arc::clone(&self.cluster);
            let clock = Arc::clone(&cluster.shared.config.clock);
            let is_queued = |part: &Part| !part.has_begun() && part.is_receiving(&cluster.shared);
            let mut limit = deadline;
            loop {
                match within(&clock, limit, self.started()).await {
                    Ok(started) => return started.map(|()| self),
                    Err(_) if self.parts.values().any(is_queued) => {
                        limit = cluster.shared.config.retry.attempt_timeout
                    }
                    Err(_) => {
                        return Err(WatchError::Deadline {
                            cause: self.last_cause,
                        });
                    }
                }
            }
        })
    }

    pub(crate) fn new(client: &Client, range: KeyRange, options: WatchOptions) -> Result<Self, WatchError> {
        let cluster = &client.cluster;
        let parts = first_parts(cluster, &range, options.from).map_err(|why| WatchError::Invalid {
            message: why.to_owned(),
        })?;
        let (queue, told) = mpsc::channel(cluster.shared.config.limits.watch_updates_max.max(1));
        let part = |(range, after): (KeyRange, Option<u64>)| {
            let part = Part::new(range, after, Backoff::new(&cluster.shared));
            (part.range.start.clone(), part)
        };
        Ok(Self {
            with_previous: options.previous,
            skip_to: Bytes::new(),
            outline_after: None,
            parts: parts.into_iter().map(part).collect(),
            needs: Needs::All,
            lacking_after: LACKING_AFTER,
            attempts: BTreeMap::new(),
            next_attempt: 0,
            told,
            queue,
            wake: Arc::default(),
            refreshing: JoinSet::new(),
            ready: VecDeque::new(),
            charges: Vec::new(),
            meter: Charge::for_received(client),
            lacks_memory: false,
            over: None,
            patience: OUTAGE_MIN,
            replaced: Outage::default(),
            points: None,
            last_cause: "no host has answered".to_owned(),
            cluster: Arc::clone(cluster),
        })
    }

    /// Lets hosts leave out the keys between the range's first and this one.
    pub(crate) fn skipping_to(mut self, key: Bytes) -> Self {
        self.skip_to = key;
        self
    }

    /// Lets hosts outline the arrivals and departures of entities in later revisions than this.
    pub(crate) fn outlining_after(mut self, revision: u64) -> Self {
        self.outline_after = Some(revision);
        self
    }

    /// Goes back to a revision that was outlined, and asks for all of it. The range must lie in one shard.
    pub(crate) fn reread_from(&mut self, revision: u64) {
        self.outline_after = Some(revision);
        self.ready.clear();
        for part in self.parts.values_mut() {
            part.after = Some(revision - 1);
            part.restart();
        }
    }

    pub(super) fn with_points(mut self, points: Points) -> Self {
        self.parts.values_mut().for_each(|part| part.ceiling = 0);
        self.points = Some(Box::new(points));
        self
    }

    async fn started(&mut self) -> Result<(), WatchError> {
        while !self.has_begun() {
            if let Some(update) = self.step().await? {
                self.ready.push_back(update);
            }
        }
        Ok(())
    }

    /// The next changes, or a note of progress. Waits until there is something to tell; giving up waiting loses nothing.
    ///
    /// # Errors
    /// The watch is over; every further call says the same.
    pub async fn next(&mut self) -> Result<WatchUpdate, WatchError> {
        loop {
            if let WatchItem::Update(update) = self.next_item().await? {
                return Ok(update);
            }
        }
    }

    /// Like [`next`](Self::next), with the points of a watch from [`watch_consistent`](crate::Client::watch_consistent).
    pub async fn next_item(&mut self) -> Result<WatchItem, WatchError> {
        loop {
            let ready = self.ready.pop_front();
            if self.ready.is_empty() {
                self.charges.clear();
            }
            if let Some(update) = ready {
                return Ok(WatchItem::Update(update));
            }
            if self.lacks_memory {
                return Err(WatchError::NoMemory);
            }
            let points = self.points.as_mut().filter(|_| self.over.is_none());
            if let Some(point) = points.and_then(|points| points.advance(&self.parts)) {
                return Ok(WatchItem::Consistent(point));
            }
            if let Some(update) = self.step().await? {
                self.charges.clear();
                return Ok(WatchItem::Update(update));
            }
        }
    }

    /// The results of [`next`](Self::next), up to the first error.
    #[must_use]
    pub fn into_stream(self) -> BoxStream<'static, Result<WatchUpdate, WatchError>> {
        stream::try_unfold(
            self,
            |mut watch| async move { Ok(Some((watch.next().await?, watch))) },
        )
        .boxed()
    }

    /// The results of [`next_item`](Self::next_item), up to the first error.
    #[must_use]
    pub fn into_item_stream(self) -> BoxStream<'static, Result<WatchItem, WatchError>> {
        stream::try_unfold(self, |mut watch| async move {
            Ok(Some((watch.next_item().await?, watch)))
        })
        .boxed()
    }

    /// How far the watch has come, with all that [`next`](Self::next) has handed out.
    #[must_use]
    pub fn position(&self) -> WatchPosition {
        let part = |part: &Part| proto::WatchedPart {
            start: part.range.start.clone(),
            end: part.range.end.clone(),
            shard_id: part.shard_id,
            revision: part.after.unwrap_or(0),
        };
        let mut position = WatchPosition(proto::WatchPosition {
            parts: self.parts.values().map(part).collect(),
        });
        // What is ready counts as told in its part.
        position.take_back(self.ready.iter());
        position
    }

    /// Why some part of the range is not being watched at the moment, while the watch retries.
    #[must_use]
    pub fn interruption(&self) -> Option<&str> {
        self.parts
            .values()
            .any(|part| !part.has_begun() && part.failures > 1)
            .then_some(&self.last_cause)
    }

    /// Whether a long message is arriving, so that a wait for [`next`](Self::next) is due to a slow link.
    #[must_use]
    pub fn is_receiving(&self) -> bool {
        self.parts
            .values()
            .any(|part| part.is_receiving(&self.cluster.shared))
    }

    /// One thing that happens; an update if it is one.
    async fn step(&mut self) -> Result<Option<WatchUpdate>, WatchError> {
        if let Some(over) = &self.over {
            return Err(over.clone());
        }
        let heard = match self.told.try_recv() {
            Ok(told) => Some(told),
            Err(_) => {
                self.restart_what_missed_something();
                self.start_what_is_due();
                self.wait().await
            }
        };
        let Some((attempt, told)) = heard else {
            return Ok(None);
        };
        self.take(attempt, told)
            .inspect_err(|error| self.over = Some(error.clone()))
    }

    /// Waits for news, or until something is to be done.
    async fn wait(&mut self) -> Option<(u64, Told)> {
        let clock = Arc::clone(&self.cluster.shared.config.clock);
        let due = self.parts.values().filter_map(Part::due).min();
        let pause = async {
            match due {
                Some(due) => clock.sleep(due.saturating_sub(clock.now())).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            told = self.told.recv() => told,
            () = self.wake.notified() => None,
            Some(refreshed) = self.refreshing.join_next() => {
                self.start_what_was_lost(refreshed);
                None
            }
            Some(taken) = async { self.points.as_mut()?.taken().await } => {
                self.over = self.points.as_mut()?.aim(taken, &mut self.parts).err();
                None
            }
            () = pause => None,
        }
    }

    fn restart_what_missed_something(&mut self) {
        let has_room = self.ready.is_empty() && !self.lacks_memory;
        for part in self.parts.values_mut() {
            let has_missed = part.attempt().is_some_and(|attempt| attempt.missed.is_marked());
            if has_missed || has_room && matches!(part.state, State::Full) {
                // There is room now: what the queue held has been handed out.
                part.state = State::Waiting {
                    until: Duration::ZERO,
                };
            }
        }
    }

    fn start_what_is_due(&mut self) {
        let now = self.now();
        let is_due = |part: &&Part| part.due().is_some_and(|due| due <= now);
        let due: Vec<Bytes> = self
            .parts
            .values()
            .filter(is_due)
            .map(|part| part.range.start.clone())
            .collect();
        for start in due {
            self.start_or_refresh(&start);
        }
    }

    /// Starts the part that begins with a key, unless the map is to be asked first.
    fn start_or_refresh(&mut self, start: &Bytes) {
        let now = self.now();
        let Some(part) = self.parts.get_mut(start) else {
            return;
        };
        if let State::Starting { attempt, until } = &mut part.state {
            if attempt.stream.is_receiving(&self.cluster.shared) {
                *until = now.saturating_add(self.cluster.shared.config.retry.attempt_timeout);
                return;
            }
            self.last_cause = "no answer within the time limit".to_owned();
            let asked_at = now.saturating_sub(self.cluster.shared.config.retry.attempt_timeout);
            part.down_since.get_or_insert(asked_at);
            part.retry(now);
            return;
        }
        if part.hint.is_none() && part.failures > 1 {
            // Nobody has said where to go: the map may know by now.
            part.state = State::Lost;
            self.refresh();
            return;
        }
        self.start(start);
    }

    /// Has the map fetched, by a task: an application may never wait long enough in [`Watch::next`].
    fn refresh(&mut self) {
        if self.refreshing.is_empty() {
            let cluster = Arc::clone(&self.cluster);
            let seen = cluster.routes.table().fetched;
            let refreshing = async move { cluster.refresh(seen).await };
            self.refreshing.spawn(refreshing);
        }
    }

    /// Goes on after the map was fetched; with the old one, where that failed.
    fn start_what_was_lost(&mut self, refreshed: Result<Result<(), Setback>, JoinError>) {
        let now = self.now();
        match refreshed {
            Ok(Ok(())) => self.replaced = Outage::default(),
            Ok(Err(Setback {
                kind: Kind::Refused(Refusal::WrongCluster),
                cause,
            })) if self.replaced.persists(now, OUTAGE_MIN) => {
                self.over = Some(WatchError::WrongCluster { message: cause });
            }
            Ok(Err(setback)) => self.last_cause = setback.cause,
            Err(panic) => self.last_cause = panic.to_string(),
        }
        let is_lost = |part: &&Part| matches!(part.state, State::Lost);
        let lost = self.parts.values().filter(is_lost);
        let lost: Vec<Bytes> = lost.map(|part| part.range.start.clone()).collect();
        for start in lost {
            self.start(&start);
        }
    }

    /// Starts the part that begins with a key on the host that is taken for its shard's home.
    fn start(&mut self, start: &Bytes) {
        let (shard, _) = self.cluster.routes.shard_of(start);
        self.cut(start, &shard);
        if let Err(setback) = self.ask(start, &shard) {
            self.last_cause = setback.cause;
            let now = self.now();
            if let Some(part) = self.parts.get_mut(start) {
                part.retry(now);
            }
        }
    }

    /// Cuts a part where its shard ends.
    fn cut(&mut self, start: &Bytes, shard: &Shard) {
        let Some(part) = self.parts.get_mut(start) else {
            return;
        };
        let ends_here = shard.end.is_empty() || !part.range.end.is_empty() && part.range.end <= shard.end;
        if ends_here {
            return;
        }
        let rest = part.split_off(&shard.end, Backoff::new(&self.cluster.shared));
        self.parts.insert(rest.range.start.clone(), rest);
    }

    fn ask(&mut self, start: &Bytes, shard: &Arc<Shard>) -> Result<(), Setback> {
        let shared = &self.cluster.shared;
        let config = &shared.config;
        let Some(part) = self.parts.get_mut(start) else {
            return Ok(());
        };
        let address = part.hint.take().or_else(|| address(shard, part.failures));
        let address = address.ok_or_else(|| Setback::host_failed("no host is known"))?;
        let channel = || Ok(self.cluster.pool.link(&address)?.channel());
        let stream = self.cluster.watches.to(&address, shared, channel)?;
        self.next_attempt += 1;
        let number = self.next_attempt;
        let missed = Missed::new(Arc::clone(&self.wake));
        let listener = Listener {
            attempt: number,
            queue: self.queue.clone(),
            missed: missed.clone(),
            begun: Vec::new(),
            charge: self.meter.split_off(),
        };
        let call = StartWatch {
            shard_id: shard.id,
            r#gen: shard.generation,
            start: part.range.start.clone(),
            end: part.range.end.clone(),
            previous: self.with_previous,
            skip_to: self.skip_to.clone(),
            outline_after: self.outline_after,
            from: Some(part.after.map_or(From::Now(true), From::After)),
        };
        let id = stream.start(call, listener)?;
        self.attempts.retain(|_, first| first != start);
        self.attempts.insert(number, start.clone());
        part.shard_id = shard.id;
        part.state = State::Starting {
            attempt: Attempt {
                number,
                address,
                missed,
                stream,
                id,
            },
            until: config.clock.now().saturating_add(config.retry.attempt_timeout),
        };
        Ok(())
    }

    /// What an attempt tells. That of an earlier one does not count any more.
    fn take(&mut self, attempt: u64, told: Told) -> Result<Option<WatchUpdate>, WatchError> {
        let now = self.now();
        let goes_on = !matches!(told, Told::Events(..)) && self.outlasts_outage();
        let part = self
            .attempts
            .get(&attempt)
            .and_then(|start| self.parts.get_mut(start));
        let current = |part: &&mut Part| part.attempt().is_some_and(|current| current.number == attempt);
        let Some(part) = part.filter(current) else {
            return Ok(None);
        };
        let told = match told {
            Told::Lost(setback)
                if setback.kind == Kind::Refused(Refusal::Denied)
                    && self.cluster.routes.shard_of(&part.range.start).0.replicas.len() > 1
                    && !part.confirm_denial() =>
            {
                Told::Ended(Setback::host_failed(setback.cause), 0)
            }
            told => told,
        };
        let (setback, oldest) = match told {
            Told::Started(revision) => {
                part.start(revision, Backoff::new(&self.cluster.shared));
                return Ok(None);
            }
            Told::Events(..) if self.ready.len() >= self.queue.max_capacity() => {
                part.state = State::Full;
                return Ok(None);
            }
            Told::Events(events, charge) => {
                return Ok(part.update(events).inspect(|_| self.charges.push(charge)));
            }
            Told::NoMemory => {
                (part.state, self.lacks_memory) = (State::Full, true);
                return Ok(None);
            }
            Told::Ended(
                Setback {
                    kind: Kind::HostFailed | Kind::Busy,
                    cause,
                },
                _,
            ) if !goes_on && part.outage.persists(now, self.patience) => {
                return Err(WatchError::Deadline { cause });
            }
            Told::Ended(setback, oldest) => (setback, oldest),
            Told::Lost(setback) => (setback, 0),
        };
        self.last_cause.clone_from(&setback.cause);
        match setback.kind {
            Kind::Refused(refusal) => return Err(WatchError::refused(refusal, setback.cause, oldest)),
            Kind::NotHome(Some(home)) => {
                let (shard, _) = self.cluster.routes.shard_of(&part.range.start);
                self.cluster
                    .routes
                    .correct_home(shard.id, shard.generation, &home.address);
                // Two hosts that point at each other are left for what the map says.
                let followed_max = self.cluster.shared.config.retry.redirects_max as usize;
                part.hint = (part.failures <= followed_max).then(|| Arc::from(home.address.as_str()));
            }
            // The map is asked for.
            _ => part.failures = part.failures.max(1),
        }
        part.retry(now);
        Ok(None)
    }

    pub(super) fn now(&self) -> Duration {
        self.cluster.shared.config.clock.now()
    }
}

impl Part {
    /// Events as an update, without what was told before.
    pub(super) fn update(&mut self, mut told: WatchEvents) -> Option<WatchUpdate> {
        self.cap(&mut told);
        let after = self.after.unwrap_or(0);
        if told.revision <= after {
            return None;
        }
        self.after = Some(told.revision);
        let events = told.events.into_iter().filter_map(|event| {
            let pair = event.pair.filter(|pair| pair.mod_revision > after)?;
            Some(Event {
                pair,
                previous: event.previous,
                previous_omitted: event.previous_omitted,
            })
        });
        Some(WatchUpdate {
            part: self.range.start.clone(),
            shard_id: self.shard_id,
            events: events.collect(),
            revision: told.revision,
        })
    }
}

/// The host to ask: the home, or where that is not known or was of no use each replica in turn.
fn address(shard: &Shard, failures: usize) -> Option<Arc<str>> {
    match &shard.home {
        Some(home) if failures.is_multiple_of(2) || shard.replicas.is_empty() => Some(Arc::clone(home)),
        _ => shard
            .replicas
            .get((failures / 2) % shard.replicas.len().max(1))
            .cloned(),
    }
}

/// The parts that a watch begins with, or why there is no such watch.
fn first_parts(
    cluster: &Cluster,
    range: &KeyRange,
    from: WatchFrom,
) -> Result<Vec<(KeyRange, Option<u64>)>, &'static str> {
    if !range.end.is_empty() && range.end <= range.start {
        return Err("the range has no keys");
    }
    match from {
        WatchFrom::Now => Ok(vec![(range.clone(), None)]),
        WatchFrom::After(after) => {
            let (shard, _) = cluster.routes.shard_of(&range.start);
            let shard = KeyRange {
                start: shard.start.clone(),
                end: shard.end.clone(),
            };
            match common(range, &shard).as_ref() == Some(range) {
                true => Ok(vec![(range.clone(), Some(after))]),
                false => Err(
                    "the range lies in several shards, and each counts revisions of its own; \
                     start from a resume token or a snapshot instead",
                ),
            }
        }
        WatchFrom::Position(position) => {
            let parts = position.within(range);
            let parts = parts.ok_or("the snapshot or the position does not cover the range")?;
            Ok(parts
                .into_iter()
                .map(|(range, after)| (range, Some(after)))
                .collect())
        }
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch")
            .field("position", &self.position())
            .field("over", &self.over)
            .finish_non_exhaustive()
    }
}
