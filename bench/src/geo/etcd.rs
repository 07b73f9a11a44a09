//! Three etcd members on the emulated network, and in each zone a client that calls the leader directly.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use client::{BoxFuture, ByteStream, Connector, TcpConnector};
use godwit_demo::demo::{Access, DEADLINE, Site, Store};
use godwit_etcd::{
    Client, Endpoint,
    pb::{RangeRequest, StatusRequest},
};
use godwit_localcluster::free_address;
use godwit_net::DelayedIo;
use placement::Zone;
use placement::planner::RttMatrix;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::layout::{Layout, MEMBERS};
use super::relay;
use crate::peer::etcd::{Member, move_leader, put_request};
use crate::peer::{Cluster, Etcd};

/// Dropping it ends the members and their relays.
pub(super) struct GeoEtcd {
    pub(super) cluster: Cluster,
    leader: Zone,
    clients: BTreeMap<Zone, Client>,
    _relays: JoinSet<()>,
}

impl GeoEtcd {
    pub(super) async fn start(
        etcd: &Etcd,
        layout: &Layout,
        sites: &[Site],
        rtt: &RttMatrix,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let mut members = Vec::new();
        for _ in 0..MEMBERS {
            members.push(Member {
                client: free_address()?,
                peer: free_address()?,
                advertised: free_address()?,
            });
        }
        let mut relays = JoinSet::new();
        for (member, rtt_micros) in members.iter().zip(layout.rtt_micros) {
            let senders = members.iter().map(|sender| sender.advertised.clone());
            let peers = senders.zip(rtt_micros.map(duration)).collect();
            let listener = TcpListener::bind(&member.advertised).await?;
            relays.spawn(relay::serve(listener, member.peer.clone(), peers));
        }
        let cluster = etcd.start_members(directory, &members).await?;
        move_leader(&cluster.endpoints, &members[0].client).await?;
        let mut clients = BTreeMap::new();
        for site in sites {
            let round_trip = duration(rtt.micros(&site.zone, &layout.leader));
            clients.insert(
                site.zone.clone(),
                connect(members[0].client.clone(), round_trip).await?,
            );
        }
        Ok(Self {
            cluster,
            leader: layout.leader.clone(),
            clients,
            _relays: relays,
        })
    }
}

impl Store for GeoEtcd {
    async fn get(&self, access: Access<'_>) -> Result<Option<Bytes>, impl Display> {
        let request = RangeRequest {
            key: access.key.to_owned().into(),
            ..RangeRequest::default()
        };
        let mut reply = timeout(DEADLINE, self.clients[access.zone].call(request)).await??;
        anyhow::Ok(reply.kvs.pop().map(|pair| pair.value))
    }

    async fn put(&self, access: Access<'_>, value: Bytes) -> Result<(), impl Display> {
        let request = put_request(access.key.to_owned().into(), value);
        timeout(DEADLINE, self.clients[access.zone].call(request)).await??;
        anyhow::Ok(())
    }

    fn leader_zone(&self, _: Access<'_>) -> Option<Zone> {
        Some(self.leader.clone())
    }
}

async fn connect(address: String, round_trip: Duration) -> anyhow::Result<Client> {
    let client = Client::with_connector(&address, std::sync::Arc::new(OneWay(round_trip / 2)))?;
    // Connects now, so that no measured request does.
    client.call(StatusRequest {}).await?;
    Ok(client)
}

struct OneWay(Duration);

impl Connector for OneWay {
    fn connect(&self, address: &str) -> BoxFuture<std::io::Result<Box<dyn ByteStream>>> {
        let (connecting, delay) = (TcpConnector.connect(address), self.0);
        Box::pin(async move { Ok(Box::new(DelayedIo::new(connecting.await?, delay)) as _) })
    }
}

fn duration(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}
