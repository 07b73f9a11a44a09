//! The walk that the watches of a shard share as long as they keep up.

use std::time::Duration;

use client::KeyRange;
use client::proto::{Code, Error};
use godwit_budget::{Account, Reservation, Stage};
use storage::shard::{PageEnd, ReadError};
use tokio::time::{Instant, MissedTickBehavior};

use super::catch_up::catch_up;
use super::event::{Reading, more_room, page_bytes_max};
use crate::host::{Host, LocalShard};
use crate::machine::feed::{Pace, Page, Watch};
use crate::service::{closure, home_in_map, led_elsewhere, problem, unreadable};

/// How often a shard without changes is asked whether it is still led here.
const LOOK_AROUND: Duration = Duration::from_millis(250);

/// Tells a shard's watches its changes, until there is no watch left. The caller has the right to.
pub(super) async fn pump(host: Host, local: LocalShard) {
    let feed = &local.feed;
    let account = host.shard_account(local.group.id());
    let mut revisions = feed.revisions();
    // What was applied between the beginning and now is a change, too.
    revisions.mark_changed();
    let progress_interval = Duration::from_millis(host.config().watch.progress_interval_ms);
    let mut progress_at = Instant::now() + progress_interval;
    let mut look_around = tokio::time::interval(LOOK_AROUND);
    look_around.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            // The feed itself sends, so there is always somebody who may.
            _ = revisions.changed() => {}
            _ = look_around.tick() => {}
        }
        if let Some(error) = obstacle(&host, &local) {
            feed.end_all(&error);
        } else if let Err(error) = tell_news(&host, &local, &account).await {
            tracing::warn!(shard = %local.group.id(), %error, "watches end");
            feed.end_all(&unreadable(&error));
        } else if Instant::now() >= progress_at {
            progress_at = Instant::now() + progress_interval;
            feed.tell_progress();
        }
        if feed.rest() {
            return;
        }
    }
}

/// Why this replica cannot serve watches. A leader that is cut off would report no changes and no error.
pub(super) fn obstacle(host: &Host, local: &LocalShard) -> Option<Error> {
    let shard = local.group.id();
    if !host.has_quorum(shard) && !local.group.is_in_contact() {
        return Some(problem(
            Code::Unavailable,
            format!("host {} cannot reach a quorum of shard {}", host.id().0, shard.0),
        ));
    }
    let is_current = host
        .shard(shard)
        .is_some_and(|current| current.group.replica() == local.group.replica());
    (!is_current || !local.group.is_leader()).then(|| led_elsewhere(home_in_map(host, shard)))
}

async fn tell_news(host: &Host, local: &LocalShard, account: &Account) -> Result<(), ReadError> {
    let mut pace = Pace::new(account);
    let fall_behind =
        |number: u64, watch: Watch| host.spawn(catch_up(host.clone(), local.clone(), number, watch));
    loop {
        let (position, with_previous) = local.feed.position();
        let Some((page, news, _room)) = read_news(host, local, account, position, with_previous).await?
        else {
            local.feed.skip(position, local.store.revision(), &fall_behind);
            return Ok(());
        };
        pace.visit(page.memory_bytes()).await;
        // A merge has restarted the feed meanwhile.
        if local.feed.position().0 != position {
            continue;
        }
        if !closure::is_open(host, local) {
            local
                .feed
                .end_refused(|keys| closure::of_watch(host, local, keys));
        }
        let told = local
            .feed
            .tell((&page, &news), with_previous, &mut pace, &fall_behind);
        if told.await && news.through >= news.newest {
            return Ok(());
        }
    }
}

/// The next page. One that takes more than a slice, or needs the disk, waits for room and for its turns.
/// `None`: its first revision is too large for this host.
async fn read_news(
    host: &Host,
    local: &LocalShard,
    account: &Account,
    after: u64,
    with_previous: bool,
) -> Result<Option<(Page, PageEnd, Option<Reservation>)>, ReadError> {
    let (config, all) = (host.config(), KeyRange::all());
    let reading = |room_bytes| {
        Reading::new(
            &config.watch,
            &local.store,
            (&all, after),
            with_previous,
            room_bytes,
        )
    };
    if let Some((page, end)) = reading(usize::MAX).at_once() {
        return Ok(Some((page, end, None)));
    }
    let mut room_bytes = 2 * page_bytes_max(&config.watch);
    loop {
        let mut room = account.wait_for(Stage::Reply, room_bytes).await;
        if let Some((page, end)) = reading(room_bytes).in_turns(host, account).await? {
            room.resize(page.memory_bytes());
            return Ok(Some((page, end, Some(room))));
        }
        let Some(more) = more_room(account, room_bytes) else {
            return Ok(None);
        };
        room_bytes = more;
    }
}
