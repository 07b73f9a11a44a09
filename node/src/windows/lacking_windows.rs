//! Which windows a host asks others for, and in which pieces.

use std::collections::BTreeMap;

use placement::{HostId, WindowId};

/// Bytes of windows in one message; a window that is larger travels alone.
pub(super) const PIECE_BYTES: u64 = 1 << 20;
/// Windows in one message.
const PIECE_WINDOWS: usize = 64;

/// Windows by number, with the bytes that each takes.
pub(super) type Files = BTreeMap<WindowId, u64>;

/// What one message asks a host for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) host: HostId,
    pub(super) windows: Vec<WindowId>,
    bytes: u64,
}

/// What to ask others for, the newest windows first: those that are not here, as far back as an archive of `bytes_max`
/// that had everybody's would reach. Older ones would go as soon as they have come.
pub(super) fn lacking(own: &Files, others: &BTreeMap<HostId, Files>, bytes_max: u64) -> Vec<Piece> {
    let mut all: BTreeMap<WindowId, (Option<HostId>, u64)> = BTreeMap::new();
    all.extend(own.iter().map(|(window, bytes)| (*window, (None, *bytes))));
    for (host, files) in others {
        for (window, bytes) in files {
            all.entry(*window).or_insert((Some(*host), *bytes));
        }
    }
    let mut room = bytes_max;
    let mut pieces: Vec<Piece> = Vec::new();
    for (window, (host, bytes)) in all.into_iter().rev() {
        let Some(left) = room.checked_sub(bytes) else {
            break;
        };
        room = left;
        let Some(host) = host else { continue };
        let last = pieces.last_mut();
        match last.filter(|piece| piece.host == host && piece.takes(bytes)) {
            Some(piece) => piece.add(window, bytes),
            None => pieces.push(Piece {
                host,
                windows: vec![window],
                bytes,
            }),
        }
    }
    pieces
}

impl Piece {
    fn takes(&self, bytes: u64) -> bool {
        self.windows.len() < PIECE_WINDOWS && self.bytes.saturating_add(bytes) <= PIECE_BYTES
    }

    fn add(&mut self, window: WindowId, bytes: u64) {
        self.windows.push(window);
        self.bytes += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(windows: impl IntoIterator<Item = u64>, bytes: u64) -> Files {
        windows
            .into_iter()
            .map(|window| (WindowId(window), bytes))
            .collect()
    }

    fn hosts<const N: usize>(listed: [(u64, Files); N]) -> BTreeMap<HostId, Files> {
        listed.map(|(host, files)| (HostId(host), files)).into()
    }

    fn asked(pieces: &[Piece]) -> Vec<(u64, Vec<u64>)> {
        let windows = |piece: &Piece| piece.windows.iter().map(|window| window.0).collect();
        pieces
            .iter()
            .map(|piece| (piece.host.0, windows(piece)))
            .collect()
    }

    #[test]
    fn what_is_lacking_is_asked_for_once_and_the_newest_first() {
        let others = hosts([(2, files([1, 2, 5, 7], 10)), (3, files([2, 3, 5, 6], 10))]);
        let pieces = lacking(&files([4, 5], 10), &others, 1_000);
        assert_eq!(asked(&pieces), [(2, vec![7]), (3, vec![6, 3]), (2, vec![2, 1])]);
        assert_eq!(lacking(&files(1..=7, 10), &others, 1_000), []);
        assert_eq!(lacking(&Files::new(), &BTreeMap::new(), 1_000), []);
    }

    #[test]
    fn what_would_not_stay_is_not_asked_for() {
        let others = hosts([(2, files(1..=9, 10))]);
        let asked_within = |own: Files, bytes_max| asked(&lacking(&own, &others, bytes_max));
        assert_eq!(asked_within(Files::new(), 35), [(2, vec![9, 8, 7])]);
        assert_eq!(asked_within(files([8, 20], 10), 35), [(2, vec![9])]);
        assert_eq!(asked_within(files(20..=29, 10), 100), []);
    }

    #[test]
    fn no_message_is_larger_than_it_may_be() {
        let small = hosts([(2, files(0..1_000, 1))]);
        let pieces = lacking(&Files::new(), &small, u64::MAX);
        assert!(pieces.iter().all(|piece| piece.windows.len() <= PIECE_WINDOWS));
        assert_eq!(
            pieces.iter().map(|piece| piece.windows.len()).sum::<usize>(),
            1_000
        );
        let large = hosts([
            (2, files(0..3, PIECE_BYTES / 2)),
            (3, files(3..5, 2 * PIECE_BYTES)),
        ]);
        let pieces = lacking(&Files::new(), &large, u64::MAX);
        assert_eq!(
            asked(&pieces),
            [(3, vec![4]), (3, vec![3]), (2, vec![2, 1]), (2, vec![0])]
        );
    }
}
