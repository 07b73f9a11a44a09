//! The read mode that a request asks for.

use std::time::Duration;

use client::{Client, ReadMode};

use crate::error::InvalidRequest;
use crate::proto::ReadOptions;
use crate::proto::read_options::Mode;

/// As on the command line.
const STALENESS_DEFAULT: Duration = Duration::from_secs(5);

/// A handle that reads as the request's fields say.
pub(crate) fn reader(
    client: &Client,
    options: Option<ReadOptions>,
    unconfirmed: bool,
) -> Result<Client, InvalidRequest> {
    let options = options.unwrap_or_default();
    let mode = Mode::try_from(options.mode).or(Err(InvalidRequest::ReadMode(options.mode)))?;
    Ok(client.with_read_mode(match (mode, options.max_staleness_ms) {
        (Mode::Rule, None) if unconfirmed => return Ok(client.with_unconfirmed_reads()),
        (Mode::Rule, None) => return Ok(client.clone()),
        _ if unconfirmed => return Err(InvalidRequest::UnconfirmedAndReadMode),
        (Mode::Index, None) => ReadMode::Index,
        (Mode::Lease, None) => ReadMode::Lease,
        (Mode::Follower, None) => ReadMode::Follower,
        (Mode::Stale, None) => ReadMode::Stale(STALENESS_DEFAULT),
        (Mode::Stale, Some(bound_ms)) => ReadMode::Stale(Duration::from_millis(bound_ms.into())),
        (_, Some(_)) => return Err(InvalidRequest::StalenessWithoutStale),
    }))
}
