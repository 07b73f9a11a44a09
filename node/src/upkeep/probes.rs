//! Probing peers: for their distance all the time, and for their liveness while this host is cut off.

use std::time::Duration;

use futures_util::future::join_all;

use crate::host::Host;

/// The pauses between rounds vary from this to half a second more.
const PAUSE_MS_MIN: u64 = 750;

const PING_PAUSE: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes peers for as long as the host runs.
pub(crate) async fn measure_round_trips(host: Host) {
    let Some(raft) = host.raft() else { return };
    for round in 1..=u64::MAX {
        // Steps of the golden ratio spread evenly, and fall into step with no period.
        tokio::time::sleep(Duration::from_millis(PAUSE_MS_MIN + round * 309 % 500)).await;
        for (peer, sampled) in host.probe_targets() {
            let (prober, raft) = (host.clone(), raft.clone());
            host.spawn(async move {
                let round_trip = raft.probe(peer).await;
                if let Some((zone, failures)) = sampled {
                    prober.round_trips().record(zone, failures, round_trip);
                    raft.note_round_trip(prober.longest_round_trip());
                }
            });
        }
    }
}

pub(crate) async fn ping_while_cut_off(host: Host) {
    let Some(raft) = host.raft() else { return };
    loop {
        tokio::time::sleep(PING_PAUSE).await;
        let mut silent = None;
        if host.misses_controller() || !host.quorums().lost().is_empty() {
            let peers = Vec::from_iter(host.map().hosts.keys().copied().filter(|id| *id != host.id()));
            let replies = join_all(peers.iter().map(|peer| raft.ping(*peer, PING_TIMEOUT))).await;
            let missed = peers
                .into_iter()
                .zip(replies)
                .filter(|(_, reply)| reply.is_none());
            silent = Some(missed.map(|(peer, _)| peer).collect());
        }
        host.note_silent(silent);
    }
}
