//! Notices that a keyspace has lost its leader, also while no call is made.
//!
//! A voter that is in contact with its group needs no messages for that. Otherwise the host asks the home for
//! its status. The first answer also lets the host serve serializable reads through a later outage.
//!
//! Both ways also direct calls to the leader. Without a controller the map keeps naming a lost home, and clients
//! may cancel their calls before any has found the new one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use placement::HostId;
use tokio::time::{Instant, sleep, timeout};

use crate::codec::decode;
use crate::front::lock;
use crate::pb::StatusResponse;
use crate::proto::{Empty, forwarded::Call};
use crate::store::{REQUEST_TIMEOUT, Store};

/// Longer than an election takes.
pub(crate) const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// A voter asks only after an election timeout without contact.
const VOTER_PATIENCE: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Between the questions of a host without a voter, while no stream requires a leader.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// What this host has seen of a keyspace's leaders.
#[derive(Default)]
pub(crate) struct Sightings {
    leader: u64,
    pub(crate) changes: u64,
    /// The home's last answer.
    pub(crate) status: Option<StatusResponse>,
}

impl Sightings {
    fn note(&mut self, leader: u64) {
        self.changes += u64::from(std::mem::replace(&mut self.leader, leader) != leader);
    }
}

/// Runs until the keyspace is dropped.
pub(crate) async fn follow(store: Arc<Store>) {
    let (front, mut asked) = (&store.front, Instant::now());
    while let Ok(is_served) = store.in_map(|keyspace| front.serves(&keyspace.settings.name)) {
        let is_urgent = is_served && !store.has_floor() || *store.is_leaderless.borrow();
        let is_awaited = store.is_leaderless.receiver_count() > 0;
        let is_due = match leader_in_contact(&store) {
            Some(leader) => {
                lock(&store.sightings).note(leader);
                store.redirect_to(HostId(leader));
                false
            }
            None => has_voter(&store) || is_awaited || is_served && asked.elapsed() >= IDLE_INTERVAL,
        };
        if front.host.raft().is_some() && (is_urgent || is_due) {
            asked = Instant::now();
            Box::pin(ask_home(&store)).await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn has_voter(store: &Store) -> bool {
    store
        .front
        .host
        .shard(store.shard)
        .is_some_and(|local| local.group.is_voter())
}

fn leader_in_contact(store: &Store) -> Option<u64> {
    let group = store.front.host.shard(store.shard)?.group;
    let leader = group.leader_host()?;
    (group.is_voter() && group.is_in_contact()).then_some(leader.0)
}

async fn ask_home(store: &Store) {
    let patience = if has_voter(store) {
        VOTER_PATIENCE
    } else {
        LEADERLESS_AFTER
    };
    let call = Call::Status(Empty {});
    let mut asking = pin!(store.call(&call));
    match timeout(patience, &mut asking).await {
        Ok(answer) => {
            if let Ok(status) = answer.and_then(|answer| decode::<StatusResponse>(answer.body)) {
                let mut sightings = lock(&store.sightings);
                sightings.note(status.leader);
                sightings.status = Some(status);
            }
        }
        // A home that is only slow must not end all watches.
        Err(_) if leader_in_contact(store).is_some() => {}
        Err(_) => {
            store.is_leaderless.send_replace(true);
            // A new call would begin at the same silent hosts, and never get past them.
            drop(timeout(REQUEST_TIMEOUT, asking).await);
        }
    }
}
