//! The kinds that agents write, and the label or name by which their objects are found.

use super::ownership::OwnershipCheck;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result};
use kube::Client;
use kube::api::{ApiResource, GroupVersionKind};
use sealane_core::labels::{MANAGED_BY, SLICE_MANAGER};

/// One Kubernetes kind.
#[derive(Debug)]
pub(super) struct UninstallKind {
    pub(super) group: &'static str,
    /// The API versions, most preferred first.
    pub(super) versions: &'static [&'static str],
    pub(super) kind: &'static str,
    pub(super) plural: &'static str,
    /// The only name that agents give objects of this kind. RBAC may allow listing the kind only with this name as a field
    /// selector.
    pub(super) name: Option<&'static str>,
}

const fn mcs(kind: &'static str, plural: &'static str) -> UninstallKind {
    let versions = &["v1beta1", "v1alpha1"];
    UninstallKind { group: "multicluster.x-k8s.io", versions, kind, plural, name: None }
}

const fn v1(group: &'static str, kind: &'static str, plural: &'static str) -> UninstallKind {
    UninstallKind { group, versions: &["v1"], kind, plural, name: None }
}

const SERVICE_EXPORT: UninstallKind = mcs("ServiceExport", "serviceexports");
const ACCESS_POLICY: UninstallKind = UninstallKind {
    group: "sealane.dev",
    versions: &["v1alpha1"],
    kind: "AccessPolicy",
    plural: "accesspolicies",
    name: None,
};
const SERVICE_IMPORT: UninstallKind = mcs("ServiceImport", "serviceimports");
const SERVICE: UninstallKind = v1("", "Service", "services");
const ENDPOINT_SLICE: UninstallKind = v1("discovery.k8s.io", "EndpointSlice", "endpointslices");
pub(super) const POD: UninstallKind = v1("", "Pod", "pods");
pub(super) const STATEFUL_SET: UninstallKind = v1("apps", "StatefulSet", "statefulsets");
pub(super) const DAEMON_SET: UninstallKind = v1("apps", "DaemonSet", "daemonsets");
/// The kinds that grant a cluster-wide right.
pub(super) const CLUSTER_RBAC_KINDS: [UninstallKind; 2] = [
    v1("rbac.authorization.k8s.io", "ClusterRoleBinding", "clusterrolebindings"),
    v1("rbac.authorization.k8s.io", "ClusterRole", "clusterroles"),
];
const LEASE: UninstallKind = v1("coordination.k8s.io", "Lease", "leases");
const SECRET: UninstallKind = v1("", "Secret", "secrets");
pub(super) const CLUSTER_PROPERTY: UninstallKind = UninstallKind {
    group: "about.k8s.io",
    versions: &["v1beta1", "v1alpha1"],
    kind: "ClusterProperty",
    plural: "clusterproperties",
    name: None,
};
/// The ConfigMap with the cluster's roots, in each namespace with proxies.
const ROOTS: UninstallKind = UninstallKind {
    group: "",
    versions: &["v1"],
    kind: "ConfigMap",
    plural: "configmaps",
    name: Some("sealane-roots"),
};

/// The object kinds that `sealane uninstall` finds by a label. Owners come before the objects that they own.
pub(super) const LABELLED_KINDS: [(UninstallKind, &str); 4] = [
    (SERVICE_IMPORT, MANAGED_BY),
    (SERVICE, MANAGED_BY),
    (ENDPOINT_SLICE, SLICE_MANAGER),
    (ROOTS, MANAGED_BY),
];

/// The kinds of user-owned objects on which agents write status conditions.
pub(super) const WITH_OUR_CONDITIONS: [UninstallKind; 2] = [SERVICE_EXPORT, ACCESS_POLICY];

const fn route(kind: &'static str, plural: &'static str) -> UninstallKind {
    let versions = &["v1", "v1alpha3", "v1alpha2"];
    UninstallKind { group: sealane_route::object::GATEWAY_GROUP, versions, kind, plural, name: None }
}

/// The kinds of user-owned objects whose status is removed by merge patch. The agents may lack the permissions for them.
pub(super) const WITH_ROUTE_STATUS: [UninstallKind; 8] = [
    route("HTTPRoute", "httproutes"),
    route("GRPCRoute", "grpcroutes"),
    route("TLSRoute", "tlsroutes"),
    route("TCPRoute", "tcproutes"),
    UninstallKind { kind: "TrafficPolicy", plural: "trafficpolicies", ..ACCESS_POLICY },
    UninstallKind { kind: "EgressPolicy", plural: "egresspolicies", ..ACCESS_POLICY },
    UninstallKind { kind: "ForeignMesh", plural: "foreignmeshes", ..ACCESS_POLICY },
    UninstallKind { kind: "ForeignService", plural: "foreignservices", ..ACCESS_POLICY },
];

pub(super) const GATEWAY: UninstallKind = route("Gateway", "gateways");
/// The kinds whose status the agents write only if ingress is on.
pub(super) const WITH_GATEWAY_STATUS: [UninstallKind; 4] = [
    route("GatewayClass", "gatewayclasses"),
    GATEWAY,
    route("ListenerSet", "listenersets"),
    route("BackendTLSPolicy", "backendtlspolicies"),
];
/// What the agents create for a Gateway beside its Service.
pub(super) const GATEWAY_WORKLOADS: [UninstallKind; 2] =
    [v1("apps", "Deployment", "deployments"), v1("", "ServiceAccount", "serviceaccounts")];

/// The objects that `sealane uninstall` finds by name, each with the check that Sealane owns it.
pub(super) const FIXED_NAME_OBJECTS: [(UninstallKind, &str, OwnershipCheck); 6] = [
    (CLUSTER_PROPERTY, "clusterset.k8s.io", OwnershipCheck::Written),
    (CLUSTER_PROPERTY, "cluster.clusterset.k8s.io", OwnershipCheck::Written),
    (LEASE, "sealane-agent", OwnershipCheck::Labelled),
    (SECRET, "sealane-agent-identity", OwnershipCheck::Labelled),
    (SECRET, "sealane-agent-ca", OwnershipCheck::Labelled),
    (SECRET, "sealane-agent-foreign-bundles", OwnershipCheck::Labelled),
];

impl UninstallKind {
    /// Builds this kind's Kubernetes API resource for one API version.
    pub(super) fn resource(&self, version: &str) -> ApiResource {
        ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(self.group, version, self.kind), self.plural)
    }

    /// The API resource in the most preferred served version; `None` if the API server does not have the kind.
    pub(super) async fn served(&self, client: &Client) -> Result<Option<ApiResource>> {
        // Built-in Kubernetes kinds are always served as `v1`, so skip API discovery.
        if let ["v1"] = self.versions {
            return Ok(Some(self.resource("v1")));
        }
        for version in self.versions {
            let group = format!("{}/{version}", self.group);
            match with_api_timeout(client.list_api_group_resources(&group)).await? {
                Ok(list) if list.resources.iter().any(|r| r.name == self.plural) => {
                    return Ok(Some(self.resource(version)));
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
}
