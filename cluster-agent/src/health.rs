//! Health checks: of this cluster's gateways and sidecars, and of peer clusters.

pub mod gateways;
pub mod peer_probe;
pub(crate) mod proxy_reconnect;
mod reconnect_grace;
pub mod sidecar_audit;
