//! Counts a keyspace's calls at the host that received them, over gRPC and the gateway alike.

use std::sync::Arc;
use std::task::{Poll, ready};

use futures_util::stream::{self, StreamExt, TryStreamExt};
use godwit_node::keyspace::{Families, Labels};
use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, Opts};
use tokio::time::Instant;
use tonic::Code;

use crate::Method;
use crate::api::Messages;
use crate::error::Error;
use crate::store::Store;

const LABELS: [&str; 4] = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
/// Their series exist from the start, and the others from their first call.
const COMMON: [Method; 5] = [
    Method::Range,
    Method::Put,
    Method::Txn,
    Method::Watch,
    Method::LeaseKeepAlive,
];
/// etcd's, and the threshold of its alert. Without that one, a call of 101 ms is interpolated to 249 ms.
const BUCKETS: [f64; 12] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.15, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];
/// grpc-go's names, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

pub(crate) struct CallMetrics {
    started: IntCounterVec,
    handled: IntCounterVec,
    durations: HistogramVec,
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
    pending: IntGauge,
    failed: IntCounter,
}

/// A call in progress. Unless it has ended when this is dropped, it counts as canceled.
pub(crate) struct Observation {
    store: Arc<Store>,
    method: Method,
    began: Instant,
    code: Code,
}

/// A write in progress. One that its client gives up counts as failed, as in etcd.
pub(crate) struct Proposal<'a> {
    metrics: &'a CallMetrics,
    is_decided: bool,
}

impl CallMetrics {
    pub(crate) fn new() -> Self {
        let metrics = Self::describe().expect("the names are valid");
        for method in COMMON {
            metrics.started.with_label_values(&labels(method, Code::Ok)[..3]);
            // A rate needs a zero before the first failure.
            for code in [Code::Ok, Code::Unavailable, Code::ResourceExhausted] {
                metrics.handled.with_label_values(&labels(method, code));
            }
        }
        metrics
            .durations
            .with_label_values(&labels(Method::Range, Code::Ok)[..3]);
        metrics
    }

    fn describe() -> prometheus::Result<Self> {
        Ok(Self {
            started: IntCounterVec::new(
                Opts::new("grpc_server_started_total", "Calls of etcd's API that began."),
                &LABELS[..3],
            )?,
            handled: IntCounterVec::new(
                Opts::new("grpc_server_handled_total", "Calls of etcd's API that ended."),
                &LABELS,
            )?,
            durations: HistogramVec::new(
                HistogramOpts::new("grpc_server_handling_seconds", "Duration of calls of etcd's API.")
                    .buckets(BUCKETS.into()),
                &LABELS[..3],
            )?,
            received_bytes: IntCounter::new(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes of clients' messages.",
            )?,
            sent_bytes: IntCounter::new(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes of messages to clients.",
            )?,
            pending: IntGauge::new(
                "etcd_server_proposals_pending",
                "Writes of this host's clients in progress.",
            )?,
            failed: IntCounter::new(
                "etcd_server_proposals_failed_total",
                "Writes that found no leader, timed out or were given up.",
            )?,
        })
    }

    pub(crate) fn propose(&self) -> Proposal<'_> {
        self.pending.inc();
        Proposal {
            metrics: self,
            is_decided: false,
        }
    }

    pub(super) fn collect(&self, labels: Labels<'_>, into: &mut Families) {
        into.include(&self.started, labels);
        into.include(&self.handled, labels);
        into.include(&self.durations, labels);
        into.include(&self.received_bytes, labels);
        into.include(&self.sent_bytes, labels);
        into.include(&self.pending, labels);
        into.include(&self.failed, labels);
    }
}

impl Observation {
    pub(crate) fn begin(store: Arc<Store>, method: Method) -> Self {
        let code = Code::Cancelled;
        store
            .metrics
            .started
            .with_label_values(&labels(method, code)[..3])
            .inc();
        Self {
            store,
            method,
            began: Instant::now(),
            code,
        }
    }

    pub(crate) fn fail(&mut self, error: &Error) {
        self.code = error.code();
    }

    pub(crate) fn requests(&self, requests: Messages) -> Messages {
        let bytes = self.store.metrics.received_bytes.clone();
        requests
            .inspect_ok(move |message| bytes.inc_by(message.len() as u64))
            .boxed()
    }

    pub(crate) fn responses(mut self, opened: Result<Messages, Error>) -> Result<Messages, Error> {
        let mut responses = opened.inspect_err(|error| self.fail(error))?;
        if !self.method.is_streaming() {
            self.code = Code::Ok;
        }
        let observed = stream::poll_fn(move |context| {
            let next = ready!(responses.poll_next_unpin(context));
            match &next {
                Some(Ok(message)) => self.store.metrics.sent_bytes.inc_by(message.len() as u64),
                // The transport's word for a client that has gone. Alerts would take it for a failure.
                Some(Err(Error::Status(status))) if std::error::Error::source(status).is_some() => {}
                Some(Err(error)) => self.fail(error),
                None if self.code == Code::Cancelled => self.code = Code::Ok,
                None => {}
            }
            Poll::Ready(next)
        });
        Ok(observed.boxed())
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let (metrics, labels) = (&self.store.metrics, labels(self.method, self.code));
        metrics.handled.with_label_values(&labels).inc();
        // These wait for another client, which etcd's alert would take for a slow server.
        if matches!(self.method, Method::Lock | Method::Campaign) {
            return;
        }
        metrics
            .durations
            .with_label_values(&labels[..3])
            .observe(self.began.elapsed().as_secs_f64());
    }
}

impl Proposal<'_> {
    pub(crate) fn end(mut self, error: Option<&Error>) {
        self.is_decided = !matches!(error, Some(Error::NoLeader | Error::TimedOut));
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        self.metrics.pending.dec();
        self.metrics.failed.inc_by(u64::from(!self.is_decided));
    }
}

/// In the order of [`LABELS`].
fn labels(method: Method, code: Code) -> [&'static str; 4] {
    let kind = match method {
        Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
        _ if method.is_streaming() => "server_stream",
        _ => "unary",
    };
    let (service, name) = method.names();
    [kind, service, name, CODES[code as usize]]
}
