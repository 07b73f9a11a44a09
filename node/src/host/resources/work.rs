//! Long work of a host's services, in slices.

use std::ops::ControlFlow;

use futures_util::future::BoxFuture;
use godwit_budget::Account;
use storage::slice::Slice;

use crate::host::Host;
use crate::machine::work;

impl Host {
    /// Runs `step` until it breaks. It ends between two steps if the future is dropped. A step must wait for no client,
    /// no memory and no other turn.
    pub fn sliced<T: Send + 'static>(
        &self,
        account: &Account,
        step: impl FnMut(&mut Slice) -> ControlFlow<T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (env, account) = (self.env().clone(), account.clone());
        let holder = move || account.clone();
        Box::pin(async move { work::sliced(&env, &holder, step).await })
    }

    /// The same for a single step.
    pub fn in_turn<T: Send + 'static>(
        &self,
        account: &Account,
        step: impl FnOnce(&mut Slice) -> T + Send + 'static,
    ) -> BoxFuture<'static, T> {
        Box::pin(work::in_turn(self.env().clone(), account.clone(), step))
    }
}
