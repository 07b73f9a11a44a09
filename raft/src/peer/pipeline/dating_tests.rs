//! The pipeline against a model of how openraft dates appends and replies.

use std::convert::Infallible;

use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::advance;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::tests::{append, id};
use super::*;
use crate::cadence::tests::cadence;
use crate::runtime::{ClockSkew, HostContext};

const STEP: Duration = Duration::from_millis(10);

/// An append's last entry, and a time.
type Dated = (Option<LogId>, HostInstant);

struct Model {
    requests: mpsc::UnboundedSender<AppendEntriesRequest<TypeConfig>>,
    /// openraft's `InflightAppendQueue`.
    dates: Arc<Mutex<VecDeque<Dated>>>,
    /// With the true time of sending.
    wire: mpsc::UnboundedReceiver<(HostInstant, oneshot::Sender<()>)>,
    replies: BoxStream<'static, Result<StreamAppendResult<TypeConfig>, Infallible>>,
    /// When the last append that was answered had been sent.
    contact: Option<HostInstant>,
    matched: Option<LogId>,
}

impl Model {
    fn new(cadence: Arc<Cadence>) -> Self {
        let (requests, queue) = mpsc::unbounded_channel();
        let (sending, wire) = mpsc::unbounded_channel();
        let dates = Arc::new(Mutex::new(VecDeque::new()));
        let dating = dates.clone();
        let input = UnboundedReceiverStream::new(queue).map(move |request| {
            dating
                .lock()
                .unwrap()
                .push_back((last_of(&request), HostInstant::now()));
            request
        });
        let start = move |request| {
            let ((answer, reply), end) = (oneshot::channel(), last_of(&request));
            sending.send((HostInstant::now(), answer)).unwrap();
            reply.map(move |_| Ok(Ok(end)))
        };
        let replies = pipeline(input, Lane::Append, cadence, 8, start).boxed();
        Self {
            requests,
            dates,
            wire,
            replies,
            contact: None,
            matched: None,
        }
    }

    /// Offers the entries `from..to`.
    async fn give(&mut self, from: u64, to: u64, committed: u64) {
        let request = AppendEntriesRequest {
            leader_commit: Some(id(committed)),
            ..append(from, to)
        };
        self.requests.send(request).unwrap();
        self.run(STEP).await;
    }

    /// Answers the oldest append, if one is in flight.
    async fn answer(&mut self) {
        if let Ok((sent_at, answer)) = self.wire.try_recv() {
            self.contact = Some(sent_at);
            answer.send(()).unwrap();
        }
        self.run(STEP).await;
    }

    async fn run(&mut self, after: Duration) {
        advance(after).await;
        while let Some(reply) = self.replies.next().now_or_never() {
            self.matched = reply.unwrap().unwrap().unwrap();
            self.dates.lock().unwrap().retain(|(end, date)| {
                assert!(
                    *end > self.matched || Some(*date) <= self.contact,
                    "dated after the last contact"
                );
                *end > self.matched
            });
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overlapping_writes_take_one_round_trip_each() {
    let mut model = Model::new(cadence().into());
    for index in 1..=3 {
        model.give(index, index + 1, 0).await;
    }
    for index in 1..=3 {
        model.answer().await;
        assert_eq!(model.matched, Some(id(index)));
        model.give(4, 4, index).await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_reply_is_dated_after_its_append_was_sent_and_the_last_is_heard() {
    for seed in 0..100 {
        println!("seed {seed}");
        let (random, cadence) = (HostContext::new(seed, ClockSkew::default()), Arc::new(cadence()));
        let (mut model, mut last) = (Model::new(cadence.clone()), 1);
        for _ in 0..100 {
            match random.random_below(10) {
                0 => advance(cadence.lease).await,
                1..=4 => model.answer().await,
                _ => {
                    let from = last + 1;
                    last += random.random_below(2);
                    model.give(from, last + 1, last - random.random_below(2)).await;
                }
            }
        }
        for _ in 0..200 {
            model.run(cadence.heartbeat).await;
            model.answer().await;
        }
        assert_eq!(model.matched, Some(id(last)));
    }
}
