//! Keys, certificates and SPIFFE verification, and the TLS configurations made of them. No I/O.
//!
//! - `key`, `csr`, `issue`, `pem`: keys, certificate signing requests and certificate issuance.
//! - `svid`, `bundle`, `verify`: SVIDs, trust bundles and chain verification.
//! - `cluster_root`: the roots that agents generate, and when they are due for renewal.
//! - `spiffe_bundle`: the document of a SPIFFE bundle endpoint.
//! - `jws`: key sets, and the verification of signed tokens.
//! - `join_token`, `oidc`, `signed_statement`: join tokens, OIDC tokens, and statements signed with a member's key.
//! - `tls`, `crypto_provider`, `post_quantum`: TLS configurations, the algorithms that they allow, and the process's
//!   post-quantum mode.
//!
//! Invariants: an identity is a SPIFFE ID in a certificate that chains to its own trust domain's roots, never a host
//! name. Every key of the federation is P-256; a foreign trust domain may also use P-384 and RSA.
//! Every channel between components is TLS 1.3 without resumption. Authorization is left to a
//! [`tls::PeerPolicy`] or the caller.

pub mod bundle;
pub mod clock;
pub mod cluster_root;
mod crypto_provider;
pub mod csr;
#[cfg(any(test, feature = "fixture"))]
pub mod fixture;
pub mod issue;
pub mod join_token;
pub mod jws;
pub mod key;
mod key_parameters;
pub mod oidc;
pub mod pem;
pub mod post_quantum;
pub mod signed_statement;
pub mod spiffe_bundle;
pub mod svid;
pub mod tls;
pub mod verify;
pub mod web_certificate;

pub use rustls;
pub use rustls_pki_types::CertificateDer;

/// The SHA-256 digest of some bytes.
#[must_use]
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0u8; 32];
    out.copy_from_slice(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes).as_ref());
    out
}

/// Like [`sha256`], for content that is too large to hold in memory at once.
#[must_use]
pub fn sha256_parts(parts: impl Iterator<Item = impl AsRef<[u8]>>) -> [u8; 32] {
    let mut context = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    parts.for_each(|part| context.update(part.as_ref()));
    let mut out = [0u8; 32];
    out.copy_from_slice(context.finish().as_ref());
    out
}

/// Computes HMAC-SHA256.
#[must_use]
pub fn hmac_sha256(key: &[u8], bytes: &[u8]) -> [u8; 32] {
    let mut out = [0u8; 32];
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, key);
    out.copy_from_slice(aws_lc_rs::hmac::sign(&key, bytes).as_ref());
    out
}

/// Verifies an HMAC-SHA256 in constant time.
#[must_use]
pub fn verify_hmac_sha256(key: &[u8], bytes: &[u8], code: &[u8]) -> bool {
    aws_lc_rs::hmac::verify(&aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, key), bytes, code)
        .is_ok()
}

/// Fills an array with random bytes from a cryptographic generator that the operating system seeds.
///
/// # Errors
/// Fails if the OS provides no random bytes.
pub fn random<const N: usize>() -> Result<[u8; N], RandomError> {
    let mut out = [0u8; N];
    aws_lc_rs::rand::fill(&mut out).map_err(|_| RandomError)?;
    Ok(out)
}

/// The operating system's random source failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the operating system did not provide random bytes")]
pub struct RandomError;
