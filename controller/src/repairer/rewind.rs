//! Sets the placement log's time back once no live host's clock is near it.

use placement::{Command, HostState, Response, WindowId};

use super::Repairer;

/// A smaller lead does no harm.
const LEAD_MS_MAX: u64 = 60_000;

impl Repairer {
    pub(crate) fn must_rewind(&self) -> bool {
        let is_behind = |host| self.observer.behind_ms(host) > LEAD_MS_MAX;
        if !is_behind(self.term.env().host) {
            return false;
        }
        let state = self.term.state();
        state.active_migrations().next().is_none()
            && state
                .hosts()
                .values()
                .all(|host| host.state != HostState::Up || is_behind(host.id))
    }

    /// The last act of this term of control: its clock and its samples are useless afterwards.
    pub(crate) async fn rewind(&self) {
        let (config, now_ms) = (self.term.config(), self.term.env().clock.now_ms());
        let window = WindowId(now_ms / config.profiler.real_window_ms());
        if let Some(Response::Accepted(_)) = self.term.write(&Command::RewindClock { window, now_ms }).await {
            let by_s = self.term.now_ms().saturating_sub(now_ms) / 1_000;
            tracing::warn!(by_s, "set the cluster's time back: a host's clock had been ahead");
        }
    }
}
