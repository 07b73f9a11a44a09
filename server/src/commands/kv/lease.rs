//! `godwit kv lease`: a lease is its id on all shards, and must still live at the key that a command names.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, LeaseStatus, MutationError};
use futures_util::future::join;
use serde_json::{Value, json};

use super::command::{unread, unwritten};
use super::flags::{LeaseOf, LeaseVerb};
use super::keep_alive::renew_until_gone;
use super::lease_parts;
use crate::calls::connect::{Connected, operator_for_display};
use crate::cli::{ConnectArgs, Encoding};
use crate::commands::admin::command::Operator;
use crate::commands::lock::command::CALL_TIMEOUT;
use crate::text::{self, escaped, octets};
use crate::{Exit, VerbError};

/// The least time that a renewal gives each shard to answer.
const PATIENCE_MIN: Duration = Duration::from_secs(2);

/// Does what is asked, and says what came of it.
pub(crate) async fn answer(
    connect: &ConnectArgs,
    connected: &Connected,
    verb: LeaseVerb,
    encoding: Encoding,
    json: bool,
) -> Result<(Exit, String), VerbError> {
    let client = &connected.client;
    match verb {
        LeaseVerb::List => {
            let calls = operator_for_display(connect).await?;
            let report = Operator { connect, calls }.leases(connected.left()).await?;
            Ok((
                report.exit,
                if json {
                    report.document.to_string()
                } else {
                    report.text
                },
            ))
        }
        LeaseVerb::KeepAlive(LeaseOf { key, id }) => {
            let key = encoding.decode(&key)?;
            let interrupted = godwit_node::process::told_to_end().map_err(VerbError::Process)?;
            let (exists, text) = tokio::select! {
                gone = renew_until_gone(client, &key, id) => gone.map(|()| (false, absent(id)))?,
                _ = interrupted => (true, format!("stopped renewing lease {id}")),
            };
            Ok(told(exists, json, existence(id, exists), text))
        }
        LeaseVerb::Grant { key, ttl_ms, id } => {
            let key = encoding.decode(&key)?;

            let ttl = Duration::from_millis(ttl_ms);
            let id = id.unwrap_or_else(|| client.lease(ttl).id());
            let granted = client.grant_lease(key.clone(), id, ttl).await;
            let granted = granted.map_err(|error| unwritten(&key, error))?;
            let text = match granted {
                true => id.to_string(),
                false => format!("there is a lease {id} already"),
            };
            Ok(told(
                granted,
                json,
                json!({ "id": id, "id_text": id.to_string(), "granted": granted, "ttl_ms": ttl_ms }),
                text,
            ))
        }
        LeaseVerb::Keep(LeaseOf { key, id }) => {
            let exists = keep(client, encoding.decode(&key)?, id).await?;
            Ok(changed(id, exists, json, "kept"))
        }
        LeaseVerb::Revoke(LeaseOf { key, id }) => {
            let key = encoding.decode(&key)?;
            let named = at_key(&key, client.revoke_lease(key.clone(), id).await);
            let others: Result<Vec<()>, _> = lease_parts::revoke(client, id).await.into_iter().collect();
            let exists = named? | !others.map_err(in_part("revoked"))?.is_empty();
            Ok(changed(id, exists, json, "revoked"))
        }
        LeaseVerb::Status(LeaseOf { key, id }) => {
            let found = status(client, encoding.decode(&key)?, id).await?;
            Ok(told(
                found.is_some(),
                json,
                document(id, found.as_ref()),
                lines(id, found.as_ref()),
            ))
        }
    }
}

/// False if the lease does not live at `key`.
async fn keep(client: &Client, key: Bytes, id: u64) -> Result<bool, VerbError> {
    let others = async {
        // A shard that is down must not keep the caller from its next renewal.
        let status = client
            .with_deadline(PATIENCE_MIN)
            .lease_status(key.clone(), id)
            .await;
        let ttl = status.ok().flatten().map(|status| status.ttl);
        let bounded = ttl.map(|ttl| client.with_deadline((ttl / 3).clamp(PATIENCE_MIN, CALL_TIMEOUT)));
        lease_parts::keep(bounded.as_ref().unwrap_or(client), id).await
    };
    let (named, others) = join(client.keep_lease(key.clone(), id), others).await;
    if !at_key(&key, named)? {
        return Ok(false);
    }
    others
        .into_iter()
        .try_for_each(|kept| kept)
        .map_err(in_part("renewed"))?;
    Ok(true)
}

/// The keys of all parts, and the time until the first of them expires.
async fn status(client: &Client, key: Bytes, id: u64) -> Result<Option<LeaseStatus>, VerbError> {
    let named = client.lease_status(key.clone(), id).await;
    if named
        .map_err(|source| unread(text::abridged(&key), source))?
        .is_none()
    {
        return Ok(None);
    }
    let parts: Result<Vec<_>, _> = lease_parts::find(client, id).await.into_iter().collect();
    Ok(parts?.into_iter().map(|(_, part)| part).reduce(|mut all, part| {
        (all.ttl, all.left) = (all.ttl.min(part.ttl), all.left.min(part.left));
        all.keys_total += part.keys_total;
        all.keys.extend(part.keys);
        all
    }))
}

/// Whether a change found the lease; that there is none is an answer, too.
fn at_key<T>(key: &[u8], outcome: Result<T, MutationError>) -> Result<bool, VerbError> {
    match outcome {
        Ok(_) => Ok(true),
        Err(MutationError::NoLease { .. }) => Ok(false),
        Err(error) => Err(unwritten(key, error)),
    }
}

fn in_part(action: &'static str) -> impl Fn(VerbError) -> VerbError {
    move |source| VerbError::PartOfLease {
        action,
        source: Box::new(source),
    }
}

fn changed(id: u64, exists: bool, json: bool, what: &str) -> (Exit, String) {
    let text = if exists { what.to_owned() } else { absent(id) };
    told(exists, json, existence(id, exists), text)
}

fn existence(id: u64, exists: bool) -> Value {
    json!({ "id": id, "id_text": id.to_string(), "exists": exists })
}

fn told(found: bool, json: bool, document: Value, text: String) -> (Exit, String) {
    let exit = if found { Exit::Ok } else { Exit::NotFound };
    (exit, if json { document.to_string() } else { text })
}

fn absent(id: u64) -> String {
    format!("there is no lease {id} on this shard, or it has ended")
}

/// `keys` may be fewer than `keys_total`.
fn document(id: u64, found: Option<&LeaseStatus>) -> Value {
    let Some(status) = found else {
        return existence(id, false);
    };
    let keys: Vec<Value> = status.keys.iter().map(|key| octets(key)).collect();
    json!({
        "id": id,
        "id_text": id.to_string(),
        "exists": true,
        "ttl_ms": milliseconds(status.ttl),
        "left_ms": milliseconds(status.left),
        "keys_total": status.keys_total,
        "keys": keys,
    })
}

fn lines(id: u64, found: Option<&LeaseStatus>) -> String {
    let Some(status) = found else {
        return absent(id);
    };
    let (ttl, left) = (milliseconds(status.ttl), milliseconds(status.left));
    let head = format!("{left} ms left of {ttl}, {} keys", status.keys_total);
    let keys = status.keys.iter().map(|key| escaped(key));
    [head].into_iter().chain(keys).collect::<Vec<_>>().join("\n")
}

fn milliseconds(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_told_with_its_keys() {
        let status = LeaseStatus {
            ttl: Duration::from_secs(5),
            left: Duration::from_millis(1_200),
            keys_total: 2,
            keys: vec!["a\tb".into(), "c".into()],
        };
        assert_eq!(lines(7, Some(&status)), "1200 ms left of 5000, 2 keys\na\\tb\nc");
        assert_eq!(document(7, Some(&status))["left_ms"], json!(1_200));
        assert_eq!(
            lines(7, None),
            "there is no lease 7 on this shard, or it has ended"
        );
        assert_eq!(
            document(7, None),
            json!({ "id": 7, "id_text": "7", "exists": false })
        );
    }
}
