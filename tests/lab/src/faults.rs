//! Fault injection: failing applications, connection floods, forged certificates, impostors, power loss and preloaded shims.

pub mod application;
pub mod client;
pub mod flood;
pub mod forge;
pub mod impostor;
pub mod power;
pub mod shim;

use std::hash::{BuildHasher, RandomState};

/// A random number from 0 to `bound - 1`.
#[must_use]
pub fn random_below(bound: u64) -> u64 {
    RandomState::new().hash_one(bound) % bound
}
