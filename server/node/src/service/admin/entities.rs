//! Explains where an entity is. Only the home of its shard knows why.

use client::entity::{EntityError, Location, Moved, layout};
use client::proto::placement_admin_client::PlacementAdminClient;
use client::proto::{ExplainEntityReply, ExplainEntityRequest, RegionAccesses};
use placement::HostId;
use tonic::{Request, Status};

use super::rpc::{AdminService, FORWARD_TIMEOUT, passed_on};
use crate::host::Stored;
use crate::host::entities::rule_status;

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
        let (shard, home) = shard
            .and_then(|shard| Some((shard, map.address(HostId(shard.home))?)))
            .ok_or_else(|| Status::unavailable("the entity's shard has no home"))?;
        if home.host_id != self.host.id().0 {
            let mut admin = PlacementAdminClient::new(self.admin_at(&home.address, &request)?);
            let mut passed = passed_on(request);
            passed.set_timeout(FORWARD_TIMEOUT);
            return Ok(admin.explain_entity(passed).await?.into_inner());
        }
        let (reason, lead) = self.host.judge_entity(Stored { collection, slot, id });
        let measuring = async { client.entity(collection, id)?.is_too_large(slot).await };
        let is_too_large = measuring.await.unwrap_or(false);
        let accesses = lead.and_then(|(candidate, accesses)| {
            let route = map.collections.iter().find(|route| route.name == *collection)?;
            Some(RegionAccesses {
                region: route.slots.get(candidate as usize)?.region.clone(),
                accesses: accesses.into(),
            })
        });
        Ok(ExplainEntityReply {
            refused: String::new(),
            slot,
            region,
            shard_id: shard.shard_id,
            home_host: home.host_id,
            home_region: home.region,
            pinned: is_pinned,
            accesses: Vec::from_iter(accesses),
            reason: match is_pinned {
                true => "it is pinned".to_owned(),
                false if is_too_large => Moved::TooLarge.to_string(),
                false => reason,
            },
            rule: Some(rule_status(map.mover_choices.get(collection))),
        })
    }
}
