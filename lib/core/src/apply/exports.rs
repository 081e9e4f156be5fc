//! Validates and applies the exports in a cluster's catalog.

use super::capacity;
use super::draft::StateDraft;
use crate::command::STRICT_EXPORTS_VERSION;
use crate::identity::ClusterId;
use crate::model::routing::{FederatedObject, MAX_FEDERATED_BYTES};
use crate::model::service::{Export, ExportSpec, MAX_ENFORCED_POLICIES, Port};
use crate::name::ServiceKey;
use crate::reply::{Refusal, RefusalCode};
use crate::state::{CatalogLimits, Cluster, EndpointSet, Shard};
use crate::time::Revision;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum length of a free-text property (application protocol, traffic distribution, a route's name or summary).
const MAX_TEXT_BYTES: usize = 253;
/// Maximum number of importing clusters that one export may list.
const MAX_IMPORTERS: usize = 10_000;
/// Approximate limit on the server memory used by one cluster's exports. 10,000 services with ten endpoints each use less
/// than half of it.
const MAX_EXPORT_BYTES_PER_CLUSTER: u64 = 128 * 1024 * 1024;

pub(super) fn put(
    draft: &mut StateDraft,
    id: ClusterId,
    service: &ServiceKey,
    export: &Export,
) -> Result<(), Refusal> {
    let Some(cluster) = draft.cluster(id) else { return Err(not_a_member()) };
    check_export_grant(&cluster, service)?;
    validate_export(service, export, &draft.state.meta.limits)?;
    let before = draft.state.shard(service, id).cloned();
    let shard = match &before {
        Some(existing) if *existing.export == *export => return Ok(()),
        Some(existing) => Shard { export: Arc::new(export.clone()), ..(**existing).clone() },
        None => {
            check_service_limit(draft, &cluster)?;
            let observed = draft.state.meta.next_observed;
            draft.state.meta.next_observed += 1;
            let strict = draft.state.meta.cluster_version >= STRICT_EXPORTS_VERSION;
            let (export, endpoints) = (Arc::new(export.clone()), EndpointSet::default());
            Shard { export, observed, endpoints, changed: Revision::default(), strict, grouped: false }
        }
    };
    let shard = draft.stamp(shard);
    check_size_limits(draft, &cluster, before.as_deref(), &shard)?;
    draft.put_shard(service, id, shard, true);
    Ok(())
}

/// Refuses a change that would exceed the cluster's export size limit or any server's capacity.
pub(super) fn check_size_limits(
    draft: &StateDraft,
    cluster: &Cluster,
    before: Option<&Shard>,
    after: &Shard,
) -> Result<(), Refusal> {
    let now = draft.state.tally(cluster.id);
    let then = now.with(before, Some(after));
    let more = then.bytes.saturating_sub(now.bytes);
    if more == 0 {
        return Ok(());
    }
    if then.bytes <= MAX_EXPORT_BYTES_PER_CLUSTER || draft.state.meta.cluster_version < 3 {
        return capacity::check_capacity(&draft.state, more);
    }
    Err(invalid(format!(
        "the total size of the exports of cluster {} would exceed the limit of {} MiB: export fewer \
         services, or services with fewer endpoints, ports, labels or named importers",
        cluster.name,
        MAX_EXPORT_BYTES_PER_CLUSTER >> 20
    )))
}

/// Removes all exports of the cluster except the given ones.
pub(super) fn retain(draft: &mut StateDraft, id: ClusterId, services: &BTreeSet<ServiceKey>) {
    let stale: Vec<ServiceKey> =
        draft.state.services_of(id).filter(|s| !services.contains(*s)).cloned().collect();
    for service in &stale {
        draft.remove_shard(service, id);
    }
}

fn check_export_grant(cluster: &Cluster, service: &ServiceKey) -> Result<(), Refusal> {
    if cluster.exports.covers(&service.namespace) {
        return Ok(());
    }
    let rule = format!(
        "the export grant \"{}\" of cluster {} does not cover the namespace {}: export the service from a namespace \
         that it covers, or remove the cluster and let it join again with a grant that covers this one",
        cluster.exports, cluster.name, service.namespace
    );
    Err(Refusal::new(RefusalCode::Forbidden, rule))
}

fn check_service_limit(draft: &StateDraft, cluster: &Cluster) -> Result<(), Refusal> {
    let max = draft.state.meta.limits.services;
    if draft.state.tally(cluster.id).services < u64::from(max) {
        return Ok(());
    }
    Err(invalid(format!(
        "cluster {} already exports {max} services, which is the limit: remove some of its ServiceExports",
        cluster.name
    )))
}

fn validate_export(service: &ServiceKey, export: &Export, limits: &CatalogLimits) -> Result<(), Refusal> {
    if export.importers.as_ref().is_some_and(|names| names.len() > MAX_IMPORTERS) {
        return Err(invalid(format!("the export of {service} names more than {MAX_IMPORTERS} importers")));
    }
    match &export.spec {
        Ok(spec) => validate_spec(service, spec, limits),
        Err(_) => Ok(()),
    }
}

fn validate_spec(service: &ServiceKey, spec: &ExportSpec, limits: &CatalogLimits) -> Result<(), Refusal> {
    validate_ports(service, &spec.ports, limits)?;
    validate_routing(service, &spec.routing)?;
    let protection = &spec.protection;
    if protection.enforced_policies.len() > MAX_ENFORCED_POLICIES
        || protection.names().any(|name| name.len() > MAX_TEXT_BYTES)
    {
        return Err(invalid(format!(
            "the export of {service} may name at most {MAX_ENFORCED_POLICIES} AccessPolicies, each with at most {MAX_TEXT_BYTES} bytes"
        )));
    }
    let maps = [&spec.labels, &spec.annotations];
    let bytes: usize =
        maps.iter().flat_map(|map| map.iter()).map(|(key, value)| key.len() + value.len()).sum();
    if bytes > limits.label_bytes as usize {
        let max = limits.label_bytes;
        return Err(invalid(format!(
            "the exported labels and annotations of {service} have {bytes} bytes; at most {max} are allowed"
        )));
    }
    if spec.traffic_distribution.as_ref().is_some_and(|text| text.len() > MAX_TEXT_BYTES) {
        return Err(invalid(format!(
            "the trafficDistribution of {service} is longer than {MAX_TEXT_BYTES} bytes"
        )));
    }
    let families: BTreeSet<_> = spec.ip_families.iter().collect();
    if families.len() != spec.ip_families.len() {
        return Err(invalid(format!("the ipFamilies of {service} list one family twice")));
    }
    Ok(())
}

/// Checks only sizes and names. Each importing agent parses the objects itself.
fn validate_routing(service: &ServiceKey, objects: &[FederatedObject]) -> Result<(), Refusal> {
    let refuse = |rule: String| Err(invalid(format!("the routes and policies of {service} {rule}")));
    let bytes: usize = objects.iter().map(FederatedObject::size).sum();
    if bytes > MAX_FEDERATED_BYTES {
        return refuse(format!("have {bytes} bytes; at most {MAX_FEDERATED_BYTES} are allowed"));
    }
    let mut names = BTreeSet::new();
    for FederatedObject { kind, name, summary, spec, parent_subsets, .. } in objects {
        // Each is named in the spec, which bounds their size.
        if parent_subsets.iter().map(|backend| backend.as_str().len()).sum::<usize>() > spec.len() {
            return refuse(format!("list more backends than {kind:?} {name:?} has"));
        }
        if [kind, name].iter().any(|text| text.is_empty() || text.len() > MAX_TEXT_BYTES) {
            return refuse(format!("each need a kind and a name of 1 to {MAX_TEXT_BYTES} bytes"));
        }
        if summary.len() > MAX_TEXT_BYTES {
            return refuse(format!("may each have a summary of at most {MAX_TEXT_BYTES} bytes"));
        }
        if !names.insert((kind, name)) {
            return refuse(format!("list {kind:?} {name:?} twice"));
        }
    }
    Ok(())
}

fn validate_ports(service: &ServiceKey, ports: &[Port], limits: &CatalogLimits) -> Result<(), Refusal> {
    if ports.len() > limits.ports as usize {
        let (have, max) = (ports.len(), limits.ports);
        return Err(invalid(format!("{service} has {have} ports; at most {max} can be exported")));
    }
    let (mut names, mut numbers) = (BTreeSet::new(), BTreeSet::new());
    for port in ports {
        if port.port == 0 {
            return Err(invalid(format!("the port {:?} of {service} has the number 0", port.name)));
        }
        if port.app_protocol.as_ref().is_some_and(|text| text.len() > MAX_TEXT_BYTES) {
            return Err(invalid(format!(
                "the appProtocol of {service} is longer than {MAX_TEXT_BYTES} bytes"
            )));
        }
        if !names.insert(&port.name) || (ports.len() > 1 && port.name.as_str().is_empty()) {
            return Err(invalid(format!("{service} has several ports: each needs a different name")));
        }
        if !numbers.insert((port.protocol, port.port)) {
            return Err(invalid(format!("{service} lists the port {}/{} twice", port.port, port.protocol)));
        }
    }
    Ok(())
}

pub(super) fn invalid(message: String) -> Refusal {
    Refusal::new(RefusalCode::Invalid, message)
}

/// The cluster vanished during a write. `write` checks membership first, so this error indicates a bug.
pub(super) fn not_a_member() -> Refusal {
    Refusal::new(RefusalCode::NotFound, "the cluster is not a member of this federation")
}
