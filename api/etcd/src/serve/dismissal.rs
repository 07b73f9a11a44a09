//! Which connections are asked to go elsewhere while the host is not ready.
//!
//! Some gRPC libraries fail the first call after a GOAWAY. A client that only makes serializable reads is still served
//! here, so a connection gets one only if a call on it has failed, or if it keeps a lease alive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use godwit_node::host::Host;
use http::HeaderMap;
use tonic::{Code, Status};

/// Whether one connection needs a host with a quorum.
#[derive(Clone, Default)]
pub(super) struct Dismissal(Arc<AtomicBool>);

/// A call without a response yet. One that is dropped, as at its client's deadline, has failed.
pub(super) struct PendingCall(Option<Dismissal>);

impl Dismissal {
    pub(super) fn begin_call(&self, path: &str) -> PendingCall {
        if path.ends_with("/LeaseKeepAlive") {
            self.0.store(true, Relaxed);
        }
        PendingCall(Some(self.clone()))
    }

    pub(super) async fn until_due(self, host: Host) {
        host.until_unready().await;
        while !self.0.load(Relaxed) {
            host.until_unready().await;
        }
    }
}

impl PendingCall {
    pub(super) fn end(mut self, headers: &HeaderMap) {
        let code = Status::from_header_map(headers).map(|status| status.code());
        self.0
            .take_if(|_| !matches!(code, Some(Code::Unavailable | Code::DeadlineExceeded)));
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some(Dismissal(is_due)) = &self.0 {
            is_due.store(true, Relaxed);
        }
    }
}
