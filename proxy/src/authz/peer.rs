//! A peer cluster, with its trust domain and trust bundle.

use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::name::{ClusterName, Namespace, TrustDomain};
use sealane_core::state::NamespaceGrant;
use sealane_route::access::CallerIdentity;
use tokio_util::sync::CancellationToken;

/// A cluster or a foreign mesh that this proxy calls, is called by, or probes.
#[derive(Debug)]
pub(crate) struct PeerCluster {
    /// The peer cluster's name.
    pub(crate) name: ClusterName,
    /// The peer cluster's trust domain.
    pub(crate) trust_domain: TrustDomain,
    /// The peer cluster's root certificates, once known.
    pub(crate) bundle: Option<sealane_trust::bundle::Bundle>,
    /// The sequence number of the peer's trust bundle, which rises when its roots change.
    pub(crate) bundle_sequence: u64,
    /// Whether this cluster imports from the peer.
    pub(crate) exports_to_us: bool,
    /// Whether the peer imports from this cluster.
    pub(crate) imports_from_us: bool,
    /// Whether the peer is this proxy's own cluster.
    pub(crate) own: bool,
    /// Whether the peer is a foreign mesh. The paths of its identities have no meaning here.
    pub(crate) is_foreign: bool,
    /// The namespaces whose identities this proxy accepts from the peer.
    pub(crate) identities: NamespaceGrant,
    /// The addresses of the peer cluster's gateways, which this proxy probes.
    pub(crate) probes: Vec<GatewayAddress>,
    /// Cancelled when the cluster is removed, which terminates its connections.
    pub(crate) removed: CancellationToken,
}

impl PeerCluster {
    /// Whether the identity stands for a workload, also through a gateway, of a namespace outside the peer's identity grant.
    pub(crate) fn exceeds_grant(&self, id: &SpiffeId) -> bool {
        !self.identities.is_all()
            && id.caller().is_some_and(|(namespace, _)| !self.identities.covers(&namespace))
    }

    /// Whether the identity grant lets this identity answer for a service in `namespace`. The identity of a gateway has no
    /// namespace, so it counts as one of the service's. No other identity without a namespace may answer.
    pub(crate) fn may_serve(&self, id: &SpiffeId, namespace: &Namespace) -> bool {
        self.identities.is_all()
            || match id.caller() {
                Some((own, _)) => self.identities.covers(&own),
                None => *id == SpiffeId::gateway(&self.trust_domain) && self.identities.covers(namespace),
            }
    }

    /// The caller that has this verified identity of the peer's trust domain.
    pub(crate) fn caller(&self, id: &SpiffeId) -> CallerIdentity {
        if self.is_foreign { CallerIdentity::foreign(id) } else { CallerIdentity::new(id, &self.name) }
    }
}
