//! Authentication tests: tokens, certificates, server names and impersonation.

mod catalog;
mod expiry;
mod impersonation;
mod renewal;
mod sni;
mod tokens;
