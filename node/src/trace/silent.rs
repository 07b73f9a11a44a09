//! A program without traces: every call does nothing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::TraceSource;
use client::proto::Request;

/// There is no span.
pub enum Root {}

impl Root {
    pub fn source(&self) -> Arc<dyn TraceSource> {
        match *self {}
    }

    pub fn end(self) {
        match self {}
    }
}

pub fn start(_service: &str, _instance: &str) -> Result<(), String> {
    Ok(())
}

pub async fn stop() {}

pub fn begin(_name: &'static str) -> Option<Root> {
    None
}

pub(crate) fn served(_request: &Request, _took: Duration) {}

pub(crate) fn applying(_payload: Option<&Bytes>, _index: u64) -> impl FnOnce() + Send + use<> {
    || {}
}
