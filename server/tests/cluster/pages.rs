//! The Rust code of the guides. Each function holds a page's `rust` blocks, and must print its `text` blocks.

use std::error::Error;
use std::time::Duration;

use godwit_client::{
    Action, Client, ClientConfig, Expect, KeyRange, MutationError, Transaction, Tx, TxError, WatchFrom,
    WatchOptions,
};

use super::harness::{Cluster, PATIENCE};
use super::{collections, programs};

const PAGES: [&str; 6] = ["keys", "ttl", "transactions", "changes", "locks", "errors"];

fn blocks(page: &str, language: &str) -> String {
    let markdown = std::fs::read_to_string(format!("../docs/guide/{page}.md")).unwrap();
    let joined: String = markdown
        .split(&format!("```{language}\n"))
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0)
        .collect();
    assert!(!joined.is_empty(), "{page}.md has no {language} block");
    joined
}

#[test]
fn the_guides_show_this_code() {
    let dense = |text: &str| text.split_whitespace().collect::<String>();
    let here = dense(include_str!("pages.rs"));
    for page in PAGES {
        assert!(here.contains(&dense(&blocks(page, "rust"))), "{page}.md differs");
    }
}

#[test]
fn the_guides_show_its_output() {
    let expected = PAGES.map(|page| blocks(page, "text")).concat();
    programs::check_with("pages::the_guides_show_its_output", main, &expected, async || {
        let cluster = Cluster::start(3, 1).await;
        collections::create(&cluster.admin()).await;
        let environment = vec![("GODWIT_CONNECT", cluster.addresses().join(","))];
        (cluster, environment)
    });
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let hosts = std::env::var("GODWIT_CONNECT")?;
    let client = Client::connect(ClientConfig::new(hosts.split(','))).await?;
    let client = client.with_deadline(PATIENCE);
    keys(&client).await?;
    ttl(&client).await?;
    transactions(&client).await?;
    changes(&client).await?;
    locks(&client).await?;
    errors(&client).await?;
    Ok(())
}

async fn keys(client: &Client) -> Result<(), Box<dyn Error>> {
    client.put("fruit/apple", "red").await?;
    if let Some(pair) = client.get("fruit/apple").await?.pair {
        println!("{}", pair.value.escape_ascii());
    }
    client.delete("fruit/apple").await?;
    if client.get("fruit/apple").await?.pair.is_none() {
        println!("gone");
    }

    client.put("fruit/lime", "green").await?;
    client.put("fruit/fig", "purple").await?;
    for pair in client.scan(KeyRange::prefix("fruit/"), 100).collect().await? {
        println!("{} {}", pair.key.escape_ascii(), pair.value.escape_ascii());
    }

    client.put("seats/12", "free").await?;
    for buyer in ["ann", "bob"] {
        let free = Expect::Value("free".into());
        let won = client.compare_and_set("seats/12", free, buyer).await?.applied;
        println!("{buyer} {}", if won { "has the seat" } else { "is too late" });
    }

    client.add("stock/figs", 10).await?;
    println!("{} left", client.add("stock/figs", -3).await?.value);
    Ok(())
}

async fn ttl(client: &Client) -> Result<(), Box<dyn Error>> {
    let ttl = Duration::from_secs(30 * 60);
    client.put_with_ttl("sessions/91c2", "ann", ttl).await?;
    for pair in client.scan(KeyRange::prefix("sessions/"), 100).collect().await? {
        if pair.expires_at_ms > 0 {
            println!("{} will expire", pair.key.escape_ascii());
        }
    }

    client.append("messages/", "Tea at four?").await?;
    client.append("messages/", "Gladly").await?;
    for pair in client.scan(KeyRange::prefix("messages/"), 100).collect().await? {
        println!("{}", pair.value.escape_ascii());
    }
    Ok(())
}

async fn transactions(client: &Client) -> Result<(), Box<dyn Error>> {
    let transfer = async |tx: Tx| {
        if tx.add("accounts/ann", -70).await? < 0 {
            return Err(TxError::abort("no funds"));
        }
        tx.add("accounts/bob", 70).await
    };

    client.put("accounts/ann", "100").await?;
    let balance = client.run(transfer).await?;
    if let Err(error) = client.run(transfer).await {
        println!("{error}");
    }
    println!("bob has {balance}");

    let ann = client.entity("users", "ann")?;
    let sign_up = async |tx: Tx| {
        if tx.get("emails/ann@example.org").await?.is_some() {
            return Err(TxError::abort("taken"));
        }
        tx.put("emails/ann@example.org", "ann");
        tx.entity(&ann).await?.put("email", "ann@example.org")
    };
    client.run(sign_up).await?;
    if let Some(pair) = ann.get("email").await? {
        println!("{}", pair.value.escape_ascii());
    }
    Ok(())
}

async fn changes(client: &Client) -> Result<(), Box<dyn Error>> {
    client.put("jobs/1", "queued").await?;
    let jobs = KeyRange::prefix("jobs/");
    let snapshot = client.snapshot(jobs.clone()).await?;
    for pair in snapshot.scan(jobs.clone(), usize::MAX).collect().await? {
        println!("{} {}", pair.key.escape_ascii(), pair.value.escape_ascii());
    }
    client.delete("jobs/1").await?;
    let options = WatchOptions {
        from: client.after_snapshot(&snapshot.token())?,
        previous: false,
    };
    let mut watch = client.watch(jobs, options).await?;
    'jobs: loop {
        for event in watch.next().await?.events {
            if event.is_deletion() {
                println!("{} deleted", event.pair.key.escape_ascii());
                break 'jobs;
            }
        }
    }

    let mail = KeyRange::prefix("mail/");
    let mut options = WatchOptions::default();
    let resume = client.watch(mail.clone(), options.clone()).await?.position();
    client.put("mail/1", "hello").await?;
    options.from = WatchFrom::Position(resume);
    let mut watch = client.watch(mail, options).await?;
    loop {
        if let Some(event) = watch.next().await?.events.first() {
            println!("new: {}", event.pair.key.escape_ascii());
            break;
        }
    }
    Ok(())
}

async fn locks(client: &Client) -> Result<(), Box<dyn Error>> {
    let lock = client.lock("locks/report").with_ttl(Duration::from_secs(60));
    let held = lock.try_acquire(Duration::from_secs(120)).await?;
    let held = held.ok_or("the lock is taken")?;
    let put = Action::put("report", "all is well");
    let write = Transaction::new().when(held.fence()).then(put);
    if client.transact(write).await?.succeeded {
        println!("all is well");
    }
    held.release().await?;
    Ok(())
}

async fn errors(client: &Client) -> Result<(), Box<dyn Error>> {
    client.put("scores/ann", "many").await?;
    match client.add("scores/ann", 1).await {
        Err(error) if error.is_outcome_unknown() => println!("unknown outcome"),
        Err(MutationError::NotANumber { .. }) => println!("not a number"),
        Err(error) => return Err(error.into()),
        Ok(_) => {}
    }

    let pay = async |tx: Tx| {
        if tx.get("paid/order-17").await?.is_none() {
            tx.put("paid/order-17", "yes");
            tx.add("credit/ann", 5).await?;
        }
        Ok::<_, TxError>(())
    };
    client.run(pay).await?;
    client.run(pay).await?;
    if let Some(pair) = client.get("credit/ann").await?.pair {
        println!("{}", pair.value.escape_ascii());
    }
    Ok(())
}
