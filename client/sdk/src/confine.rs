//! Confining keys to regions, and waiting until that holds. The hosts decide when it does.

use std::time::Duration;

use bytes::Bytes;

use crate::admin::{AdminClient, Effect, StaleAnswers};
use crate::error::AdminError;
use crate::placement_admin::Stub;
use crate::proto::confinement_request::Keys;
use crate::proto::{ChangeRulesReply, ConfinementReply, ConfinementRequest, SetPrefixRuleRequest};

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// For how long a wait outlasts a cluster that does not answer, or has no quorum.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The keys whose rules are waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Confined {
    /// Those with this prefix, also under longer prefixes' rules. The empty one includes all keyspaces.
    Prefix(Bytes),
    /// Those of this keyspace.
    Keyspace(String),
}

/// Why keys are not known to be confined. Their rule stays in force either way.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfineError {
    /// The present hosts cannot meet the rule.
    #[error("the rule is recorded, but cannot be met: {reason}")]
    Unmeetable {
        /// What is missing.
        reason: String,
    },
    /// The cluster could not be asked.
    #[error("the rule is recorded, but is not known to hold: {0}")]
    Admin(#[from] AdminError),
}

impl AdminClient {
    /// Changes the parts of a prefix's rule that the request names. Answers once that is logged: follow it with
    /// [`AdminClient::wait_until_confined`] before writing.
    pub async fn set_prefix_rule(
        &self,
        request: SetPrefixRuleRequest,
    ) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: SetPrefixRuleRequest| async move {
            Stub::new(channel).set_prefix_rule(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Whether the keys are within the regions of their rules, or what that waits for.
    pub async fn confinement(&self, keys: &Confined) -> Result<ConfinementReply, AdminError> {
        let keys = Some(match keys.clone() {
            Confined::Prefix(prefix) => Keys::Prefix(prefix),
            Confined::Keyspace(name) => Keys::Keyspace(name),
        });
        let ask = |channel, request: ConfinementRequest| async move {
            Stub::new(channel).confinement(request).await
        };
        let request = ConfinementRequest { keys };
        self.call_service(self.shared.config.deadline, Effect::Looks, request, ask)
            .await
    }

    /// Waits until no host outside the regions of their rules gets the keys' values any more. The keys are served
    /// meanwhile. It has no deadline, since copies take as long as they take; dropping it stops nothing in the cluster.
    /// It takes no stale answer, which may be of earlier rules.
    pub async fn wait_until_confined(
        &self,
        keys: Confined,
        mut progress: impl FnMut(&ConfinementReply),
    ) -> Result<(), ConfineError> {
        let clock = &self.shared.config.clock;
        let current = self.clone().with_stale_answers(StaleAnswers::Refuse);
        let mut answered = clock.now();
        loop {
            match current.confinement(&keys).await {
                Ok(reply) if reply.holds => return Ok(()),
                Ok(reply) if reply.unmeetable.is_empty() => {
                    answered = clock.now();
                    progress(&reply);
                }
                Ok(reply) => {
                    return Err(ConfineError::Unmeetable {
                        reason: reply.unmeetable,
                    });
                }
                Err(
                    AdminError::Unreachable { .. }
                    | AdminError::UnknownOutcome { .. }
                    | AdminError::Stale { .. },
                ) if clock.now() < answered + SILENCE_MAX => {}
                Err(error) => return Err(error.into()),
            }
            clock.sleep(POLL_PAUSE).await;
        }
    }
}
