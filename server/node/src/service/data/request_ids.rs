//! The leader's part in request ids. A shard ignores them before its first upkeep entry, as older builds do, so
//! a mutation that carries one must not be proposed earlier.

use client::proto::request::Op;
use client::proto::{Mutation, Request};
use placement::ClusterVersion;
use prost::Message;
use raft::ProposeError;
use storage::shard::Upkeep;

use crate::host::{Host, LocalShard};

pub(super) fn has_id(request: &Request) -> bool {
    let Some(Op::Mutation(encoded)) = &request.op else {
        return false;
    };
    Mutation::decode(encoded.clone()).is_ok_and(|mutation| !mutation.request_id.is_empty())
}

/// Upgrades the shard now, so that the write need not wait for the periodic upkeep.
pub(super) async fn enable(host: &Host, local: &LocalShard) -> Result<(), ProposeError> {
    if host.cluster_version() >= ClusterVersion::SHARD_RULES {
        let upkeep = Upkeep {
            stamped_ms: local.next_timestamp_ms(host),
            ages: Vec::new(),
        };
        local.group.propose(upkeep.payload()).await?;
    }
    match local.store.is_upgraded() {
        true => Ok(()),
        false => Err(ProposeError::Stopped(
            "the shard does not accept request ids yet".to_owned(),
        )),
    }
}
