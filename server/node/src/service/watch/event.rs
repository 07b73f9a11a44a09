//! Changes as their watchers get them.

use client::proto::Event;
use storage::shard::command::KeyRun;
use storage::shard::{ChangePage, ChangeQuery, ReadError, ShardStore};

use crate::config::WatchConfig;
use crate::host::Host;
use crate::host::readers::{self, Length};
pub(super) use crate::machine::feed::told;
use crate::service::key_value;

/// The most bytes of previous values that one revision's events bring: a range may be deleted at one revision, or the keys of a
/// lease, and clients refuse what is longer than 64 MiB.
const PREVIOUS_BYTES_MAX: usize = 16 << 20;

/// The changes of `keys` after a revision, and their events. They are read on a blocking thread if they need the disk.
pub(super) async fn read_page(
    host: &Host,
    store: &ShardStore,
    (keys, length): (KeyRun, Length),
    after: u64,
    with_previous: bool,
) -> Result<(ChangePage, Vec<Event>), ReadError> {
    let (store, config) = (store.clone(), host.config().watch.clone());
    let read = move || {
        let end = (!keys.end.is_empty()).then_some(&keys.end[..]);
        let mut page = store.changes(page(&config, after, &keys.start, end))?;
        let events = events(&store, &mut page, with_previous, config.page_bytes_max)?;
        Ok((page, events))
    };
    readers::read(host, length, read).await
}

/// A page's changes as they are told, with what they replaced if that is asked for. A page that becomes too long by that ends
/// sooner, between two revisions.
fn events(
    store: &ShardStore,
    page: &mut ChangePage,
    with_previous: bool,
    page_bytes_max: u64,
) -> Result<Vec<Event>, ReadError> {
    let mut events: Vec<Event> = Vec::with_capacity(page.changes.len());
    // Of the page, and of its last revision, what previous values take.
    let (mut bytes, mut revision_bytes, mut revision) = (0, 0, 0);
    for at in 0..page.changes.len() {
        let change = &page.changes[at];
        if change.mod_revision != revision {
            if bytes as u64 >= page_bytes_max {
                page.changes.truncate(at);
                page.through = revision;
                break;
            }
            (revision, revision_bytes) = (change.mod_revision, 0);
        }
        let previous = match with_previous {
            true => store.version_before(&change.key, change.mod_revision)?,
            false => None,
        };
        let previous_bytes = previous
            .as_ref()
            .map_or(0, |pair| pair.key.len() + pair.value.len());
        revision_bytes += previous_bytes;
        let previous_omitted = revision_bytes > PREVIOUS_BYTES_MAX && previous.is_some();
        bytes += if previous_omitted { 0 } else { previous_bytes };
        events.push(Event {
            pair: Some(key_value(change.clone())),
            previous: previous.filter(|_| !previous_omitted).map(key_value),
            previous_omitted,
        });
    }
    Ok(events)
}

/// A page of changes after a revision, as large as the host allows.
fn page<'a>(config: &WatchConfig, after: u64, start: &'a [u8], end: Option<&'a [u8]>) -> ChangeQuery<'a> {
    ChangeQuery {
        after,
        start,
        end,
        rows_max: usize::try_from(config.page_rows_max).unwrap_or(usize::MAX),
        bytes_max: usize::try_from(config.page_bytes_max).unwrap_or(usize::MAX),
    }
}
