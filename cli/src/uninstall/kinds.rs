//! The kinds that agents write, and the label or name by which their objects are found.

use super::ownership::OwnershipCheck;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result};
use kube::Client;
use kube::api::ApiResource;
use sealane_agent_k8s::api_resource;
use sealane_core::kind::Kind;
use sealane_core::labels::{MANAGED_BY, SLICE_MANAGER};

/// The kinds that grant a cluster-wide right.
pub(super) const CLUSTER_RBAC_KINDS: [Kind; 2] = [Kind::ClusterRoleBinding, Kind::ClusterRole];

/// The object kinds that `sealane uninstall` finds by a label. Owners come before the objects that they own.
pub(super) const LABELLED_KINDS: [(Kind, &str); 4] = [
    (Kind::ServiceImport, MANAGED_BY),
    (Kind::Service, MANAGED_BY),
    (Kind::EndpointSlice, SLICE_MANAGER),
    (Kind::ConfigMap, MANAGED_BY),
];

/// The kinds of user-owned objects on which agents write status conditions.
pub(super) const WITH_OUR_CONDITIONS: [Kind; 2] = [Kind::ServiceExport, Kind::AccessPolicy];

/// The kinds of user-owned objects whose status is removed by merge patch. The agents may lack the permissions for them.
pub(super) const WITH_ROUTE_STATUS: [Kind; 8] = [
    Kind::HttpRoute,
    Kind::GrpcRoute,
    Kind::TlsRoute,
    Kind::TcpRoute,
    Kind::TrafficPolicy,
    Kind::EgressPolicy,
    Kind::ForeignMesh,
    Kind::ForeignService,
];

/// The kinds whose status the agents write only if ingress is on.
pub(super) const WITH_GATEWAY_STATUS: [Kind; 4] =
    [Kind::GatewayClass, Kind::Gateway, Kind::ListenerSet, Kind::BackendTlsPolicy];
/// What the agents create for a Gateway beside its Service.
pub(super) const GATEWAY_WORKLOADS: [Kind; 3] =
    [Kind::Deployment, Kind::ServiceAccount, Kind::PodDisruptionBudget];

/// The objects that `sealane uninstall` finds by name, each with the check that Sealane owns it.
pub(super) const FIXED_NAME_OBJECTS: [(Kind, &str, OwnershipCheck); 6] = [
    (Kind::ClusterProperty, "clusterset.k8s.io", OwnershipCheck::Written),
    (Kind::ClusterProperty, "cluster.clusterset.k8s.io", OwnershipCheck::Written),
    (Kind::Lease, "sealane-agent", OwnershipCheck::Labelled),
    (Kind::Secret, "sealane-agent-identity", OwnershipCheck::Labelled),
    (Kind::Secret, "sealane-agent-ca", OwnershipCheck::Labelled),
    (Kind::Secret, "sealane-agent-foreign-bundles", OwnershipCheck::Labelled),
];

/// The only name that agents give objects of this kind: that of the ConfigMap with the cluster's roots. RBAC may allow
/// listing the kind only with this name as a field selector.
pub(super) fn only_name(kind: Kind) -> Option<&'static str> {
    (kind == Kind::ConfigMap).then_some("sealane-roots")
}

/// The API resource in the most preferred version. Every API server serves a built-in kind in it.
pub(super) fn built_in(kind: Kind) -> ApiResource {
    api_resource(kind, kind.versions()[0])
}

/// The API resource in the most preferred served version; `None` if the API server does not have the kind.
pub(super) async fn served(client: &Client, kind: Kind) -> Result<Option<ApiResource>> {
    if !kind.is_custom() {
        return Ok(Some(built_in(kind)));
    }
    for version in kind.versions() {
        let group = kind.api_version(version);
        match with_api_timeout(client.list_api_group_resources(&group)).await? {
            Ok(list) if list.resources.iter().any(|r| r.name == kind.plural()) => {
                return Ok(Some(api_resource(kind, version)));
            }
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot query the API server for {group}"));
            }
        }
    }
    Ok(None)
}
