//! Checks the claims of projected Kubernetes ServiceAccount tokens, and of users' OIDC ID tokens.
//!
//! Invariant: no claim is trusted before [`crate::jws`] has verified the signature with a key of the expected issuer.

mod jwks;
mod token;

pub use jwks::{DiscoveryError, JwksError, MAX_DOCUMENT, discovery_url, jwks_uri, keys};
pub use token::{
    ExpectedClaims, ExpectedIdClaims, IdTokenError, JwtError, MAX_ID_TOKEN, MAX_TOKEN, MAX_TOKEN_TTL_MS,
    OidcUser, UnverifiedJwt, VerifiedClaims,
};

#[cfg(test)]
mod tests;
