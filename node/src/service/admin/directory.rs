//! Counting and checking a collection's entities for operators, who need no grant on its keys.

use client::Client;
use client::entity::EntityError;
use client::proto::{CheckCollectionReply, CheckCollectionRequest, EntityCounts, EntityFinding};
use tonic::Status;

pub(super) async fn count(client: &Client, name: &str) -> Result<EntityCounts, Status> {
    let counting = async { client.collection(name)?.count_by_slot().await };
    Ok(match counting.await {
        Ok(by_slot) => EntityCounts {
            refused: String::new(),
            by_slot,
        },
        Err(error) => EntityCounts {
            refused: refusal(&error)?,
            by_slot: Vec::new(),
        },
    })
}

pub(super) async fn check(
    client: &Client,
    request: &CheckCollectionRequest,
) -> Result<CheckCollectionReply, Status> {
    check_page(client, request).await.or_else(|error| {
        Ok(CheckCollectionReply {
            refused: refusal(&error)?,
            ..CheckCollectionReply::default()
        })
    })
}

async fn check_page(
    client: &Client,
    request: &CheckCollectionRequest,
) -> Result<CheckCollectionReply, EntityError> {
    let collection = client.collection(&request.name)?;
    let checked = collection.check(&request.start).await?;
    let mut findings = Vec::new();
    for (id, mismatch) in checked.mismatches {
        let finding = |kind: &str, detail, repaired| EntityFinding {
            id: id.clone(),
            kind: kind.to_owned(),
            detail,
            repaired,
        };
        if !request.repair {
            findings.push(finding(mismatch.name(), mismatch.to_string(), false));
            continue;
        }
        match collection.repair(&id).await {
            Ok(repairs) => findings.extend(
                repairs
                    .iter()
                    .map(|it| finding(it.mismatch.name(), it.to_string(), true)),
            ),
            Err(error) => findings.push(finding(
                mismatch.name(),
                format!("{mismatch}; the repair failed: {error}"),
                false,
            )),
        }
    }
    Ok(CheckCollectionReply {
        refused: String::new(),
        findings,
        next: checked.next.unwrap_or_default(),
        entities: checked.entities,
        set_aside: checked.set_aside,
    })
}

fn refusal(error: &EntityError) -> Result<String, Status> {
    match error {
        EntityError::Invalid { .. } | EntityError::UnknownCollection { .. } => Ok(error.to_string()),
        _ => Err(Status::unavailable(error.to_string())),
    }
}
