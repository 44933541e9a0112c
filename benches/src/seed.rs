//! The random numbers of the load, which follow from `--seed`. Both sides of a comparison get the same ones.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::{SeedableRng as _, rngs::SmallRng};

static SEED: AtomicU64 = AtomicU64::new(0);

/// Must be called before any load is made.
pub fn set(seed: u64) {
    SEED.store(seed, Ordering::Relaxed);
}

/// The generator for one client or object, which `stream` tells from the others.
pub fn random(stream: u64) -> SmallRng {
    // Streams are small numbers. Without the factor, neighbouring seeds would only exchange them.
    SmallRng::seed_from_u64(SEED.load(Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ stream)
}
