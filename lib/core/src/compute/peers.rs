//! Computes the peers in a cluster's view. Gateways, probe endpoints and bundles go only to clusters with an import or
//! export relation.

use super::ViewComputation;
use super::import_relation::is_unusable_address;
use crate::name::{ClusterName, NetworkName};
use crate::state::{Cluster, NamespaceGrant};
use crate::view::{Peer, Standing};
use std::sync::Arc;

/// The peer item for another member: in full if this cluster imports from it (and so probes it, even while withdrawn) or
/// exports to it, otherwise by name only. A name-only item shows that the member was not removed; removal closes the
/// connections to it. A drained cluster also gets a name-only item for itself, which carries the drain.
pub(super) fn peer(computation: &ViewComputation<'_>, own: &Cluster, name: &ClusterName) -> Option<Peer> {
    let other =
        computation.state().cluster_named(name).filter(|other| other.id != own.id || own.drain.is_some())?;
    let exports_to_us = computation.imports_from(own, other.id);
    let imports_from_us = computation.imports_from(other, own.id);
    let peer = Peer {
        id: other.id,
        name: other.name.clone(),
        trust_domain: other.trust_domain.clone(),
        bundle: None,
        network: NetworkName::of_cluster(&other.name),
        gateways: Arc::default(),
        probes: Arc::default(),
        exports_to_us,
        imports_from_us,
        standing: Standing::Live,
        identities: NamespaceGrant::all(),
        drain: own.drain.clone().filter(|_| other.id == own.id),
    };
    if !peer.is_partner() {
        return Some(peer);
    }
    let probes = match other.probes.iter().any(|probe| is_unusable_address(own, probe)) {
        true => {
            Arc::new(other.probes.iter().filter(|probe| !is_unusable_address(own, probe)).cloned().collect())
        }
        false => other.probes.clone(),
    };
    Some(Peer {
        bundle: other.bundle.clone(),
        network: other.network.clone(),
        gateways: other.gateways.clone(),
        probes,
        standing: computation.standing(other.id),
        identities: other.identities.clone(),
        drain: other.drain.clone(),
        ..peer
    })
}
