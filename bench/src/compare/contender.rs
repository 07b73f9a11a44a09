//! A peer, reached in one way, with its best connections.

use std::collections::BTreeMap;

use anyhow::Context;

use super::Cell;
use super::turns::Side;
use crate::load::Pace;
use crate::peer::{Access, Cluster, Peer, Route};
use crate::workload::Kind;

/// Clients at which the best way to connect is looked for, but for cells of one client.
const CLIENTS: usize = 256;

pub(super) struct Contender {
    pub(super) peer: Box<dyn Peer>,
    pub(super) route: Route,
    pub(super) side: Side,
    best: BTreeMap<Alike, Way>,
}

/// What stands for all cells in which the same way to connect is taken to be the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alike {
    pub(super) kind: Kind,
    pub(super) clients: usize,
}

/// A way to connect. It holds no address: who leads may have changed when it is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Way {
    /// Its place among [`Peer::accesses`]; the last one, where there are fewer.
    pub(super) place: usize,
    pub(super) connections: usize,
}

impl Alike {
    pub(super) fn of(cell: &Cell) -> Self {
        let kind = match cell.kind {
            // Each connection has a watch of all keys, so that every change is told as often as there are connections.
            Kind::Watch => Kind::Watch,
            kind if kind.writes() => Kind::Put,
            _ => Kind::Get,
        };
        let clients = match cell.pace {
            Pace::Closed { clients: 1 } => 1,
            _ => CLIENTS,
        };
        Self { kind, clients }
    }
}

impl Contender {
    pub(super) fn new(side: Side, route: Route, peer: Box<dyn Peer>) -> Self {
        Self {
            peer,
            route,
            side,
            best: BTreeMap::new(),
        }
    }

    /// All ways to make so many connections.
    pub(super) async fn ways(&self, cluster: &Cluster, connections: usize) -> anyhow::Result<Vec<Way>> {
        let places = self.peer.accesses(cluster, connections).await?.len();
        let way = |place| Way { place, connections };
        Ok((0..places).map(way).collect())
    }

    pub(super) fn settle(&mut self, alike: Alike, best: Way) {
        self.best.insert(alike, best);
    }

    /// How its clients connect for a cell: each has a connection of its own at most.
    pub(super) fn way(&self, cell: &Cell) -> anyhow::Result<Way> {
        let best = self.best.get(&Alike::of(cell));
        let mut way = *best.context("a contender that was not calibrated")?;
        if let Pace::Closed { clients } = cell.pace {
            way.connections = way.connections.min(clients);
        }
        Ok(way)
    }

    /// Whom that means now.
    pub(super) async fn access(&self, cluster: &Cluster, way: Way) -> anyhow::Result<Access> {
        let accesses = self.peer.accesses(cluster, way.connections).await?;
        let mut up_to_it = accesses.into_iter().take(way.place + 1);
        up_to_it.next_back().context("a peer without a way to reach it")
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use async_trait::async_trait;

    use super::*;
    use crate::workload::Keys;

    /// Can be reached by all hosts or by its leader alone, which changes.
    struct Elected {
        leader: Arc<AtomicUsize>,
    }

    #[async_trait]
    impl Peer for Elected {
        fn name(&self) -> &'static str {
            "elected"
        }

        fn version(&self) -> anyhow::Result<String> {
            Ok(String::new())
        }

        async fn start(&self, _: &Path, _: usize) -> anyhow::Result<Cluster> {
            anyhow::bail!("not here")
        }

        async fn leader(&self, _: &Cluster) -> anyhow::Result<usize> {
            Ok(self.leader.load(Relaxed))
        }

        async fn accesses(&self, cluster: &Cluster, connections: usize) -> anyhow::Result<Vec<Access>> {
            let leader = cluster.endpoints[self.leader(cluster).await?].clone();
            let places = [cluster.endpoints.clone(), vec![leader]].into_iter();
            let access = |endpoints| Access {
                certs_dir: None,
                route: Route::Etcd,
                endpoints,
                connections,
            };
            Ok(places.map(access).collect())
        }
    }

    fn cell(kind: Kind, clients: usize) -> Cell {
        Cell {
            kind,
            keys: Keys::Uniform,
            pace: Pace::Closed { clients },
        }
    }

    #[tokio::test]
    async fn a_leader_is_found_again_after_an_election() {
        let leader = Arc::new(AtomicUsize::new(0));
        let peer = Elected {
            leader: leader.clone(),
        };
        let cluster = Cluster {
            endpoints: vec!["a".to_owned(), "b".to_owned()],
            hosts: Vec::new(),
        };
        let mut contender = Contender::new(Side::Peer, Route::Etcd, Box::new(peer));
        let ways = contender.ways(&cluster, 64).await.unwrap();
        let put = cell(Kind::Put, 16);
        contender.settle(Alike::of(&put), ways[1]);
        for (elected, address) in [(0, "a"), (1, "b")] {
            leader.store(elected, Relaxed);
            let way = contender.way(&put).unwrap();
            let access = contender.access(&cluster, way).await.unwrap();
            assert_eq!(access.endpoints, [address]);
            assert_eq!(access.connections, 16);
        }
    }

    #[test]
    fn a_watch_has_connections_of_its_own() {
        let alike = |kind| Alike::of(&cell(kind, 64));
        assert_eq!(alike(Kind::Txn), alike(Kind::Put));
        assert_eq!(alike(Kind::Scan), alike(Kind::Get));
        assert_ne!(alike(Kind::Watch), alike(Kind::Put));
        assert_ne!(alike(Kind::Put), Alike::of(&cell(Kind::Put, 1)));
    }
}
