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
        (2 * self.state().peak_bytes).min(self.bytes_max())
    }

    /// Whether more was asked for than [`Self::bytes_max`].
    pub(crate) fn is_exceeded(&self) -> bool {
        self.state().peak_bytes > self.bytes_max()
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.state().used_bytes > 0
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

    /// A revision cannot be delivered in parts, so received events may take half of the host's memory.
    pub(crate) fn bytes_max(&self) -> usize {
        let bytes = self.account.budget().reservation_bytes_max();
        match self.stage {
            Stage::Response => 2 * bytes,
            _ => bytes,
        }
    }

    fn fit(&self, state: &mut State) {
        let bytes = state.used_bytes.saturating_sub(state.prepaid_bytes);
        if bytes == 0 {
            state.reservation = None;
            return;
        }
        // These bytes were granted. Charging them as new ones could close the connection.
        let empty = || self.account.charge(self.stage, 0);
        state.reservation.get_or_insert_with(empty).resize(bytes);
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

#[cfg(test)]
mod tests {
    use client::Meter;
    use godwit_budget::{Budget, Socket};

    use super::*;

    const MIB: usize = 1 << 20;

    struct Open;

    impl Socket for Open {
        fn transferred_bytes(&self) -> u64 {
            0
        }

        fn disconnect(&self) -> bool {
            true
        }
    }

    #[test]
    fn a_revision_of_up_to_half_of_the_memory_is_received_in_one_attempt() {
        let budget = Budget::new(256 * MIB, 0);
        let meter = WatchMeter::new(&budget.open("", None), Stage::Response);
        assert!((0..32).all(|_| meter.try_take(4 * MIB)));
        assert!(!meter.is_exceeded());
        assert!(!meter.try_take(4 * MIB));
        assert!(meter.is_exceeded());
    }

    #[test]
    fn the_end_of_a_large_prepayment_closes_no_connection() {
        let budget = Budget::new(256 * MIB, 0);
        let socket: Arc<dyn Socket> = Arc::new(Open);
        let account = budget.open("", Some(Arc::downgrade(&socket)));
        let room = account.try_reserve(Stage::Response, 96 * MIB).unwrap();
        let meter = WatchMeter::new(&account, Stage::Response);
        meter.prepay(room.bytes());
        assert!(meter.try_take(2 * MIB));
        meter.settle();
        drop(room);
        assert_eq!(account.held_bytes(Stage::Response), 2 * MIB);
        assert_eq!(budget.evictions(), 0);
    }
}
