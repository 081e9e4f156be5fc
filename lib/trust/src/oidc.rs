//! Parses JWTs (RFC 7519) and verifies them with their issuer's keys: projected Kubernetes ServiceAccount tokens, and OIDC
//! ID tokens of users.
//!
//! Invariant: no claim is trusted before the signature verifies with a key of the expected issuer. The key decides the
//! algorithm, not the token. The caller supplies the keys.

mod jwks;
mod token;

pub use jwks::{DiscoveryError, JwksError, MAX_DOCUMENT, jwks_uri, keys};
pub use token::{
    ExpectedClaims, ExpectedIdClaims, IdTokenError, JwtError, MAX_ID_TOKEN, MAX_TOKEN, MAX_TOKEN_TTL_MS,
    OidcUser, UnverifiedJwt, VerifiedClaims,
};

#[cfg(test)]
mod tests;
