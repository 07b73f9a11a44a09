//! Probes between hosts, which show whether a peer is degraded and whose clock is wrong.
//!
//! A probe is a ping on the main stream. Every few seconds, another one fills a packet in both directions. That
//! one has a stream of its own, since a stream that loses its full packets delivers nothing after them.
//!
//! Each ping carries the sender's opinion of the receiver, so a host learns from its peers that it is degraded
//! ([`judgment`]). Each reply carries the receiver's clocks ([`wall_clock`], [`crate::lease::drift`]). Of all
//! this, only [`ClockOrigin`] carries a guarantee.

mod judgment;
mod wall_clock;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use placement::HostId;
use storage::clock::Clock;
use tokio::time::Instant;

pub use judgment::{Degradation, Symptom};
use judgment::{Observations, Opinions, OwnLoad, Sample};
pub use wall_clock::ClockOrigin;
use wall_clock::PeerClocks;

use crate::host::RaftHost;
use crate::lease::drift;
use crate::peer::Link;
use crate::proto::{self, message::Body};

/// More than a jumbo frame holds.
static PADDING: [u8; 9 << 10] = [0; 9 << 10];
/// More than an Ethernet frame holds.
const SHORT_PADDING_BYTES: usize = 1_536;
/// One in so many padded pings has the whole padding. They are most of what an idle cluster sends between regions.
const WHOLE_PADDING_PERIOD: u64 = 8;
/// Between a padded ping that was answered and the next.
const PADDED_INTERVAL: Duration = Duration::from_secs(4);
/// Enough for a retransmission in each direction between continents.
const PADDED_TIMEOUT: Duration = Duration::from_secs(2);
/// With a longer round trip, a new stream's handshakes can time out on a link that is merely full.
const PADDED_ROUND_TRIP_MAX: Duration = Duration::from_millis(400);
/// A peer is starved if its timers run so many times later than the prober's, and later than the minimum.
const STARVED_FACTOR: u32 = 4;
const STARVED_MIN: Duration = Duration::from_millis(5);
/// A peer that is silent for longer is down, not degraded.
const PING_TIMEOUT: Duration = crate::peer::link::PATIENCE;
/// The peers whose clocks are read on demand, and how long that may take.
const CLOCKS_READ_MAX: usize = 8;
const CLOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// What a host knows from its probes, and from those of its peers.
#[derive(Default)]
pub(crate) struct Probes {
    state: Mutex<State>,
    wall_clock: OnceLock<Arc<dyn Clock>>,
}

#[derive(Default)]
struct State {
    observations: Observations,
    opinions: Opinions,
    clocks: PeerClocks,
    load: OwnLoad,
    /// By peer, the stream that last carried a padded ping, when, and how many it has carried.
    padded: BTreeMap<HostId, (Link, Instant, u64)>,
}

impl Probes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftHost {
    /// Probes a peer, and returns the round trip if it answers. To be called about once a second, also while earlier
    /// probes are in flight, and at irregular intervals, which cannot fall into step with a throttled process.
    pub fn probe(&self, peer: HostId) -> BoxFuture<'_, Option<Duration>> {
        Box::pin(async move {
            let (ping, padded) = join(self.timed_ping(peer, PING_TIMEOUT), self.padded_ping(peer)).await;
            if ping.is_some() || padded == Padded::Lost {
                let is_congested = ping.is_some_and(|(round_trip, _)| round_trip > PADDED_ROUND_TRIP_MAX);
                let sample = Sample {
                    at: self.env().context.uptime(),
                    round_trip: ping.map(|(round_trip, _)| round_trip),
                    is_starved: ping.is_some_and(|(_, is_starved)| is_starved),
                    has_lost_packets: !is_congested && matches!(padded, Padded::Lost | Padded::NoStream),
                };
                self.shared.probes.lock().observations.record(peer, sample);
            }
            ping.map(|(round_trip, _)| round_trip)
        })
    }

    /// Times one empty message on the stream to a peer, and compares clocks; `None` without a reply within `timeout`.
    pub async fn ping(&self, host: HostId, timeout: Duration) -> Option<Duration> {
        Some(self.timed_ping(host, timeout).await?.0)
    }

    /// Why most of the peers that probe this host find it degraded, if they do.
    pub fn degradation(&self) -> Option<Degradation> {
        let now = self.env().context.uptime();
        self.shared.probes.lock().opinions.verdict(now)
    }

    /// How long this host's timers have waited to run, on average over the last seconds. About 1 ms when it is idle.
    pub fn cpu_wait(&self) -> Duration {
        self.congestion().mean()
    }

    /// Reports how many cores the process has lately used.
    pub fn set_cpu_use(&self, cores: f64) {
        self.shared.probes.lock().load.cores = cores;
    }

    /// Has this clock reported to peers, and compared with theirs.
    pub fn set_wall_clock(&self, clock: Arc<dyn Clock>) {
        self.shared.probes.wall_clock.get_or_init(|| clock);
    }

    /// By how much the wall clock is ahead (positive) or behind, if it is some seconds off most of its peers.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        let own_ms = self.shared.probes.wall_clock.get()?.now_ms();
        let now = self.env().context.uptime();
        self.shared.probes.lock().clocks.offset_ms(own_ms, now)
    }

    /// The Unix time `own_ms` of this host's wall clock, or that of its peers if they outvote it.
    pub fn agreed_unix_ms(&self, own_ms: u64) -> u64 {
        let now = self.env().context.uptime();
        self.shared.probes.lock().clocks.agreed_ms(own_ms, now)
    }

    /// Bounds on the true time. `None` unless a peer's clock was read in the last seconds.
    pub fn clock_origin(&self) -> Option<ClockOrigin> {
        let own_ms = self.shared.probes.wall_clock.get()?.now_ms();
        let now = self.env().context.uptime();
        self.shared.probes.lock().clocks.origin(own_ms, now)
    }

    /// Reads those clocks of connected peers that [`Self::clock_origin`] lacks, without waiting for the next
    /// probes.
    pub fn read_clocks(&self, mut peers: Vec<HostId>) -> BoxFuture<'_, ()> {
        let now = self.env().context.uptime();
        peers.retain(|peer| self.reaches(peer.0) && !self.shared.probes.lock().clocks.knows(*peer, now));
        peers.truncate(CLOCKS_READ_MAX);
        Box::pin(async move {
            join_all(peers.into_iter().map(|peer| self.ping(peer, CLOCK_TIMEOUT))).await;
        })
    }

    /// The round trip, and whether the peer is starved.
    async fn timed_ping(&self, peer: HostId, timeout: Duration) -> Option<(Duration, bool)> {
        let (began, sent) = (Instant::now(), self.env().context.uptime());
        let reply = self
            .link(peer)
            .call(self.ping_for(peer, &[]), timeout)
            .await
            .ok()?;
        let Body::ClaimsReply(reply) = reply else {
            return Some((began.elapsed(), false));
        };
        let received = self.env().context.uptime();
        if let Some(uptime) = reply.uptime_us.map(Duration::from_micros) {
            let sample = drift::Sample {
                sent,
                peer: uptime,
                received,
            };
            self.peers().drift().record(peer.0, sample);
        }
        if let Some(unix_ms) = reply.unix_ms {
            let clocks = &mut self.shared.probes.lock().clocks;
            clocks.record(peer, unix_ms, sent, received);
        }
        // If all hosts are short of CPU, none is worse than the others.
        let limit = STARVED_MIN.max(self.congestion().peak() * STARVED_FACTOR);
        Some((began.elapsed(), Duration::from_micros(reply.starved_us) > limit))
    }

    async fn padded_ping(&self, peer: HostId) -> Padded {
        let used = {
            let padded = &mut self.shared.probes.lock().padded;
            padded.retain(|_, (_, at, _)| at.elapsed() < PADDED_INTERVAL * 2);
            let is_recent = padded
                .get(&peer)
                .is_some_and(|(_, at, _)| at.elapsed() < PADDED_INTERVAL);
            if is_recent || !self.reaches(peer.0) {
                return Padded::NotDue;
            }
            // Until it has passed, each probe tries again on a new stream.
            padded.remove(&peer).filter(|(link, ..)| link.is_connected())
        };
        let (link, carried) = match used {
            Some((link, _, carried)) => (link, carried),
            None => (self.peers().open_for_probes(peer.0), 0),
        };
        // This also delivers the opinion if the main stream is blocked by a full packet.
        if link.call(self.ping_for(peer, &[]), PING_TIMEOUT).await.is_err() {
            return Padded::NoStream;
        }
        if link
            .call(self.ping_for(peer, padding_after(carried)), PADDED_TIMEOUT)
            .await
            .is_err()
        {
            return Padded::Lost;
        }
        self.shared
            .probes
            .lock()
            .padded
            .insert(peer, (link, Instant::now(), carried + 1));
        Padded::Answered
    }

    fn ping_for(&self, peer: HostId, padding: &'static [u8]) -> proto::Message {
        let now = self.env().context.uptime();
        let mut state = self.shared.probes.lock();
        let opinion = state.observations.opinion_of(peer, now);
        state.load.note_opinion(opinion, now);
        proto::Message {
            body: Some(Body::Claims(proto::Claims {
                claims: Vec::new(),
                padding: Bytes::from_static(padding),
                opinion: opinion.into(),
            })),
            ..Default::default()
        }
    }

    pub(crate) fn answer_ping(&self, from: HostId, ping: proto::Claims) -> proto::ClaimsReply {
        let (probes, now) = (&self.shared.probes, self.env().context.uptime());
        let mut state = probes.lock();
        state.opinions.record(from, ping.opinion(), now);
        proto::ClaimsReply {
            uptime_us: Some(now.as_micros() as u64),
            unix_ms: probes.wall_clock.get().map(|clock| clock.now_ms()),
            starved_us: match state.load.is_cause(now) {
                true => 0,
                false => self.congestion().peak().as_micros() as u64,
            },
            padding: ping.padding,
            ..Default::default()
        }
    }
}

/// The padding for a stream that has carried so many padded pings. A loss replaces the stream, so the size that was
/// lost is tried until it passes.
fn padding_after(carried: u64) -> &'static [u8] {
    match carried % WHOLE_PADDING_PERIOD {
        0 => &PADDING,
        _ => &PADDING[..SHORT_PADDING_BYTES],
    }
}

/// The outcome of a padded ping.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Padded {
    NotDue,
    Answered,
    /// A small ping before it was answered.
    Lost,
    /// The peer may be down. If it is not, the full packets of the TLS handshake may be lost.
    NoStream,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_padding_fills_a_packet_and_few_fill_a_jumbo_frame() {
        let sizes = Vec::from_iter((0..80).map(|carried| padding_after(carried).len()));
        assert!(sizes.iter().all(|bytes| *bytes > 1_500));
        assert!(sizes.chunks(8).all(|chunk| chunk[0] > 9_001));
        assert!(sizes.iter().sum::<usize>() < sizes.len() * 2_600);
    }
}
