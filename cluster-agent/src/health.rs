//! Health checks: of this cluster's gateways and sidecars, and of peer clusters.

pub mod gateways;
pub mod peer_probe;
pub(crate) mod proxy_reconnect;
pub mod sidecar_audit;
