// A program written against the SDK of 4ec2a3b. It must compile and pass, unchanged, against every later one.

use client::{Client, ClientConfig, KeyRange, TxError, tls::TlsConnector};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::var("GODWIT_CONNECT")?;
    let mut config = ClientConfig::new(endpoints.split(','));
    if let Ok(directory) = std::env::var("GODWIT_CERTS_DIR") {
        config = config.with_tls(TlsConnector::with_certificate(directory, "root")?);
    }
    let client = Client::connect(config).await?;

    // With four shards, these keys lie in two.
    client.put("0/job", "7").await?;
    let before = client.snapshot(KeyRange::all()).await?;
    let take = async |tx: client::Tx| {
        let job = tx.get("0/job").await?.ok_or_else(|| TxError::abort("no such job"))?;
        tx.put("é/job", job.value.clone());
        tx.delete("0/job");
        Ok(job.value)
    };
    assert_eq!(client.run(take).await?, "7");
    assert!(matches!(client.run(take).await, Err(TxError::Aborted(_))));
    client.flush().await;

    assert_eq!(client.get("é/job").await?.pair.ok_or("absent")?.value, "7");
    assert_eq!(before.scan(KeyRange::prefix("0/"), 10).collect().await?.len(), 1);
    assert!(before.scan(KeyRange::prefix("é/"), 10).collect().await?.is_empty());
    Ok(())
}
