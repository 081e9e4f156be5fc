//! A server's keys and certificates, their expiry warnings, and the JWKS cache for OIDC issuers.

pub(crate) mod expiry;
pub(crate) mod jwks;
pub mod pki;
pub mod root_lineage;
