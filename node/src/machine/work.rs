//! Runs long work in slices on blocking threads, each when its tenant has a [`Turn`].

use std::ops::ControlFlow;

use godwit_budget::{Account, Ticket, Turn};
use raft::Env;
use storage::slice::Slice;

/// Runs `step` until it breaks, each time in a turn of the account that `holder` then names.
pub(crate) async fn sliced<T: Send + 'static>(
    env: &Env,
    holder: &(dyn Fn() -> Account + Send + Sync),
    mut step: impl FnMut(&mut Slice) -> ControlFlow<T> + Send + 'static,
) -> T {
    loop {
        // A finished job frees its memory on the blocking thread.
        let once = move |slice: &mut Slice| step(slice).map_continue(|()| step);
        match in_turn(env.clone(), holder(), once).await {
            ControlFlow::Break(result) => return result,
            ControlFlow::Continue(rest) => step = rest,
        }
    }
}

/// The same for a single step.
pub(crate) async fn in_turn<T: Send + 'static>(
    env: Env,
    account: Account,
    step: impl FnOnce(&mut Slice) -> T + Send + 'static,
) -> T {
    let run = move |ticket: Ticket| async move {
        let turn = ticket.turn().await;
        with_turn(&env, turn, step).await
    };
    account.in_turn(run).await
}

/// The step keeps its turn if the caller is canceled.
pub(crate) async fn with_turn<T: Send + 'static>(
    env: &Env,
    turn: Turn,
    step: impl FnOnce(&mut Slice) -> T + Send + 'static,
) -> T {
    let job = move || {
        let mut slice = Slice::default();
        let result = step(&mut slice);
        turn.finish(slice.cost());
        result
    };
    env.blocking(job).await
}
