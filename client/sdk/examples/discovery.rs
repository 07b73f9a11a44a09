//! Service discovery: an instance registers under a lease, and a watch reports when it comes and goes.
//!
//! Start `godwit dev`, then `cargo run -p godwit-client --example discovery`.

use std::error::Error;
use std::time::Duration;

use godwit_client::{Client, ClientConfig, KeyRange, WatchOptions};

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let hosts = std::env::var("GODWIT_CONNECT").unwrap_or_else(|_| "127.0.0.1:7420".into());
    let client = Client::connect(ClientConfig::new(hosts.split(','))).await?;

    let services = KeyRange::prefix("services/");
    let mut watch = client.watch(services, WatchOptions::default()).await?;

    // If this process dies, the lease expires and the key is deleted.
    let lease = client.lease(Duration::from_secs(30));
    lease.put("services/web/1", "127.0.0.1:8080").await?;
    let work = tokio::time::sleep(Duration::from_millis(100));
    tokio::select! {
        lost = lease.keep_alive() => return Err(lost.into()),
        () = work => {}
    }
    lease.revoke().await?;

    loop {
        for event in watch.next().await?.events {
            let instance = event.pair.key.escape_ascii();
            if event.is_deletion() {
                println!("{instance} is gone");
                return Ok(());
            }
            println!("{instance} is at {}", event.pair.value.escape_ascii());
        }
    }
}
