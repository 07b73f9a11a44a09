//! `godwit collection create`: confines the prefix if asked, creates the collection, and adopts restored entities.

use std::time::Duration;

use client::proto::CollectionStatus;
use client::{AdminClient, Confined};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::check::{Check, Mode};
use super::command::{DEADLINE, LIST, Output};
use crate::VerbError;
use crate::calls::connect::{failed, responsive_operator};
use crate::cli::ConnectArgs;
use crate::output::notice;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Without `regions`, no rule is set.
pub(crate) async fn create(
    connect: &ConnectArgs,
    name: &str,
    regions: &[String],
) -> Result<Output, VerbError> {
    let admin = responsive_operator(connect).await?;
    if regions.is_empty() {
        let reply = admin.create_collection(name).await;
        VerbError::check_refusal(reply.map_err(failed(connect, LIST))?.refused)?;
    } else {
        create_confined(connect, &admin, name, regions).await?;
    }
    let is_ready = timeout(DEADLINE, wait_until_ready(&admin, name)).await.is_ok();
    if !is_ready {
        notice(format!(
            "the collection is usable, but its shards are not in their regions yet; see `{LIST}`"
        ));
    }
    let check = Check::run(connect, &admin, name, Mode::Repair).await;
    check.remarks().into_iter().for_each(notice);
    Ok((
        json!({ "name": name, "ready": is_ready }),
        format!("created the collection {name}"),
    ))
}

async fn create_confined(
    connect: &ConnectArgs,
    admin: &AdminClient,
    name: &str,
    regions: &[String],
) -> Result<(), VerbError> {
    loop {
        let reply = admin.create_confined_collection(name, regions).await;
        let reply = reply.map_err(failed(connect, LIST))?;
        VerbError::check_refusal(reply.refused)?;
        if !reply.waiting {
            return Ok(());
        }
        crate::calls::confine::wait(connect, Confined::Prefix(format!("{name}/").into())).await?;
    }
}

async fn wait_until_ready(admin: &AdminClient, name: &str) {
    let is_ready = |status: &CollectionStatus| status.name == name && status.ready;
    while !admin
        .collections()
        .await
        .is_ok_and(|reply| reply.collections.iter().any(is_ready))
    {
        sleep(POLL_INTERVAL).await;
    }
}
