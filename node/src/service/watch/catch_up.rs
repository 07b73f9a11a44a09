//! A watch that is behind: it walks by itself, as fast as its client reads, until it has arrived.

use client::proto::{Code, Error};
use storage::shard::ReadError;

use super::event::{GROWTH, Reading, more_room, page_bytes_max};
use super::pump::obstacle;
use crate::host::{Host, LocalShard};
use crate::machine::feed::{Pace, Share, Watch, range_changed};
use crate::service::{closure, problem, unreadable};

/// The room for a watch's first page. Most have missed little, and must not fill the window of those that keep up.
const FIRST_PAGE_BYTES: usize = 16 << 10;

/// Why a watch that is behind ends.
enum End {
    /// Nobody listens any more.
    Unwanted,
    /// Its client is told.
    Told { error: Error, oldest: u64 },
}

/// How a watch reads its next page.
#[derive(Clone, Copy)]
struct Next {
    room_bytes: usize,
    /// Its last page waited for a turn, and reached the present. The little that came since is read without one: on a
    /// busy shard, the feed moves on during every change of threads.
    is_near: bool,
}

/// Tells a watch what it has missed. While that takes further pages, it is kept like a snapshot that is being read. So is
/// the watch's start, since its client may drop what it has not processed, and start again.
pub(super) async fn catch_up(host: Host, local: LocalShard, number: u64, mut watch: Watch) {
    let mut next = Next {
        room_bytes: FIRST_PAGE_BYTES,
        is_near: false,
    };
    let began_after = watch.after;
    while !local.feed.arrive(number, &watch) {
        match step(&host, &local, number, &mut watch, next).await {
            Ok(following) => {
                if !following.is_near && !next.is_near {
                    host.keep_snapshot(&local, began_after);
                    host.keep_snapshot(&local, watch.after);
                }
                next = following;
            }
            Err(End::Unwanted) => return local.feed.stop(number),
            Err(End::Told { error, oldest }) => {
                local.feed.stop(number);
                return watch.outbox.ended(watch.id, error, oldest);
            }
        }
    }
}

/// Waits for room, and sends one page if that fits.
async fn step(
    host: &Host,
    local: &LocalShard,
    number: u64,
    watch: &mut Watch,
    Next { room_bytes, is_near }: Next,
) -> Result<Next, End> {
    let _reader = watch.outbox.admit_reader().await;
    let room = watch.outbox.reserve(room_bytes).await.ok_or(End::Unwanted)?;
    if !local.feed.is_behind(number) {
        return Err(End::Unwanted);
    }
    if let Some(error) = obstacle(host, local) {
        return Err(End::Told { error, oldest: 0 });
    }
    let (config, account) = (host.config(), watch.outbox.account());
    let wanted = (&watch.range, watch.after);
    let reading = Reading::new(
        &config.watch,
        &local.store,
        wanted,
        watch.with_previous,
        room_bytes,
    )
    .skipping(&watch.range.start, watch.skip_to.as_ref())
    .outlining_after(watch.outline_after);
    let read = match is_near {
        true => reading.at_once(),
        false => reading.in_turns(host, account).await.map_err(end)?,
    };
    let Some((page, missed)) = read else {
        // A read without a turn also fails for other reasons than room.
        let Some(room_bytes) = more_room(account, room_bytes).or(is_near.then_some(room_bytes)) else {
            let message = format!(
                "the events of one revision exceed {room_bytes} bytes, this host's limit; read the keys again, and watch from there"
            );
            return Err(End::Told {
                error: problem(Code::TooLarge, message),
                oldest: 0,
            });
        };
        return Ok(Next {
            room_bytes,
            is_near: false,
        });
    };
    let excerpt = page.whole(watch.view(), &mut Pace::new(account)).await;
    if let Some(error) = closure::of_watch(host, local, &watch.range) {
        return Err(End::Told { error, oldest: 0 });
    }
    if !watch.is_within(&missed.range) {
        return Err(End::Told {
            error: range_changed(),
            oldest: 0,
        });
    }
    watch.generation = missed.range.r#gen;
    // Who has come to the present hears of it, though nothing of its own was changed last: no note of progress would tell.
    if page.count() > 0 || missed.through >= missed.newest {
        watch
            .outbox
            .send_events(watch.id, Share::alone(excerpt, room), missed.through);
    }
    watch.after = missed.through;
    let next_bytes = (page.memory_bytes() * GROWTH).min(page_bytes_max(&config.watch));
    Ok(Next {
        room_bytes: next_bytes.max(FIRST_PAGE_BYTES),
        is_near: !is_near && missed.through >= missed.newest,
    })
}

fn end(error: ReadError) -> End {
    let oldest = match &error {
        ReadError::Compacted { oldest, .. } => *oldest,
        _ => 0,
    };
    End::Told {
        error: unreadable(&error),
        oldest,
    }
}
