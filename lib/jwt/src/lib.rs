//! The JSON Web Tokens (JWT) that access rules require. `sealane_trust::jws` parses them, and verifies their signatures.
//!
//! - `token`: a token's size, lifetime and claims, with the errors of a rule.
//! - `testing`: an issuer for tests and benchmarks.

#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod token;

pub use sealane_trust::jws::{KeySet, KeySetError, MAX_KEY_SET_BYTES};
pub use token::{MAX_TOKEN_BYTES, Token};

#[cfg(test)]
mod tests;
