//! gRPC conventions that all of Godwit's services follow: the deadline header and the default message limit.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use prost::Message;
use tonic::transport::{Channel, Endpoint, Uri};
pub use wire::stall_timeout;

use crate::proto::{ScanResult, TransactionResult, action_result, reply};
use crate::{BoxFuture, ByteStream, Connector};

/// Metadata of `Kv.ShardMap`. In a request: the version that the caller has. A host that repeats it in its
/// response lists only the shards that have changed since; each replaces what its range overlaps.
pub const MAP_SINCE_HEADER: &str = "godwit-map-since";
/// Metadata of a shard map: a cluster version that is active.
pub const ACTIVE_VERSION_HEADER: &str = "godwit-active-version";
/// Metadata of a shard map: the cluster version that the host's data directory is ready for.
pub const ANNOUNCED_VERSION_HEADER: &str = "godwit-announced-version";
/// Metadata of a shard map: the Unix time in milliseconds, by the host's clock unless its peers outvote it.
pub const UNIX_MS_HEADER: &str = "godwit-unix-ms";
/// In the response to `ShardMap`: the id of the host that answers, which its address does not reveal behind a proxy.
pub const HOST_ID_HEADER: &str = "godwit-host-id";

/// The header that carries a call's deadline.
pub const TIMEOUT_HEADER: &str = "grpc-timeout";
/// The largest message that gRPC libraries accept by default.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Encoded pairs or events in one message. The rest is left for continuation keys and resume tokens.
pub const PAGE_BYTES_MAX: usize = 3 << 20;
/// The tag and length of a nested message, at most.
const FRAMING_BYTES: usize = 6;
const UPLOAD_BYTES_PER_S_MIN: usize = 16 << 10;

/// How much longer to wait for the reply to a request of this size, in whole seconds. A sender cannot see the progress of
/// an upload, and its keepalive pings queue behind it.
pub fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs((bytes / UPLOAD_BYTES_PER_S_MIN) as u64)
}

/// A channel to `endpoint` that connects through `connector` when it is first used.
pub fn lazy_channel(endpoint: &Endpoint, connector: Arc<dyn Connector>) -> Channel {
    endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| dial(&*connector, &uri)))
}

/// The same, connected by the caller's task, so that [`stall_timeout`] sees each step of the handshake.
pub async fn connected_channel(
    endpoint: &Endpoint,
    connector: Arc<dyn Connector>,
) -> Result<Channel, tonic::Status> {
    connect(endpoint.clone(), connector).await
}

/// Boxed, so that callers do not compile HTTP/2's connection loop again.
fn connect(endpoint: Endpoint, connector: Arc<dyn Connector>) -> BoxFuture<Result<Channel, tonic::Status>> {
    Box::pin(async move {
        let connecting =
            endpoint.connect_with_connector(tower::service_fn(move |uri| dial(&*connector, &uri)));
        connecting
            .await
            .map_err(|error| tonic::Status::from_error(error.into()))
    })
}

fn dial(connector: &dyn Connector, uri: &Uri) -> BoxFuture<std::io::Result<TokioIo<Box<dyn ByteStream>>>> {
    let connecting = connector.connect(uri.authority().map_or("", |authority| authority.as_str()));
    Box::pin(async { connecting.await.map(TokioIo::new) })
}

/// A connector that gives up once a step of connecting, such as a round trip of TLS, exceeds `limit`.
pub fn with_stall_timeout(connector: Arc<dyn Connector>, limit: Duration) -> Arc<dyn Connector> {
    Arc::new(StallLimited { connector, limit })
}

struct StallLimited {
    connector: Arc<dyn Connector>,
    limit: Duration,
}

impl Connector for StallLimited {
    fn connect(&self, address: &str) -> BoxFuture<std::io::Result<Box<dyn ByteStream>>> {
        let connecting = stall_timeout(self.limit, self.connector.connect(address));
        Box::pin(async { connecting.await? })
    }
}

/// Parses the value of [`TIMEOUT_HEADER`]: up to eight digits and a unit.
#[must_use]
pub fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(count * 3_600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// The room that is left in one message. The first item always fits, so that paging makes progress.
#[derive(Debug, Default)]
pub struct PageBudget {
    used_bytes: usize,
}

impl PageBudget {
    /// Takes room for an item; false if it does not fit. After that no other item does.
    pub fn admit(&mut self, item: &impl Message) -> bool {
        let is_first = self.used_bytes == 0;
        self.used_bytes += item.encoded_len() + FRAMING_BYTES;
        is_first || self.used_bytes <= PAGE_BYTES_MAX
    }

    /// Cuts a page to the pairs that fit, and points `next` at the first one left out. True if it was cut.
    pub fn truncate(&mut self, page: &mut ScanResult) -> bool {
        let cut = page.pairs.iter().position(|pair| !self.admit(pair));
        if let Some(cut) = cut {
            page.truncate(cut);
        }
        cut.is_some()
    }
}

/// Divides items into pages that each fit a message. No items make one empty page.
pub fn paginate<T: Message>(items: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let (mut pages, mut page, mut deadline) = (Vec::new(), Vec::new(), PageBudget::default());
    for item in items {
        if !deadline.admit(&item) {
            pages.push(std::mem::take(&mut page));
            deadline = PageBudget::default();
            deadline.admit(&item);
        }
        page.push(item);
    }
    pages.push(page);
    pages
}

/// Shortens the parts of a result that can be continued, so that a default gRPC client accepts it.
pub fn fit_message(result: &mut reply::Result) {
    let mut deadline = PageBudget::default();
    match result {
        reply::Result::Scan(page) => {
            deadline.truncate(page);
        }
        reply::Result::History(history) => {
            let count = history.versions.len();
            history.versions.retain(|version| deadline.admit(version));
            history.more |= history.versions.len() < count;
        }
        reply::Result::Transaction(transaction) => fit_transaction(transaction),
        _ => {}
    }
}

/// The same for the results of a transaction.
pub fn fit_transaction(transaction: &mut TransactionResult) {
    let mut deadline = PageBudget::default();
    let mut scans = Vec::new();
    for result in transaction
        .results
        .iter_mut()
        .filter_map(|action| action.result.as_mut())
    {
        match result {
            action_result::Result::Scan(page) => scans.push(page),
            fixed => deadline.used_bytes += fixed.encoded_len() + FRAMING_BYTES,
        }
    }
    for page in scans {
        deadline.truncate(page);
    }
}
