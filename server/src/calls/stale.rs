//! Which commands take an answer of a host that has no quorum of the placement group.
//!
//! Such an answer may be out of date, so no command decides from it: the clients that [`super::connect`] makes refuse
//! it. Operators need to see a cluster most when hosts are gone, so what only displays opts in with [`for_display`].

use std::sync::Once;

use client::{AdminClient, AdminError, StaleAnswers};

use crate::commands::admin::flags::AdminVerb;
use crate::commands::admin::window_flags::WindowVerb;
use crate::output::notice;

/// A client whose answers are only shown or copied, with a warning if they may be stale.
pub(crate) fn for_display(calls: &AdminClient) -> AdminClient {
    calls.clone().with_stale_answers(StaleAnswers::Accept)
}

/// How an admin command treats stale answers. One that is not listed refuses them.
pub(crate) fn answers_of(verb: &AdminVerb) -> StaleAnswers {
    let only_displays = match verb {
        AdminVerb::Status
        | AdminVerb::Health
        | AdminVerb::Hot(_)
        | AdminVerb::Transactions
        | AdminVerb::SupportBundle(_)
        | AdminVerb::Hosts(_)
        | AdminVerb::Shards(_)
        | AdminVerb::Replicas(_)
        | AdminVerb::Alarms
        | AdminVerb::Migrations(_)
        | AdminVerb::History(_)
        | AdminVerb::Explain(_)
        | AdminVerb::Plan(_) => true,
        AdminVerb::Rules(args) => args.verb.is_none(),
        AdminVerb::Window(args) => matches!(args.verb, WindowVerb::List),
        AdminVerb::Trust(args) => args.restore.is_none(),
        AdminVerb::Limits(args) => !crate::commands::admin::limits::changes_any(args),
        AdminVerb::Recover(args) => !args.is_forced(),
        _ => false,
    };
    match only_displays {
        true => StaleAnswers::Accept,
        false => StaleAnswers::Refuse,
    }
}

/// Repeats a call until a host with a quorum answers, for a wait that has no deadline.
pub(crate) async fn wait_for_quorum<T, F>(mut call: impl FnMut() -> F) -> Result<T, AdminError>
where
    F: Future<Output = Result<T, AdminError>>,
{
    let told = Once::new();
    loop {
        match call().await {
            Err(error @ AdminError::Stale { .. }) => {
                told.call_once(|| notice(format!("still waiting: {error}")))
            }
            answer => return answer,
        }
    }
}

/// Warns once per process, however many calls a command makes.
pub(crate) fn warn(endpoint: &str) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        notice(format!(
            "{endpoint} has no quorum of the placement group, so its answer may be stale"
        ))
    });
}
