//! Watches. The response stream drives the SDK's watch, so a slow reader leaves its backlog in the shards.

use client::grpc::{PAGE_BYTES_MAX, paginate};
use client::{KeyRange, Watch, WatchFrom, WatchOptions, WatchPosition};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use prost::Message;
use tonic::Status;

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::watch_request::Position;
use crate::proto::{Event, WatchRequest, WatchResponse, event};
use crate::range;

pub(crate) type Responses = BoxStream<'static, Result<WatchResponse, Status>>;

pub(crate) async fn watch(call: Call, request: WatchRequest) -> Result<Responses, CallError> {
    let range = match range::select(&request.prefix, &request.start, &request.end)? {
        range if request.key.is_empty() => range,
        range if range == KeyRange::all() => KeyRange::of(request.key.clone()..=request.key),
        _ => return Err(InvalidRequest::KeyAndRange.into()),
    };
    let from = match request.position {
        None => WatchFrom::Now,
        Some(Position::AfterRevision(revision)) => WatchFrom::After(revision),
        Some(Position::ResumeToken(token)) => {
            WatchFrom::Position(WatchPosition::from_bytes(&token).ok_or(InvalidRequest::ResumeToken)?)
        }
    };
    let options = WatchOptions {
        from,
        previous: request.return_previous,
    };
    let watch = call.client().watch(range, options).await?;
    let created = WatchResponse {
        created: true,
        resume_token: watch.position().to_bytes(),
        ..WatchResponse::default()
    };
    let batches = stream::try_unfold(watch, |mut watch| async move {
        let responses = next_batch(&mut watch)
            .await
            .map_err(|error| match error.is_clean_timeout() {
                // A shard has lost its quorum. The caller can resume later, or at another host.
                true => Status::unavailable(error.to_string()),
                false => error.into(),
            })?;
        Ok::<_, Status>(Some((stream::iter(responses).map(Ok), watch)))
    });
    Ok(stream::iter([Ok(created)]).chain(batches.try_flatten()).boxed())
}

/// Updates that are ready together share one resume token, whose size grows with the number of shards.
async fn next_batch(watch: &mut Watch) -> Result<Vec<WatchResponse>, CallError> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    let mut ready = Some(watch.next().await?);
    while let Some(update) = ready.take() {
        for event in update.events.into_iter().map(Event::from) {
            bytes += event.encoded_len();
            events.push(event);
        }
        if bytes < PAGE_BYTES_MAX / 3 {
            // The next call repeats an error.
            ready = watch.next().now_or_never().and_then(Result::ok);
        }
    }
    let fragment = |events| WatchResponse {
        events,
        fragment: true,
        ..WatchResponse::default()
    };
    let mut responses: Vec<_> = paginate(events).into_iter().map(fragment).collect();
    if let Some(last) = responses.last_mut() {
        (last.fragment, last.resume_token) = (false, watch.position().to_bytes());
    }
    Ok(responses)
}

impl From<client::Event> for Event {
    fn from(change: client::Event) -> Self {
        let kind = if change.is_deletion() {
            event::Type::Delete
        } else {
            event::Type::Put
        };
        Self {
            r#type: kind.into(),
            pair: Some(change.pair.into()),
            previous: change.previous.map(Into::into),
            previous_omitted: change.previous_omitted,
        }
    }
}
