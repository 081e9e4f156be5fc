//! Endpoint writes. Endpoints arrive in chunks and are validated against their cluster.

use super::draft::StateDraft;
use super::exports::{check_size_limits, invalid, not_a_member};
use crate::identity::ClusterId;
use crate::model::endpoint::Endpoint;
use crate::name::{EndpointId, ServiceKey};
use crate::reply::{Refusal, RefusalCode};
use crate::state::{CatalogLimits, Cluster, Shard};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Maximum number of endpoints in one change.
pub(super) const MAX_ENDPOINTS_PER_CHANGE: usize = 100;

pub(super) fn put(
    draft: &mut StateDraft,
    id: ClusterId,
    service: &ServiceKey,
    chunk: &[Endpoint],
) -> Result<(), Refusal> {
    let Some(cluster) = draft.cluster(id) else { return Err(not_a_member()) };
    let Some(shard) = draft.state.shard(service, id).cloned() else {
        let rule = format!(
            "cluster {} does not export {service}: the export must be written before its endpoints",
            cluster.name
        );
        return Err(Refusal::new(RefusalCode::NotFound, rule));
    };
    validate_chunk(&cluster, service, chunk, &draft.state.meta.limits)?;
    let endpoints = shard.endpoints.with(chunk);
    let max = draft.state.meta.limits.endpoints;
    if endpoints.len() > max as usize {
        return Err(invalid(format!("{service} has more endpoints than the limit of {max}")));
    }
    if endpoints != shard.endpoints {
        let after = draft.stamp(Shard { endpoints, ..(*shard).clone() });
        check_size_limits(draft, &cluster, Some(&shard), &after)?;
        draft.put_shard(service, id, after, false);
    }
    Ok(())
}

/// Keeps only the endpoints that `keep` accepts. A no-op if the service is not exported.
pub(super) fn retain(
    draft: &mut StateDraft,
    id: ClusterId,
    service: &ServiceKey,
    keep: impl Fn(&EndpointId) -> bool,
) {
    let Some(shard) = draft.state.shard(service, id).cloned() else { return };
    if !shard.endpoints.iter().all(|endpoint| keep(&endpoint.id)) {
        let endpoints = shard.endpoints.iter().filter(|endpoint| keep(&endpoint.id)).cloned().collect();
        draft.put_shard(service, id, draft.stamp(Shard { endpoints, ..(*shard).clone() }), false);
    }
}

fn validate_chunk(
    cluster: &Cluster,
    service: &ServiceKey,
    chunk: &[Endpoint],
    limits: &CatalogLimits,
) -> Result<(), Refusal> {
    if chunk.len() > MAX_ENDPOINTS_PER_CHANGE {
        return Err(invalid(format!(
            "one change has {} endpoints of {service}; at most {MAX_ENDPOINTS_PER_CHANGE} are allowed",
            chunk.len()
        )));
    }
    let mut ids = BTreeSet::new();
    for endpoint in chunk {
        if !ids.insert(&endpoint.id) {
            return Err(invalid(format!("one change lists the endpoint {} of {service} twice", endpoint.id)));
        }
        if let Some(flaw) = validation_error(cluster, endpoint, limits) {
            return Err(invalid(format!("endpoint {} of {service}: {flaw}", endpoint.id)));
        }
    }
    Ok(())
}

fn validation_error(cluster: &Cluster, endpoint: &Endpoint, limits: &CatalogLimits) -> Option<String> {
    if !routable(endpoint.address) {
        return Some(format!("{} is not a routable address", endpoint.address));
    }
    if endpoint.ports.len() > limits.ports as usize {
        return Some(format!("it has more than {} ports", limits.ports));
    }
    if endpoint.ports.values().any(|port| *port == 0) || endpoint.inbound_port == Some(0) {
        return Some("port 0 is not a valid port".to_owned());
    }
    match &endpoint.spiffe_id {
        Some(id) if *id.trust_domain() != cluster.trust_domain => Some(format!(
            "the identity {id} is not in {}, the trust domain of cluster {}",
            cluster.trust_domain, cluster.name
        )),
        _ => None,
    }
}

fn routable(address: IpAddr) -> bool {
    !address.is_unspecified() && !address.is_multicast()
}
