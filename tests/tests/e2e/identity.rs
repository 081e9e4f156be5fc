//! Authentication tests: tokens, certificates, server names and impersonation.

#[path = "identity/catalog.rs"]
mod catalog;
#[path = "identity/expiry.rs"]
mod expiry;
#[path = "identity/impersonation.rs"]
mod impersonation;
#[path = "identity/renewal.rs"]
mod renewal;
#[path = "identity/sni.rs"]
mod sni;
#[path = "identity/tokens.rs"]
mod tokens;
