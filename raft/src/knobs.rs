//! Temporary switches.
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
static K: [AtomicUsize; 8] = [const { AtomicUsize::new(usize::MAX) }; 8];
static ONCE: std::sync::Once = std::sync::Once::new();
/// A switch.
pub fn knob(at: usize, default: usize) -> usize {
    ONCE.call_once(|| {
        if let Ok(path) = std::env::var("PUTS_KNOBS") {
            std::thread::spawn(move || {
                loop {
                    let text = std::fs::read_to_string(&path).unwrap_or_default();
                    for (k, word) in K.iter().zip(text.split_whitespace()) {
                        k.store(word.parse().unwrap_or(usize::MAX), Relaxed);
                    }
                    std::thread::sleep(std::time::Duration::from_millis(100));
                }
            });
        }
    });
    match K[at].load(Relaxed) {
        usize::MAX => default,
        set => set,
    }
}
