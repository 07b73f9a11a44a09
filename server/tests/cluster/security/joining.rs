//! A host without a cluster, such as a wiped one at its old address, gives no verdict on credentials.

use client::Connector;
use client::tls::{Rejection, TlsConnector};
use tower::ServiceExt;

use super::support::{PASSWORD, Secure, channel};

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_has_yet_to_join_is_unavailable_to_users() {
    let mut secure = Secure::describe(1);
    secure.ok("cert create-client ann");
    secure.start_with_certificate(0);
    secure.until_ok("admin status").await;
    let address = secure.address();

    let grpc = channel(address, secure.tls("client.ann"));
    for path in [
        "/godwit.v1.Watch/Watch",
        "/godwit.v1.Kv/ShardMap",
        "/godwit.v1.Admin/Status",
        "/godwit.store.v1.Store/Get",
    ] {
        let request = hyper::Request::post(path)
            .header("content-type", "application/grpc")
            .body(tonic::body::Body::empty())
            .unwrap();
        let response = grpc.clone().oneshot(request).await.unwrap();
        let status = tonic::Status::from_header_map(response.headers()).expect(path);
        assert_eq!(status.code(), tonic::Code::Unavailable, "{path}: {status}");
    }

    let (scan, token) = ("POST /v1/Scan {}", [("authorization", "Bearer a.b")]);
    assert_eq!(secure.https("client.ann", address, scan, &[]).await.0, 503);
    assert_eq!(secure.https("", address, scan, &token).await.0, 503);
    assert_eq!(secure.https("", address, scan, &[]).await.0, 401);

    let login = TlsConnector::with_password(secure.certs.ca(None).certificate, "ann", PASSWORD).unwrap();
    let error = login.connect(address).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("it is joining"), "{error}");
    assert!(Rejection::find(&error).is_none(), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_host_of_a_secure_cluster_refuses_init() {
    let mut secure = Secure::describe(3).start().await;
    let host = &mut secure.cluster.hosts[0];
    host.kill();
    std::fs::remove_dir_all(host.folder.join("data")).unwrap();
    host.start("");
    secure.until_ok("admin status").await;
    secure.fails("init", "are calling this address");
}
