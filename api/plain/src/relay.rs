//! The task that moves the batches of an SDK watch into a response stream, for every kind of watch.
//!
//! The call's account is charged for the queued batches, and through [meters](WatchMeter) for what the SDK
//! holds. If either has no room, the relay ends the SDK's watch, waits for room, and opens it again after the
//! last batch that was sent. So a backlog stays in the shards, and no relay waits for a pool in which it
//! holds memory.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, WatchError};
use godwit_budget::{Account, Exhausted, Reservation, SMALL_BYTES, Slot, Stage, Window};
use godwit_http::grpc::Messages;
use prost::Message;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::CallError;
use crate::outbox::Outbox;
use crate::watch_meter::WatchMeter;

/// How long room is kept for changes that do not come, as when they wait for a lost shard.
const PREPAID_TIME_MAX: Duration = Duration::from_secs(10);
/// The same, from a progress note that comes while changes wait for other shards.
const HELD_BACK_TIME_MAX: Duration = Duration::from_secs(1);
/// Others may hold the pool `reorder` for a whole outage, and a watch that waits for it tells nothing.
const REORDER_WAIT_MAX: Duration = Duration::from_secs(15);

/// One kind of watch, and its position.
pub(crate) trait Source: Send + 'static {
    type Watch: Send + 'static;
    type Batch: Send;

    /// Opens a watch after the last batch that was sent.
    fn open(&mut self) -> impl Future<Output = Result<Self::Watch, CallError>> + Send;

    /// The memory that opening takes, if it reads the first batch.
    fn opening_bytes(&mut self) -> impl Future<Output = Result<Option<usize>, CallError>> + Send {
        ready(Ok(None))
    }

    fn next(
        &mut self,
        watch: &mut Self::Watch,
    ) -> impl Future<Output = Result<Next<Self::Batch>, CallError>> + Send;

    fn send(&mut self, batch: Self::Batch, room: Slot, outbox: &Outbox) -> impl Future<Output = ()> + Send;
}

/// What a watch has to tell. A batch comes with about its size, encoded.
pub(crate) enum Next<B> {
    Changes(B, usize),
    /// Any later batch replaces it, so it is dropped for lack of room.
    Progress(B, usize),
    /// The watch has to be opened again.
    Lapse,
}

pub(crate) struct Relay {
    window: Window,
    /// For progress notes during a prepayment, which may fill `window`.
    notes: Window,
    outbox: Outbox,
    received: Arc<WatchMeter>,
    reordered: Arc<WatchMeter>,
}

/// Room that the relay has waited for. It covers the meters until the first changes take it.
struct Prepaid {
    room: Slot,
    reordered: Option<Reservation>,
    until: Instant,
}

impl Relay {
    /// Also returns the response stream, for which it queues up to `bytes_max`.
    pub(crate) fn new(account: &Account, bytes_max: u64) -> (Self, Messages) {
        let (outbox, responses) = Outbox::new();
        let relay = Self {
            window: Window::new(account.clone(), Stage::Response, bytes_max),
            notes: Window::new(account.clone(), Stage::Response, SMALL_BYTES as u64),
            outbox,
            received: WatchMeter::new(account, Stage::Response),
            reordered: WatchMeter::new(account, Stage::Reorder),
        };
        (relay, responses)
    }

    /// The handle with which a source must open its watches.
    pub(crate) fn metered(&self, client: &Client) -> Client {
        client.with_watch_meters(self.received.clone(), self.reordered.clone())
    }

    /// Queues the first response, which has no events and needs no room.
    pub(crate) fn announce(&self, response: &impl Message) {
        self.outbox.push(response, None);
    }

    /// Waits for the room of a first batch.
    pub(crate) async fn reserve(&self, bytes: usize) -> Slot {
        self.window.reserve(bytes).await
    }

    /// Relays until the response stream is dropped, or ends it with an error. `room` is for the first
    /// changes.
    pub(crate) fn spawn<S: Source>(self, source: S, watch: S::Watch, room: Option<Slot>) {
        tokio::spawn(async move { self.outbox.fill(self.run(source, watch, room)).await });
    }

    async fn run<S: Source>(
        &self,
        mut source: S,
        mut watch: S::Watch,
        room: Option<Slot>,
    ) -> Result<!, CallError> {
        let mut prepaid = room.map(|room| Prepaid::new(room, None));
        loop {
            let batch_bytes = match self.forward(&mut source, watch, prepaid).await {
                Err(CallError::Watch(WatchError::NoMemory)) => 0,
                ended => ended?,
            };
            let (room, reordered) = self.wait_for_room(&mut source, batch_bytes).await?;
            watch = source.open().await?;
            prepaid = Some(Prepaid::new(room, reordered));
        }
    }

    /// Sends batches until the watch lapses or one has no room. Returns the size of that one.
    async fn forward<S: Source>(
        &self,
        source: &mut S,
        mut watch: S::Watch,
        mut prepaid: Option<Prepaid>,
    ) -> Result<usize, CallError> {
        loop {
            let (batch, room) = match self.expiring(&mut prepaid, source.next(&mut watch)).await? {
                Next::Changes(batch, bytes) => {
                    let (room, reordered) = prepaid.take().map(|it| (it.room, it.reordered)).unzip();
                    let Some(room) = room.or_else(|| self.window.try_reserve(bytes)) else {
                        return Ok(bytes);
                    };
                    self.settle();
                    drop(reordered);
                    (batch, room)
                }
                Next::Progress(batch, bytes) => match self.room_for_note(prepaid.as_mut(), bytes) {
                    Some(room) => (batch, room),
                    None => continue,
                },
                Next::Lapse => return Ok(0),
            };
            source.send(batch, room, &self.outbox).await;
        }
    }

    /// Also shortens a prepayment whose changes are held back.
    fn room_for_note(&self, prepaid: Option<&mut Prepaid>, bytes: usize) -> Option<Slot> {
        let Some(prepaid) = prepaid else {
            return self.window.try_reserve(bytes);
        };
        if self.reordered.is_in_use() && !self.received.is_in_use() {
            prepaid.until = prepaid.until.min(Instant::now() + HELD_BACK_TIME_MAX);
        }
        self.notes.try_reserve(bytes)
    }

    /// Waits for `next`, and meanwhile gives up the prepaid room when its time is over.
    async fn expiring<T>(&self, prepaid: &mut Option<Prepaid>, next: impl Future<Output = T>) -> T {
        let mut next = pin!(next);
        if let Some(until) = prepaid.as_ref().map(|prepaid| prepaid.until) {
            if Instant::now() < until
                && let Ok(output) = timeout_at(until, &mut next).await
            {
                return output;
            }
            self.settle();
            *prepaid = None;
        }
        next.await
    }

    /// Reserves what the watch has last asked for, and prepays the meters with it. All relays take the pools
    /// in this order.
    async fn wait_for_room(
        &self,
        source: &mut impl Source,
        batch_bytes: usize,
    ) -> Result<(Slot, Option<Reservation>), CallError> {
        if self.reordered.is_exceeded() {
            let message = "more events wait for other shards than this host has memory for".to_owned();
            return Err(WatchError::Compacted { message, oldest: 0 }.into());
        }
        if self.received.is_exceeded() {
            let limit = self.received.bytes_max();
            return Err(CallError::RevisionTooLarge { limit });
        }
        self.window.drained().await;
        let reordered_bytes = self.reordered.wanted_bytes();
        let reordered = match reordered_bytes {
            0 => None,
            bytes => {
                let granted = self.window.account().wait_for(Stage::Reorder, bytes);
                Some(timeout(REORDER_WAIT_MAX, granted).await.or(Err(Exhausted))?)
            }
        };
        let bytes = source.opening_bytes().await?.unwrap_or(batch_bytes);
        let bytes = bytes.max(self.received.wanted_bytes());
        let room = self.window.reserve(bytes).await;
        self.received.prepay(bytes);
        self.reordered.prepay(reordered_bytes);
        Ok((room, reordered))
    }

    /// Call it before prepaid room is freed, or a waiter would be granted memory that is still in use.
    fn settle(&self) {
        self.received.settle();
        self.reordered.settle();
    }
}

impl Prepaid {
    fn new(room: Slot, reordered: Option<Reservation>) -> Self {
        Self {
            room,
            reordered,
            until: Instant::now() + PREPAID_TIME_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::identity;
    use std::future::pending;

    use client::Meter;
    use futures_util::StreamExt;
    use godwit_budget::Budget;

    use super::*;
    use crate::proto::{Event, WatchResponse};

    const MIB: usize = 1 << 20;

    /// Its watch must hold `bytes` for its only batch, which it then keeps back unless it `is_due`.
    struct Holding {
        meter: Arc<WatchMeter>,
        bytes: usize,
        is_due: bool,
    }

    impl Source for Holding {
        type Watch = ();
        type Batch = ();

        fn open(&mut self) -> impl Future<Output = Result<(), CallError>> + Send {
            ready(Ok(()))
        }

        async fn next(&mut self, (): &mut ()) -> Result<Next<()>, CallError> {
            if !self.meter.try_take(self.bytes) {
                return Err(WatchError::NoMemory.into());
            }
            if !std::mem::take(&mut self.is_due) {
                pending::<()>().await;
            }
            self.meter.give_back(std::mem::take(&mut self.bytes));
            Ok(Next::Changes((), 1))
        }

        async fn send(&mut self, (): (), room: Slot, outbox: &Outbox) {
            let response_of = |events: Vec<Event>, _: bool| WatchResponse {
                events,
                ..WatchResponse::default()
            };
            outbox
                .send(vec![Event::default()], identity, response_of, 1, room)
                .await;
        }
    }

    /// Its watch has so many progress notes, and no changes.
    struct Noting(usize);

    impl Source for Noting {
        type Watch = ();
        type Batch = ();

        fn open(&mut self) -> impl Future<Output = Result<(), CallError>> + Send {
            ready(Ok(()))
        }

        async fn next(&mut self, (): &mut ()) -> Result<Next<()>, CallError> {
            if self.0 == 0 {
                pending::<()>().await;
            }
            self.0 -= 1;
            Ok(Next::Progress((), 100))
        }

        fn send(&mut self, (): (), room: Slot, outbox: &Outbox) -> impl Future<Output = ()> + Send {
            outbox.push(&WatchResponse::default(), Some(room));
            ready(())
        }
    }

    fn start(budget: &Arc<Budget>, stage: Stage, bytes: usize, is_due: bool) -> Messages {
        let (relay, responses) = Relay::new(&budget.open("", None), MIB as u64);
        let meter = match stage {
            Stage::Reorder => relay.reordered.clone(),
            _ => relay.received.clone(),
        };
        relay.spawn(Holding { meter, bytes, is_due }, (), None);
        responses
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_waits_for_the_memory_that_others_hold() {
        for stage in [Stage::Response, Stage::Reorder] {
            let budget = Budget::new(256 * MIB, 0);
            let mut holders = Vec::from_iter((0..40).map(|_| start(&budget, stage, 20 * MIB, false)));
            tokio::time::sleep(Duration::from_secs(1)).await;
            let mut late = start(&budget, stage, 20 * MIB, true);
            let patience = match stage {
                Stage::Reorder => PREPAID_TIME_MAX,
                _ => 3 * PREPAID_TIME_MAX,
            };
            assert!(timeout(patience, late.next()).await.is_err());
            assert_eq!(budget.used_bytes(stage), 20 * MIB);
            holders.clear();
            let response = timeout(3 * PREPAID_TIME_MAX, late.next()).await;
            assert!(matches!(response, Ok(Some(Ok(_)))), "{stage:?}: {response:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_prepayment_lets_no_waiter_into_a_full_pool() {
        for stage in [Stage::Response, Stage::Reorder] {
            let budget = Budget::new(256 * MIB, 0);
            let blocker = budget.open("", None).try_reserve(stage, 20 * MIB).unwrap();
            let _waiters = Vec::from_iter((0..3).map(|_| start(&budget, stage, 20 * MIB, false)));
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(blocker);
            tokio::time::sleep(4 * PREPAID_TIME_MAX).await;
            assert_eq!(budget.used_bytes(stage), 20 * MIB, "{stage:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_gets_no_room_for_reordering_ends_and_may_be_resumed() {
        let budget = Budget::new(256 * MIB, 0);
        let _blocker = budget
            .open("", None)
            .try_reserve(Stage::Reorder, 20 * MIB)
            .unwrap();
        let mut responses = start(&budget, Stage::Reorder, MIB, true);
        let ended = timeout(2 * REORDER_WAIT_MAX, responses.next()).await.unwrap();
        let ended = ended.unwrap().unwrap_err();
        assert_eq!(ended.code(), tonic::Code::Unavailable);
        assert_eq!(ended.message(), Exhausted.to_string());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_revision_that_the_host_cannot_hold_ends_a_watch_as_too_large() {
        let budget = Budget::new(256 * MIB, 0);
        let mut responses = start(&budget, Stage::Response, 100 * MIB, true);
        assert!(matches!(responses.next().await, Some(Ok(_))));
        let mut responses = start(&budget, Stage::Response, 129 * MIB, true);
        let ended = responses.next().await.unwrap().unwrap_err();
        assert_eq!(ended.code(), tonic::Code::ResourceExhausted);
    }

    #[tokio::test(start_paused = true)]
    async fn a_prepayment_for_changes_that_are_held_back_lets_notes_pass_and_ends_early() {
        let budget = Budget::new(256 * MIB, 0);
        let (relay, mut responses) = Relay::new(&budget.open("", None), MIB as u64);
        let room = relay.reserve(40 * MIB).await;
        assert!(relay.reordered.try_take(MIB));
        relay.spawn(Noting(2), (), Some(room));
        for _ in 0..2 {
            let note = timeout(HELD_BACK_TIME_MAX / 2, responses.next()).await;
            assert!(matches!(note, Ok(Some(Ok(_)))), "{note:?}");
        }
        assert_eq!(budget.used_bytes(Stage::Response), 40 * MIB);
        tokio::time::sleep(2 * HELD_BACK_TIME_MAX).await;
        assert_eq!(budget.used_bytes(Stage::Response), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_would_hold_back_more_than_any_reservation_ends() {
        let mut responses = start(&Budget::new(256 * MIB, 0), Stage::Reorder, 65 * MIB, true);
        let ended = responses.next().await.unwrap().unwrap_err();
        assert_eq!(ended.code(), tonic::Code::OutOfRange);
    }
}
