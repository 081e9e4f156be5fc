//! Health checks: of this cluster's gateways, sidecars, pods and DNS server, and of peer clusters.

pub(crate) mod cluster_dns;
pub mod gateways;
pub mod peer_probe;
pub(crate) mod proxy_reconnect;
mod reconnect_grace;
pub(crate) mod restarts;
pub mod sidecar_audit;
