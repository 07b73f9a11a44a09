//! Runs the [`Controller`] whenever this host leads the placement group.

mod adapters;
mod slot;

use std::time::Duration;

use controller::Controller;

use crate::host::Host;
use crate::membership::Membership;
use crate::windows::Windows;
pub(crate) use adapters::Peers;
pub(crate) use slot::ControllerSlot;

/// How often a host that does not lead the placement group looks whether it does.
const IDLE: Duration = Duration::from_millis(50);

/// Controls the cluster whenever this host leads the placement group.
pub(crate) async fn run(host: Host, windows: Windows, membership: Membership, slot: ControllerSlot) {
    loop {
        if let Some(log) = adapters::Leadership::of(&host)
            && let Some(controller) = Controller::take_control(
                adapters::env(&host),
                Box::new(log),
                Box::new(Peers {
                    host: host.clone(),
                    membership: membership.clone(),
                }),
                Box::new(adapters::Archive {
                    host: host.clone(),
                    windows: windows.clone(),
                }),
            )
            .await
        {
            let term = controller.term();
            tracing::info!(host = %host.id(), controller = term.0, "controls the cluster");
            slot.running.send_replace(Some(controller.clone()));
            controller.run().await;
            slot.running.send_replace(None);
            tracing::info!(host = %host.id(), controller = term.0, "controls the cluster no longer");
        }
        tokio::time::sleep(IDLE).await;
    }
}

/// Whether this host leads the placement group and has taken control.
pub(crate) fn is_here(host: &Host) -> bool {
    host.placement().is_some_and(|local| {
        local.group.is_leader()
            && local
                .machine
                .state()
                .controller()
                .is_some_and(|it| it.host == host.id())
    })
}
