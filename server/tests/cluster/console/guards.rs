//! What the console's port refuses.

use tokio::net::TcpStream;

use crate::harness::{Cluster, eventually, free_address};
use crate::http::fetch;

#[tokio::test]
async fn the_port_is_read_only_checks_names_and_bounds_connections() {
    let (mut cluster, address) = (Cluster::processes(1), free_address());
    cluster.hosts[0].settings = vec![
        format!("console.listen={address}"),
        "console.allowed_hosts=db.example".into(),
    ];
    cluster.hosts[0].start("");
    eventually("the console listens", || async {
        TcpStream::connect(&address).await.map_err(|e| e.to_string())
    })
    .await;
    for (line, host, status) in [
        ("GET /", "db.example", 200),
        ("GET /api/overview", "localhost", 200),
        ("GET /api/heat/0/9/2", "localhost", 200),
        ("GET /", "other.example", 403),
        ("GET /api/overview", "other.example", 403),
        ("POST /api/overview", "localhost", 405),
        ("GET /../Cargo.toml", "localhost", 404),
        ("GET /api/shard/x", "localhost", 404),
    ] {
        assert_eq!(
            fetch(&address, line, &[("host", host)], "").await.0,
            status,
            "{line} at {host}"
        );
    }

    let began = std::time::Instant::now();
    let silent: Vec<_> = (0..64)
        .map(|_| std::net::TcpStream::connect(&address).unwrap())
        .collect();
    assert_eq!(fetch(&address, "GET /", &[], "").await.0, 200);
    let is_closed = |stream: &std::net::TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_ok()
    };
    assert!(silent.iter().any(is_closed), "a 65th connection was served");
    assert!(
        began.elapsed().as_secs() >= 5,
        "one was closed before its timeout"
    );
}
