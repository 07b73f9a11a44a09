//! Charges what the SDK holds for a watch to the account of its call.
//!
//! The SDK cannot wait for memory. So the meter remembers how much was asked for, and the relay reserves that
//! before it opens the watch again.

use std::sync::{Arc, Mutex, MutexGuard};

use godwit_budget::{Account, Reservation, Stage};

#[derive(Debug)]
pub(crate) struct WatchMeter {
    account: Account,
    stage: Stage,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used_bytes: usize,
    /// A reservation of the relay covers so many.
    prepaid_bytes: usize,
    /// For the rest.
    reservation: Option<Reservation>,
    /// The most that was asked for since the last settlement, granted or not.
    peak_bytes: usize,
}

impl WatchMeter {
    pub(crate) fn new(account: &Account, stage: Stage) -> Arc<Self> {
        Arc::new(Self {
            account: account.clone(),
            stage,
            state: Mutex::default(),
        })
    }

    /// What a watch that is opened again should have. It is twice the peak, since a refusal cuts a long
    /// revision short.
    pub(crate) fn wanted_bytes(&self) -> usize {
        let peak_bytes = self.state().peak_bytes;
        (2 * peak_bytes).min(self.bytes_max().max(peak_bytes))
    }

    /// Whether more was asked for than one reservation may have.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.state().peak_bytes > self.bytes_max()
    }

    /// The caller holds a reservation of this size until it calls [`Self::settle`].
    pub(crate) fn prepay(&self, bytes: usize) {
        let mut state = self.state();
        state.prepaid_bytes = bytes;
        self.fit(&mut state);
    }

    /// Ends the prepayment, and forgets the peak.
    pub(crate) fn settle(&self) {
        let mut state = self.state();
        (state.prepaid_bytes, state.peak_bytes) = (0, state.used_bytes);
        self.fit(&mut state);
    }

    fn bytes_max(&self) -> usize {
        self.account.budget().reservation_bytes_max()
    }

    fn fit(&self, state: &mut State) {
        let bytes = state.used_bytes.saturating_sub(state.prepaid_bytes);
        match &mut state.reservation {
            reservation if bytes == 0 => *reservation = None,
            Some(reservation) => reservation.resize(bytes),
            None => state.reservation = Some(self.account.charge(self.stage, bytes)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl client::Meter for WatchMeter {
    fn try_take(&self, bytes: usize) -> bool {
        let state = &mut *self.state();
        let used_bytes = state.used_bytes + bytes;
        state.peak_bytes = state.peak_bytes.max(used_bytes);
        let unpaid_bytes = used_bytes.saturating_sub(state.prepaid_bytes);
        let has_room = match &mut state.reservation {
            _ if unpaid_bytes == 0 => true,
            _ if used_bytes > self.bytes_max() => false,
            Some(reservation) => reservation.try_grow(bytes).is_ok(),
            None => {
                state.reservation = self.account.try_reserve(self.stage, unpaid_bytes).ok();
                state.reservation.is_some()
            }
        };
        if has_room {
            state.used_bytes = used_bytes;
        }
        has_room
    }

    fn give_back(&self, bytes: usize) {
        let mut state = self.state();
        state.used_bytes -= bytes;
        self.fit(&mut state);
    }
}
