//! Explains where an entity is. Only the home of its shard knows why.

use std::time::Duration;

use client::entity::{EntityError, Location, Moved, layout};
use client::proto::placement_admin_client::PlacementAdminClient;
use client::proto::{ExplainEntityReply, ExplainEntityRequest, RegionAccesses};
use placement::{HostId, may_take_own_shard};
use tonic::{Code, Request, Status};

use super::rpc::{AdminService, passed_on};
use crate::host::Stored;
use crate::host::entities::rule_status;

/// Both leave the caller time to hear what the directory knows.
const HOME_TIMEOUT: Duration = Duration::from_secs(6);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);

impl AdminService {
    pub(super) async fn explain_at_home(
        &self,
        request: Request<ExplainEntityRequest>,
    ) -> Result<ExplainEntityReply, Status> {
        let ExplainEntityRequest { collection, id } = request.get_ref();
        let client = self.client().await?;
        let refused = |refused| {
            Ok(ExplainEntityReply {
                refused,
                ..ExplainEntityReply::default()
            })
        };
        let locating = async { client.entity(collection, id)?.locate().await };
        let Location {
            slot,
            region_slot,
            region,
            is_pinned,
            ..
        } = match locating.await {
            Ok(Some(location)) => location,
            Ok(None) => return refused(format!("there is no entity {collection}/{id}")),
            Err(EntityError::Read(error)) => return Err(Status::unavailable(error.to_string())),
            Err(error) => return refused(error.to_string()),
        };
        let map = self.host.map();
        let shard = map.shard_of(&[&layout::slot_prefix(collection, slot), id.as_bytes()].concat());
        let home = shard
            .and_then(|shard| map.address(HostId(shard.home)))
            .unwrap_or_default();
        let listed = ExplainEntityReply {
            slot,
            region,
            shard_id: shard.map_or(0, |shard| shard.shard_id),
            home_host: home.host_id,
            home_region: home.region,
            pinned: is_pinned,
            own_shard: region_slot != slot,
            rule: Some(rule_status(map.mover_choices.get(collection))),
            ..ExplainEntityReply::default()
        };
        if home.host_id == 0 {
            return Ok(unavailable(listed, "its shard has no home"));
        }
        if home.host_id != self.host.id().0 {
            let mut admin = PlacementAdminClient::new(self.admin_at(&home.address, &request)?);
            return match tokio::time::timeout(HOME_TIMEOUT, admin.explain_entity(passed_on(request))).await {
                Ok(Ok(reply)) => Ok(self.relay(reply)),
                Ok(Err(status)) if !is_silence(&status) => Err(status),
                _ => Ok(unavailable(listed, "its shard's home does not answer")),
            };
        }
        let (reason, lead) = self.host.judge_entity(Stored {
            collection,
            slot: region_slot,
            id,
        });
        let measuring = async {
            client
                .with_deadline(QUORUM_TIMEOUT)
                .entity(collection, id)?
                .is_too_large(slot)
                .await
        };
        let is_too_large = match measuring.await {
            Err(EntityError::Read(_)) => {
                return Ok(unavailable(listed, "its shard's quorum does not answer"));
            }
            measured => measured.unwrap_or(false),
        };
        let route = map.collections.iter().find(|route| route.name == *collection);
        let own = route
            .and_then(|route| route.own_shard(id))
            .filter(|own| own.slot == slot);
        let own_shards: usize = map.collections.iter().map(|route| route.own_shards.len()).sum();
        let is_confined = map.confined().contains(&layout::locator_prefix(collection));
        let held = route.map_or(0, |route| route.own_shards.len());
        let may_get_shard = own.is_some() || may_take_own_shard(held, own_shards) && !is_confined;
        let is_on_its_way = own.map_or(region_slot != slot, |own| {
            own.on_its_way || own.region_slot != region_slot
        });
        let accesses = lead.and_then(|(candidate, accesses)| {
            Some(RegionAccesses {
                region: route?.slots.get(candidate as usize)?.region.clone(),
                accesses: accesses.into(),
            })
        });
        Ok(ExplainEntityReply {
            accesses: Vec::from_iter(accesses),
            reason: match is_pinned {
                _ if is_on_its_way && !may_get_shard => {
                    format!("its shard cannot follow it: {}", Moved::TooLarge)
                }
                _ if is_on_its_way => {
                    "its shard is on its way there; see `godwit admin migrations`".to_owned()
                }
                true => "it is pinned".to_owned(),
                false if is_too_large && !may_get_shard => Moved::TooLarge.to_string(),
                false => reason,
            },
            ..listed
        })
    }
}

/// What the directory knows, for an entity that cannot be reached.
fn unavailable(listed: ExplainEntityReply, cause: &str) -> ExplainEntityReply {
    ExplainEntityReply {
        unavailable: true,
        reason: format!("it is unavailable, because {cause}; see `godwit admin alarms`"),
        ..listed
    }
}

/// Whether a call failed on its way, and was not refused.
fn is_silence(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded
    )
}
