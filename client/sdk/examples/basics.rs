//! Writes, compare-and-set, a prefix scan and a read at a past revision.
//!
//! Start `godwit dev`, then `cargo run -p godwit-client --example basics`.

use std::error::Error;

use godwit_client::{Client, ClientConfig, Expect, KeyRange};

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let hosts = std::env::var("GODWIT_CONNECT").unwrap_or_else(|_| "127.0.0.1:7420".into());
    let client = Client::connect(ClientConfig::new(hosts.split(','))).await?;

    let first = client.put("fruit/apple", "red").await?.revision;
    client.put("fruit/banana", "yellow").await?;

    let unchanged = Expect::Revision(first);
    let swap = client.compare_and_set("fruit/apple", unchanged, "green").await?;
    if !swap.applied {
        println!("another client changed fruit/apple first");
    }

    for pair in client.scan(KeyRange::prefix("fruit/"), 100).collect().await? {
        println!("{} = {}", pair.key.escape_ascii(), pair.value.escape_ascii());
    }

    // Old versions stay readable for five minutes by default.
    if let Some(old) = client.get_at("fruit/apple", first).await?.pair {
        println!("fruit/apple was {}", old.value.escape_ascii());
    }
    Ok(())
}
