//! Authentication tests: tokens, certificates, server names and impersonation.

#[path = "identity/catalog.rs"]
mod catalog;
#[path = "identity/expiry.rs"]
mod expiry;
#[path = "identity/names.rs"]
mod names;
#[path = "identity/places.rs"]
mod places;
#[path = "identity/renewal.rs"]
mod renewal;
#[path = "identity/tokens.rs"]
mod tokens;
