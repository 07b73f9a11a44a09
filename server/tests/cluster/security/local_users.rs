//! In a plaintext cluster, the machine's other users reach a protected keyspace only through its own
//! listeners.

use std::io;
use std::sync::Arc;

use client::{AdminClient, BoxFuture, ByteStream, Client, ClientConfig, Connector, TcpConnector};
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::{Existing, Loader, Reach};
use godwit_etcd::{Endpoint, pb};
use godwit_localcluster::need;
use godwit_node::security::methods::{Need, of_path};
use placement::auth::{ClusterRole, Realm};
use placement::{Keyspace, KeyspaceChange};
use rustix::process::Uid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::methods::{all_methods, is_denied};
use super::support::{Secure, channel, put, refused};
use crate::command_line::Shell;
use crate::harness::{PATIENCE, eventually, free_address};

const IMAGE: &str = "/godwit.keyspace.Keyspaces/Image";
/// The first bytes of framed streams.
const PEER_STREAM: u8 = 1;
const KEYSPACE_STREAM: u8 = 4;
const RELAY: u8 = 6;

/// Connects as the user `nobody`.
struct OtherUser;

impl Connector for OtherUser {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let address = address.to_owned();
        // Linux keeps user ids by thread.
        let connecting = std::thread::spawn(move || {
            rustix::thread::set_thread_uid(Uid::from_raw(65_534))?;
            std::net::TcpStream::connect(address)
        });
        Box::pin(async move {
            let stream = connecting.join().unwrap()?;
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;
            Ok(Box::new(tokio::net::TcpStream::from_std(stream)?) as _)
        })
    }
}

async fn until_denied_is(expected: bool, address: &str) {
    eventually("the host knows whether a keyspace is protected", || async {
        let found = is_denied(&channel(address, OtherUser), IMAGE).await;
        (found == expected)
            .then_some(())
            .ok_or(format!("denied: {found}"))
    })
    .await;
}

/// Checks every method and every stream of a host's own port.
async fn assert_closed(address: &str) {
    until_denied_is(true, address).await;
    let other = channel(address, OtherUser);
    for path in all_methods() {
        let is_open = match of_path(&path).unwrap() {
            Need::Nothing | Need::User => true,
            Need::Role(ClusterRole::Viewer) => !path.ends_with("/Execute"),
            _ => {
                path.contains("PlacementAdmin/")
                    && (path.ends_with("Collection") || path.ends_with("ExplainEntity"))
            }
        };
        assert_eq!(is_denied(&other, &path).await, !is_open, "{path}");
    }
    assert!(!is_denied(&channel(address, TcpConnector), IMAGE).await);

    // An admitted caller would get an answer to each.
    let admin = AdminClient::new(ClientConfig::new([address])).unwrap();
    let status = admin.status().await.unwrap();
    // A frame with the protobuf fields 1 and 2.
    let hello = [
        &[0, 0, 0, 36, 10, 32],
        status.cluster_id.as_bytes(),
        &[16, status.host_id as u8],
    ]
    .concat();
    let relay = [&(address.len() as u16).to_be_bytes(), address.as_bytes()].concat();
    for (mark, first) in [(PEER_STREAM, &hello), (KEYSPACE_STREAM, &hello), (RELAY, &relay)] {
        for (connector, is_served) in [(&TcpConnector as &dyn Connector, true), (&OtherUser, false)] {
            let mut stream = connector.connect(address).await.unwrap();
            stream.write_all(&[&[mark], &first[..]].concat()).await.unwrap();
            assert_eq!(stream.read_u8().await.is_ok(), is_served, "stream {mark}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_ca_on_one_host_closes_the_ports_of_all() {
    if need::lacks(&[need::OTHER_USERS]) {
        return;
    }
    let (mut plain, foreign) = (Secure::describe(3), Secure::describe(1));
    let (own, ca) = (foreign.certs.host("h0"), foreign.certs.ca(None).certificate);
    plain.cluster.hosts[0].settings.extend([
        format!("etcd.listen={}", foreign.etcd[0]),
        format!("etcd.cert_file={}", own.certificate.display()),
        format!("etcd.key_file={}", own.key.display()),
        format!("etcd.trusted_ca_file={}", ca.display()),
    ]);
    plain.cluster.launch().await;
    let owner = foreign.etcd_client(0, "client.root");
    eventually("the own listener serves", || async {
        owner
            .call(put("secret"))
            .await
            .map_err(|status| status.to_string())
    })
    .await;
    let addresses = plain.cluster.addresses();
    for address in &addresses {
        assert_closed(address).await;
    }
    plain.audited("access", &["refusal", IMAGE, "use sudo"]).await;
    Shell::new(&addresses).run("g backup create saved; grep -rqa secret saved");

    // The user's own application goes on.
    let config = ClientConfig {
        connector: Arc::new(OtherUser),
        deadline: PATIENCE,
        ..ClientConfig::new(addresses)
    };
    let admin = AdminClient::new(config.clone()).unwrap();
    assert_eq!(admin.create_collection("users").await.unwrap().refused, "");
    let client = Client::connect(config).await.unwrap();
    client.put("k", "v").await.unwrap();
    assert!(client.get("secret").await.unwrap().pair.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_is_closed_while_a_keyspace_or_its_import_has_passwords() {
    if need::lacks(&[need::OTHER_USERS]) {
        return;
    }
    let etcd = free_address();
    let cluster = crate::harness::Cluster::start_with(1, 1, &[&format!("etcd.listen={etcd}")]).await;
    let addresses = cluster.addresses();
    let other = Admin::connect_with(&addresses, Arc::new(OtherUser))
        .await
        .unwrap();
    let create = KeyspaceChange::Create(Keyspace::named("default"));
    other.change(&create).await.unwrap();
    let drop = KeyspaceChange::Drop(other.find("default").await.unwrap().unwrap().shard);

    let client = godwit_etcd::Client::new(&etcd).unwrap();
    super::etcd::add_user(&client, "root").await;
    client.call(pb::AuthEnableRequest {}).await.unwrap();
    refused(other.change(&drop).await, "keyspace default demands");
    assert_closed(&addresses[0]).await;

    let own = Admin::connect(&addresses).await.unwrap();
    own.change(&drop).await.unwrap();
    until_denied_is(false, &addresses[0]).await;

    let import = Loader::begin(
        &own,
        Keyspace::named("copy"),
        2,
        Existing::Refuse,
        Reach::Inherited,
    );
    let mut import = import.await.unwrap();
    import.protect(Realm::root_only()).await.unwrap();
    assert!(is_denied(&channel(&addresses[0], OtherUser), IMAGE).await);
    import.discard().await.unwrap();
    until_denied_is(false, &addresses[0]).await;
}
