//! The entry point of a fuzz target.

use std::alloc::System;
use std::path::PathBuf;

use cap::Cap;
use prost::Message;

/// libFuzzer's own `-malloc_limit_mb` needs a sanitizer.
#[global_allocator]
static HEAP: Cap<System> = Cap::new(System, usize::MAX);

/// The input of a target. It is a protobuf message, so that one mutator serves all formats.
pub trait Target: Message + Default {
    /// An allocation beyond this total aborts the process, even if its pages are never touched.
    const HEAP_BYTES_MAX: usize;

    /// Valid inputs.
    fn seeds() -> Vec<Self>;

    /// Parses the input and uses the result. `None`: the parser rejected it.
    fn run(self) -> Option<()>;
}

/// Defines libFuzzer's entry points for a [`Target`].
#[macro_export]
macro_rules! fuzz {
    ($target:ty) => {
        libfuzzer_sys::fuzz_target!(init: $crate::initialize::<$target>(), |bytes: &[u8]| {
            if let Ok(input) = <$target as prost::Message>::decode(bytes) {
                $crate::Target::run(input);
            }
        });
        libfuzzer_sys::fuzz_mutator!(|bytes: &mut [u8], size: usize, size_max: usize, seed: u32| {
            $crate::mutate(bytes, size, size_max, seed)
        });
    };
}

/// Limits the heap, checks that the seeds are accepted, and writes them to `FUZZ_SEED_DIR` if that is set.
pub fn initialize<T: Target>() {
    HEAP.set_limit(T::HEAP_BYTES_MAX).unwrap();
    for (number, seed) in T::seeds().into_iter().enumerate() {
        if let Some(dir) = std::env::var_os("FUZZ_SEED_DIR").map(PathBuf::from) {
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(dir.join(format!("seed-{number}")), seed.encode_to_vec()).unwrap();
        }
        assert!(seed.run().is_some(), "seed {number} is rejected");
    }
}

/// Applies a mask to framing that the target computed, so that the framing can be wrong too.
pub fn xor(bytes: &mut [u8], mask: &[u8]) {
    bytes.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
}
