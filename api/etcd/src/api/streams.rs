//! The streaming calls.

use std::future::ready;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::Caller;
use crate::error::Error;
use crate::rpc::Request;
use crate::{Method, watch};

/// Renewals of one stream in progress. They share log entries.
const RENEWALS_AT_ONCE: usize = 1_024;

/// Encoded messages. The first error ends the call.
pub(crate) type Messages = BoxStream<'static, Result<Bytes, Error>>;

impl Caller {
    /// Starts any call.
    pub(crate) async fn open(self, method: Method, mut requests: Messages) -> Result<Messages, Error> {
        if !method.is_streaming() {
            let request = requests.try_next().await?.ok_or(Error::NoMessage)?;
            // Reads the end of the request. Otherwise HTTP/2 would reset the stream.
            requests.try_next().await?;
            return Ok(stream::once(ready(Ok(self.answer(method, request).await?))).boxed());
        }
        let responses = match method {
            Method::Watch => self.watch(requests),
            Method::LeaseKeepAlive => self.clone().keep_alive(requests),
            _ => match self.admit(method, requests.try_next().await?.ok_or(Error::NoMessage)?)? {
                Request::Observe(request) => self.clone().observe(request),
                _ => Box::pin(self.snapshot()).await?,
            },
        };
        Ok(if self.requires_leader {
            self.until_leaderless(responses)
        } else {
            responses
        })
    }

    pub(super) fn watch(&self, requests: Messages) -> Messages {
        let caller = self.clone();
        let requests = requests.try_filter_map(move |message| {
            ready(caller.admit(Method::Watch, message).map(|request| match request {
                Request::Watch(request) => request.request_union,
                _ => None,
            }))
        });
        watch::open(self.store.clone(), self.access.clone(), requests.boxed()).boxed()
    }

    fn keep_alive(self, requests: Messages) -> Messages {
        let renew = move |message| {
            let caller = self.clone();
            async move { caller.answer(Method::LeaseKeepAlive, message).await }
        };
        requests.map_ok(renew).try_buffered(RENEWALS_AT_ONCE).boxed()
    }

    fn until_leaderless(&self, mut responses: Messages) -> Messages {
        let store = self.store.clone();
        let mut lost = stream::once(async move {
            drop(
                store
                    .is_leaderless
                    .subscribe()
                    .wait_for(|is_leaderless| *is_leaderless)
                    .await,
            );
            Err(Error::NoLeader)
        })
        .boxed();
        stream::poll_fn(move |cx| match responses.poll_next_unpin(cx) {
            std::task::Poll::Pending => lost.poll_next_unpin(cx),
            next => next,
        })
        .boxed()
    }
}
