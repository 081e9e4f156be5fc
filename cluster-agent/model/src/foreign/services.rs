//! Checks a ForeignService, and turns it into an import whose candidates are its mesh's gateways.

use super::rejection::ServiceRejection;
use super::{ForeignConfig, ForeignImport, ForeignInputs};
use crate::catalog::LocalCatalog;
use crate::index::foreign::{ForeignMeshSpec, MeshServiceSpec, service_ports};
use sealane_core::diagnostics::foreign::ForeignHealth;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost, Locality};
use sealane_core::model::foreign::{Dialect, ForeignUpstream};
use sealane_core::model::service::{InternalTrafficPolicy, ServiceType, SessionAffinity, Tier};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::view::{Candidate, CandidateRoute, Import};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The prefix of the Services that the agent makes for imports.
const DERIVED_SERVICE_PREFIX: &str = "derived-";

pub(super) fn accept(
    inputs: &ForeignInputs<'_>,
    key: &ServiceKey,
    spec: &MeshServiceSpec,
    meshes: &BTreeMap<ClusterName, &ForeignMeshSpec>,
) -> Result<ForeignImport, ServiceRejection> {
    let mesh = meshes.get(&spec.mesh).ok_or_else(|| ServiceRejection::UnknownMesh {
        namespace: inputs.system_namespace().clone(),
        mesh: spec.mesh.clone(),
    })?;
    if inputs.catalog.taken_foreign_names.contains(key)
        || key.name.as_str().starts_with(DERIVED_SERVICE_PREFIX)
    {
        return Err(ServiceRejection::NameTaken(key.clone()));
    }
    if let Some(id) = spec.identities.iter().find(|id| *id.trust_domain() != mesh.trust_domain) {
        return Err(ServiceRejection::IdentityOutsideMesh {
            id: id.clone(),
            domain: mesh.trust_domain.clone(),
        });
    }
    let (host, is_direct) = (&spec.host, mesh.gateways.is_empty());
    if mesh.dialect == Dialect::Istio && matches!(host, GatewayHost::Ip(_)) {
        return Err(ServiceRejection::IstioHostIsAddress);
    }
    let own_name = format!("{}.{}", key.name, key.namespace);
    let is_itself =
        host.to_string() == own_name || format!("{host}.").starts_with(&format!("{own_name}.svc."));
    if is_direct && (inputs.is_node_local(host) || inputs.own.on_kubernetes && is_itself) {
        return Err(ServiceRejection::LocalHost(host.clone()));
    }
    let direct = spec
        .ports
        .first()
        .filter(|_| is_direct)
        .map(|port| GatewayAddress { host: host.clone(), port: *port });
    let import = import(key, spec, mesh.gateways.iter().cloned().chain(direct));
    let upstream = ForeignUpstream { host: host.clone(), dialect: mesh.dialect, is_direct };
    Ok(ForeignImport { import: Arc::new(import), upstream })
}

fn import(
    key: &ServiceKey,
    spec: &MeshServiceSpec,
    gateways: impl Iterator<Item = GatewayAddress>,
) -> Import {
    let ports = service_ports(&spec.ports, spec.app_protocol.as_ref());
    let candidate = |address| Candidate {
        draining: false,
        tier: Tier::Remote,
        cluster: spec.mesh.clone(),
        path: CandidateRoute::Gateway {
            address,
            locality: Locality::default(),
            weights: ports.iter().map(|port| (port.name.clone(), 1)).collect(),
            milli_weights: BTreeMap::new(),
            identities: spec.identities.clone(),
            answered: BTreeMap::new(),
            endpoints: Vec::new(),
        },
    };
    Import {
        service: key.clone(),
        service_type: ServiceType::ClusterSetIp,
        candidates: gateways.map(candidate).collect(),
        ports,
        session_affinity: SessionAffinity::None,
        session_affinity_timeout_s: None,
        internal_traffic_policy: InternalTrafficPolicy::Cluster,
        traffic_distribution: None,
        ip_families: Vec::new(),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        clusters: BTreeSet::from([spec.mesh.clone()]),
        unreached: BTreeMap::new(),
        headless: None,
        routing: None,
    }
}

/// The health of a ForeignService of the type `External`.
pub(super) fn exit_health(catalog: &LocalCatalog, key: &ServiceKey) -> (ForeignHealth, String) {
    match catalog.shards.get(key).and_then(|shard| shard.exit.as_ref()) {
        Some(Ok(exit)) => {
            let tls = if exit.spec.tls.is_some() { "originate" } else { "add no" };
            (
                ForeignHealth::Ready,
                format!("this cluster's gateways connect to {}, and {tls} TLS", exit.spec.host),
            )
        }
        Some(Err(reason)) => (ForeignHealth::NotAccepted, reason.to_string()),
        None => (ForeignHealth::NotAccepted, format!("it is not exported: create a ServiceExport {key}")),
    }
}

/// The health of an accepted ForeignService. `error` says why its Service cannot be created.
pub(super) fn health(
    inputs: &ForeignInputs<'_>,
    config: &ForeignConfig,
    ForeignImport { import, upstream }: &ForeignImport,
    error: Option<&String>,
) -> (ForeignHealth, String) {
    if let Some(error) = error {
        return (ForeignHealth::NotAccepted, error.clone());
    }
    if let Some(mesh) = import.clusters.iter().find(|mesh| !config.is_trusted(mesh)) {
        return (ForeignHealth::Untrusted, format!("no root of the ForeignMesh {mesh} is trusted"));
    }
    if inputs.cached_view.import(&import.service).is_some() {
        let message = "it hides the import of the same name from this cluster: rename it, or delete it to use the import";
        return (ForeignHealth::Degraded, message.to_owned());
    }
    let ports: Vec<String> = import.ports.iter().map(|port| port.port.to_string()).collect();
    let path = if upstream.is_direct { "directly" } else { "through its mesh's gateways" };
    (ForeignHealth::Ready, format!("calls to port {} go to {} {path}", ports.join(", "), upstream.host))
}
