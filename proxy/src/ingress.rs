//! What an ingress does with the connections that `role::ingress` has accepted.

pub(crate) mod access;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod tcp;
