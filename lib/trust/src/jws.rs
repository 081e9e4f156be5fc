//! JSON Web Signatures (RFC 7515): the one parser and verifier of tokens, for access policies, sign-in and joining. Each of these
//! checks its own claims.
//!
//! Invariant: only the given key set decides which keys count. A token's own `jwk`, `jku` and `x5c` are ignored, and neither `none`
//! nor a shared secret is accepted.

mod algorithm;
mod key_set;
mod signed;

pub use key_set::{KeySet, KeySetError, MAX_KEY_SET_BYTES};
pub(crate) use key_set::{SigningKey, listed_keys};
pub use signed::{JwsError, SignatureError, SignedToken};
