//! Keeps optional data off hosts that are short of disk space.
//!
//! A full voter stops its shard's writes. A full standby must not, so it is removed before they fill its disk.

use placement::{Origin, Proposal, ProposalKind, Reasons, Shard};

use super::Controller;
use super::balance::PROPOSAL_LIFE_MS;

impl Controller {
    pub(super) async fn shed_standbys(&self) {
        let (short, now_ms) = (self.observer.short_of_space(), self.clock.now_ms());
        let proposals: Vec<Proposal> = {
            let state = self.local.machine.state();
            let removal = |shard: &Shard| {
                let (from, host) = shard.standbys().find(|(_, host)| short.contains(host))?;
                Some(Proposal {
                    shard: shard.id,
                    kind: ProposalKind::RemoveStandby { from },
                    basis: shard.epoch,
                    origin: Origin::Rule,
                    expires_ms: now_ms + PROPOSAL_LIFE_MS,
                    reasons: Reasons {
                        policy: "rules".into(),
                        text: format!("{host} is short of disk space"),
                        ..Reasons::default()
                    },
                    window: state.window(),
                    now_ms,
                })
            };
            state
                .data_shards()
                .filter(|shard| shard.active.is_none())
                .filter_map(removal)
                .collect()
        };
        self.propose_all(proposals).await;
    }
}
