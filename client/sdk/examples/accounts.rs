//! Accounts with unique emails, transfers, sessions, a cache and a leader. See docs/guide/modeling.md.
//!
//! Start `godwit dev`, then `cargo run -p godwit-client --features serde --example accounts`.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use godwit_client::{
    Action, Client, ClientConfig, KeyRange, Transaction, Tx, TxError, Watch, WatchItem, WatchOptions, to_json,
};
use serde::{Deserialize, Serialize};

const SESSION_TTL: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
struct Account {
    email: String,
    balance: u64,
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let hosts = std::env::var("GODWIT_CONNECT").unwrap_or_else(|_| "127.0.0.1:7420".into());
    let client = Client::connect(ClientConfig::new(hosts.split(','))).await?;

    let domain = format!("{:x}.example.com", rand::random::<u32>());
    let ann = register(&client, &format!("ann@{domain}"), 100).await?;
    let bob = register(&client, &format!("bob@{domain}"), 50).await?;
    if let Err(refusal) = register(&client, &format!("ann@{domain}"), 0).await {
        println!("refused: {refusal}");
    }

    let mut cache = Cache::load(&client).await?;
    transfer(&client, &ann, &bob, 30).await?;
    while cache.balance(&ann) == 100 {
        cache.advance().await?;
    }
    println!("balances: {:?}", [cache.balance(&ann), cache.balance(&bob)]);

    let session = format!("sessions/{:032x}", rand::random::<u128>());
    client.put_with_ttl(session.clone(), ann, SESSION_TTL).await?;
    if let Some(pair) = client.get(session).await?.pair {
        println!(
            "session's balance: {}",
            cache.balance(str::from_utf8(&pair.value)?)
        );
    }

    println!("total: {}", audit(&client).await?);
    client.flush().await;
    Ok(())
}

/// Returns the new account's key.
async fn register(client: &Client, email: &str, balance: u64) -> Result<String, TxError> {
    let key = format!("accounts/{:032x}", rand::random::<u128>());
    let create = async |tx: Tx| {
        let index = format!("emails/{email}");
        if tx.get(index.clone()).await?.is_some() {
            return Err(TxError::abort("the email is taken"));
        }
        tx.put(index, key.clone());
        let email = email.to_owned();
        write(&tx, &key, &Account { email, balance })
    };
    client.run(create).await?;
    Ok(key)
}

async fn transfer(client: &Client, source: &str, target: &str, amount: i64) -> Result<(), TxError> {
    let update = async |tx: Tx| {
        for (key, change) in [(source, -amount), (target, amount)] {
            let mut account = read(&tx, key).await?;
            let balance = account.balance.checked_add_signed(change);
            account.balance = balance.ok_or_else(|| TxError::abort("insufficient funds"))?;
            write(&tx, key, &account)?;
        }
        Ok(())
    };
    client.run(update).await
}

async fn read(tx: &Tx, key: &str) -> Result<Account, TxError> {
    match tx.get(key.to_owned()).await? {
        Some(pair) => pair.json().map_err(TxError::abort),
        None => Err(TxError::abort("no such account")),
    }
}

fn write(tx: &Tx, key: &str, account: &Account) -> Result<(), TxError> {
    tx.put(key.to_owned(), to_json(account).map_err(TxError::abort)?);
    Ok(())
}

/// Records the total as the leader. A leader that was replaced cannot overwrite its successor's.
async fn audit(client: &Client) -> Result<u64, Box<dyn Error>> {
    let leader = client.lock("audit/leader").campaign("auditor-1").await?;
    let accounts = KeyRange::prefix("accounts/");
    let snapshot = client.snapshot(accounts.clone()).await?;
    let mut total = 0;
    for pair in snapshot.scan(accounts, usize::MAX).collect().await? {
        total += pair.json::<Account>()?.balance;
    }
    let record = Action::put("audit/total", total.to_string());
    if !client
        .transact(Transaction::new().when(leader.fence()).then(record))
        .await?
        .succeeded
    {
        return Err("no longer the leader".into());
    }
    leader.resign().await?;
    Ok(total)
}

/// A copy of the accounts that holds every transfer whole or not at all.
struct Cache {
    accounts: BTreeMap<Vec<u8>, Account>,
    watch: Watch,
}

impl Cache {
    async fn load(client: &Client) -> Result<Self, Box<dyn Error>> {
        let range = KeyRange::prefix("accounts/");
        let snapshot = client.snapshot(range.clone()).await?;
        let mut accounts = BTreeMap::new();
        for pair in snapshot.scan(range.clone(), usize::MAX).collect().await? {
            accounts.insert(pair.key.to_vec(), pair.json()?);
        }
        let options = WatchOptions {
            from: client.after_snapshot(&snapshot.token())?,
            previous: false,
        };
        let watch = client.watch_consistent(range, options).await?;
        Ok(Self { accounts, watch })
    }

    /// Applies changes up to the next consistent point. After an error, load a new cache.
    async fn advance(&mut self) -> Result<(), Box<dyn Error>> {
        while let WatchItem::Update(update) = self.watch.next_item().await? {
            for event in update.events {
                if event.is_deletion() {
                    self.accounts.remove(&event.pair.key[..]);
                } else {
                    self.accounts.insert(event.pair.key.to_vec(), event.pair.json()?);
                }
            }
        }
        Ok(())
    }

    fn balance(&self, key: &str) -> u64 {
        self.accounts
            .get(key.as_bytes())
            .map_or(0, |account| account.balance)
    }
}
