//! A peer cluster, with its trust domain and trust bundle.

use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::name::{ClusterName, TrustDomain};
use tokio_util::sync::CancellationToken;

/// A cluster that we talk with.
#[derive(Debug)]
pub(crate) struct Peer {
    /// Its name.
    pub(crate) name: ClusterName,
    /// Its trust domain.
    pub(crate) trust_domain: TrustDomain,
    /// Its roots, once known.
    pub(crate) bundle: Option<sealane_trust::bundle::Bundle>,
    /// How often its roots changed.
    pub(crate) bundle_sequence: u64,
    /// Whether we import from it.
    pub(crate) exports_to_us: bool,
    /// Whether it imports from us.
    pub(crate) imports_from_us: bool,
    /// Whether it is our own cluster.
    pub(crate) own: bool,
    /// Where it is probed; its gateways.
    pub(crate) probes: Vec<GatewayAddress>,
    /// Cancelled when the cluster is removed: its connections end then.
    pub(crate) gone: CancellationToken,
}
