//! The queue between a watch's task and its response stream.

use bytes::Bytes;
use client::grpc::PageBudget;
use futures_util::{StreamExt, stream};
use godwit_budget::Slot;
use godwit_http::grpc::Messages;
use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

use crate::error::CallError;

/// The events that are gathered for one response, and so encoded or turned into JSON in one step.
pub(crate) const RESPONSE_EVENTS_MAX: usize = 4096;

/// An encoded response. The last of a batch has the batch's room.
type Queued = (Result<Bytes, Status>, Option<Slot>);

/// Bounded by the window in which the sender reserves room.
pub(crate) struct Outbox(mpsc::UnboundedSender<Queued>);

impl Outbox {
    pub(crate) fn new() -> (Self, Messages) {
        let (queue, mut queued) = mpsc::unbounded_channel();
        let responses = stream::poll_fn(move |context| queued.poll_recv(context));
        (Self(queue), responses.map(|(response, _)| response).boxed())
    }

    /// Queues `items` in responses of up to `events_max`, and lets other tasks run meanwhile. `response_of` is told whether
    /// it makes a fragment. `room` is fitted to all responses, and freed once the last has been read.
    pub(crate) async fn send<T, E: Message, R: Message>(
        &self,
        items: Vec<T>,
        event_of: impl Fn(T) -> E,
        mut response_of: impl FnMut(Vec<E>, bool) -> R,
        events_max: usize,
        mut room: Slot,
    ) {
        if items.len() > RESPONSE_EVENTS_MAX {
            let held = room.reservation.bytes() + items.len() * size_of::<T>();
            room.reservation.resize(held);
        }
        let (mut events, mut budget, mut bytes) = (Vec::new(), PageBudget::default(), 0);
        for (index, item) in items.into_iter().enumerate() {
            let event = event_of(item);
            let is_full = !budget.admit(&event) || events.len() == events_max;
            if is_full {
                bytes += self.push(&response_of(std::mem::take(&mut events), true), None);
                budget = PageBudget::default();
                budget.admit(&event);
            }
            events.push(event);
            if is_full || (index + 1).is_multiple_of(RESPONSE_EVENTS_MAX) {
                tokio::task::yield_now().await;
            }
        }
        let last = response_of(events, false);
        room.reservation
            .resize(bytes + last.encoded_len() + size_of::<Queued>());
        self.push(&last, Some(room));
    }

    /// Queues a response, and returns its memory. `room` is freed once it has been read.
    pub(crate) fn push(&self, response: &impl Message, room: Option<Slot>) -> usize {
        let encoded = Bytes::from(response.encode_to_vec());
        let bytes = encoded.len() + size_of::<Queued>();
        drop(self.0.send((Ok(encoded), room)));
        bytes
    }

    /// Runs `sender` until the response stream is dropped, or ends the stream with its error.
    pub(crate) async fn fill(&self, sender: impl Future<Output = Result<!, CallError>>) {
        let Err(error) = tokio::select! {
            failed = sender => failed,
            () = self.0.closed() => return,
        };
        drop(self.0.send((Err(error.into_stream_status()), None)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use godwit_budget::{Budget, Stage, Window};

    use super::*;
    use crate::proto::{Event, WatchResponse};

    #[tokio::test]
    async fn a_huge_batch_is_converted_in_steps_and_counted_meanwhile() {
        let account = Budget::new(0, 0).open("", None);
        let room = Window::new(account.clone(), Stage::Response, 1).reserve(1).await;
        let (outbox, mut responses) = Outbox::new();
        let items = vec![Event::default(); 3 * RESPONSE_EVENTS_MAX];
        let response_of = |events: Vec<Event>, fragment: bool| WatchResponse {
            events,
            fragment,
            ..WatchResponse::default()
        };
        let mut sending = Box::pin(outbox.send(items, std::convert::identity, response_of, usize::MAX, room));
        assert!(sending.as_mut().now_or_never().is_none());
        assert!(account.held_bytes(Stage::Response) > 3 * RESPONSE_EVENTS_MAX * size_of::<Event>());
        sending.await;
        let response = WatchResponse::decode(responses.next().await.unwrap().unwrap()).unwrap();
        assert_eq!(
            (response.events.len(), response.fragment),
            (3 * RESPONSE_EVENTS_MAX, false)
        );
        assert_eq!(account.held_bytes(Stage::Response), 0);
    }
}
