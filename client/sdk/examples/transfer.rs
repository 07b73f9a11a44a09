//! Concurrent transfers between two accounts, with optimistic transactions.
//!
//! Start `godwit dev`, then `cargo run -p godwit-client --example transfer`.

use std::error::Error;

use godwit_client::{Action, Client, ClientConfig, Compare, Transaction};

const CHECKING: &str = "account/checking";
const SAVINGS: &str = "account/savings";

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let hosts = std::env::var("GODWIT_CONNECT").unwrap_or_else(|_| "127.0.0.1:7420".into());
    let client = Client::connect(ClientConfig::new(hosts.split(','))).await?;

    client.put(CHECKING, "100").await?;
    client.put(SAVINGS, "0").await?;
    tokio::try_join!(save(&client, 10), save(&client, 20), save(&client, 30))?;

    let (checking, _) = read_account(&client, CHECKING).await?;
    let (savings, _) = read_account(&client, SAVINGS).await?;
    println!("checking: {checking}, savings: {savings}");
    Ok(())
}

/// Moves money to savings, and starts over if either account changed after it was read.
async fn save(client: &Client, amount: u64) -> Result<(), Box<dyn Error>> {
    loop {
        let (checking, checking_revision) = read_account(client, CHECKING).await?;
        let (savings, savings_revision) = read_account(client, SAVINGS).await?;
        let remaining = checking.checked_sub(amount).ok_or("insufficient funds")?;
        let transfer = Transaction::new()
            .when(Compare::mod_revision(CHECKING, checking_revision))
            .when(Compare::mod_revision(SAVINGS, savings_revision))
            .then(Action::put(CHECKING, remaining.to_string()))
            .then(Action::put(SAVINGS, (savings + amount).to_string()));
        if client.transact(transfer).await?.succeeded {
            return Ok(());
        }
    }
}

/// Returns the balance and the revision of its last change.
async fn read_account(client: &Client, key: &'static str) -> Result<(u64, u64), Box<dyn Error>> {
    let pair = client.get(key).await?.pair.ok_or("no such account")?;
    Ok((str::from_utf8(&pair.value)?.parse()?, pair.mod_revision))
}
