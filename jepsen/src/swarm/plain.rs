//! Registers through plain gRPC and JSON. Both use the same keys, and each call goes to a random host, once.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use client::Connector;
use godwit_plain::proto::{GetRequest, PutRequest, store_client::StoreClient};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use super::{Load, Part};
use crate::generate::Chance;
use crate::history::{Action, Operation, Outcome, Read, Wrote};
use crate::workload::{Used, WorkloadName};

const PAUSE: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(3);
/// Keys are replaced this often, which bounds the unknown outcomes of each.
const KEY_LIFE_NS: u64 = 2_000_000_000;

#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Grpc,
    Json,
}

struct Caller<'a> {
    encoding: Encoding,
    connector: Arc<dyn Connector>,
    address: &'a str,
}

pub(super) async fn work(load: &Load<'_>, encoding: Encoding) -> Used {
    let part = match encoding {
        Encoding::Grpc => Part::PlainGrpc,
        Encoding::Json => Part::Json,
    };
    let (mut used, mut chance) = (Used::default(), Chance::new(load.plan.seed ^ part as u64));
    let (recorder, hosts) = (load.recorder, &load.root.endpoints);
    while !load.stop.is_cancelled() {
        let caller = Caller {
            encoding,
            connector: load.plan.grpc_connector(),
            address: &hosts[chance.below(hosts.len() as u64) as usize],
        };
        let (process, call_ns) = (recorder.next_process(), recorder.now_ns());
        let place = ['3', 'N', 'q'][chance.below(3) as usize];
        let key = format!("{place}/register-plain{}", call_ns / KEY_LIFE_NS);
        let action = if chance.permille(500) {
            Action::Get(answer(caller.get(&key)).await.map_or(Outcome::Fail, Outcome::Ok))
        } else {
            let value = process.to_string();
            let wrote = answer(caller.put(&key, &value))
                .await
                .map(|version| Wrote { prev: None, version });
            Action::Put {
                value,
                outcome: wrote.map_or(Outcome::Info, Outcome::Ok),
            }
        };
        *used.acknowledged.entry(part).or_default() += u64::from(action.is_ok());
        let operation = Operation::new(process, key.as_str(), call_ns, Some(recorder.now_ns()), action);
        recorder.operation(operation.expect("the clock does not go back"));
        used.keys.entry(WorkloadName::Register).or_default().insert(key);
        sleep(PAUSE).await;
    }
    used
}

async fn answer<T>(call: impl Future<Output = anyhow::Result<T>>) -> Option<T> {
    timeout(DEADLINE, call).await.ok()?.ok()
}

impl Caller<'_> {
    async fn get(&self, key: &str) -> anyhow::Result<Read> {
        let (value, version) = match self.encoding {
            Encoding::Grpc => {
                let request = GetRequest {
                    key: key.to_owned().into(),
                    ..Default::default()
                };
                let pair = self.stub()?.get(request).await?.into_inner().pair;
                pair.map(|pair| (pair.value.to_vec(), pair.mod_revision)).unzip()
            }
            Encoding::Json => {
                let pair = self
                    .post("Get", json!({"key": BASE64_STANDARD.encode(key)}))
                    .await?["pair"]
                    .take();
                let value = pair["value"].as_str().map(|value| BASE64_STANDARD.decode(value));
                (value.transpose()?, number(&pair["modRevision"]))
            }
        };
        Ok(Read {
            value: value.map(|value| String::from_utf8_lossy(&value).into_owned()),
            version,
        })
    }

    /// Returns the revision.
    async fn put(&self, key: &str, value: &str) -> anyhow::Result<Option<u64>> {
        match self.encoding {
            Encoding::Grpc => {
                let request = PutRequest {
                    key: key.to_owned().into(),
                    value: value.to_owned().into(),
                    ..Default::default()
                };
                Ok(Some(self.stub()?.put(request).await?.into_inner().revision))
            }
            Encoding::Json => {
                let [key, value] = [key, value].map(|text| BASE64_STANDARD.encode(text));
                Ok(number(
                    &self.post("Put", json!({"key": key, "value": value})).await?["revision"],
                ))
            }
        }
    }

    fn stub(&self) -> anyhow::Result<StoreClient<Channel>> {
        let endpoint = Endpoint::try_from(format!("http://{}", self.address))?;
        Ok(StoreClient::new(client::grpc::lazy_channel(
            &endpoint,
            self.connector.clone(),
        )))
    }

    /// HTTP/1.0, so that the response ends with the connection.
    async fn post(&self, method: &str, body: Value) -> anyhow::Result<Value> {
        let (host, body) = (self.address, body.to_string());
        let head = format!(
            "POST /v1/{method} HTTP/1.0\r\nhost: {host}\r\ncontent-length: {}",
            body.len()
        );
        let (mut stream, mut response) = (self.connector.connect(host).await?, String::new());
        stream
            .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
            .await?;
        stream.flush().await?;
        stream.read_to_string(&mut response).await?;
        ensure!(response.split(' ').nth(1) == Some("200"), "{response}");
        Ok(serde_json::from_str(
            response.split_once("\r\n\r\n").context("no body")?.1,
        )?)
    }
}

fn number(field: &Value) -> Option<u64> {
    field.as_str()?.parse().ok()
}
