//! What the services hold of the controller while it runs here.

use std::sync::Arc;

use controller::Controller;

/// The controller while this host is it.
#[derive(Clone, Default)]
pub(crate) struct ControllerSlot {
    pub(super) running: tokio::sync::watch::Sender<Option<Arc<Controller>>>,
}

impl ControllerSlot {
    pub(crate) fn current(&self) -> Option<Arc<Controller>> {
        self.running.borrow().clone()
    }
}
