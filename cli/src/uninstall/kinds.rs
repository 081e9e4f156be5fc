//! The kinds that agents write, and the label or name by which their objects are found.

use super::ownership::Proof;
use crate::k8s::in_time;
use anyhow::{Context, Result};
use kube::Client;
use kube::api::{ApiResource, GroupVersionKind};
use sealane_core::labels::{MANAGED_BY, SLICE_MANAGER};

/// One Kubernetes kind.
#[derive(Debug)]
pub(super) struct Kind {
    pub(super) group: &'static str,
    /// The API versions, most preferred first.
    pub(super) versions: &'static [&'static str],
    pub(super) kind: &'static str,
    pub(super) plural: &'static str,
    /// The only name that agents use for this kind. RBAC may allow listing only with this name as a field selector.
    pub(super) name: Option<&'static str>,
}

const fn mcs(kind: &'static str, plural: &'static str) -> Kind {
    let versions = &["v1beta1", "v1alpha1"];
    Kind { group: "multicluster.x-k8s.io", versions, kind, plural, name: None }
}

const fn v1(group: &'static str, kind: &'static str, plural: &'static str) -> Kind {
    Kind { group, versions: &["v1"], kind, plural, name: None }
}

const EXPORT: Kind = mcs("ServiceExport", "serviceexports");
const POLICY: Kind = Kind {
    group: "sealane.dev",
    versions: &["v1alpha1"],
    kind: "AccessPolicy",
    plural: "accesspolicies",
    name: None,
};
const IMPORT: Kind = mcs("ServiceImport", "serviceimports");
const SERVICE: Kind = v1("", "Service", "services");
const SLICE: Kind = v1("discovery.k8s.io", "EndpointSlice", "endpointslices");
pub(super) const POD: Kind = v1("", "Pod", "pods");
pub(super) const STATEFUL_SET: Kind = v1("apps", "StatefulSet", "statefulsets");
const LEASE: Kind = v1("coordination.k8s.io", "Lease", "leases");
const SECRET: Kind = v1("", "Secret", "secrets");
pub(super) const CLUSTER_PROPERTY: Kind = Kind {
    group: "about.k8s.io",
    versions: &["v1beta1", "v1alpha1"],
    kind: "ClusterProperty",
    plural: "clusterproperties",
    name: None,
};
/// The ConfigMap with the cluster's roots, in each namespace with proxies.
const ROOTS: Kind = Kind {
    group: "",
    versions: &["v1"],
    kind: "ConfigMap",
    plural: "configmaps",
    name: Some("sealane-roots"),
};

/// The kinds that are found by a label. Owners come before the objects that they own.
pub(super) const LABELLED: [(Kind, &str); 4] =
    [(IMPORT, MANAGED_BY), (SERVICE, MANAGED_BY), (SLICE, SLICE_MANAGER), (ROOTS, MANAGED_BY)];

/// The users' kinds on which agents write conditions.
pub(super) const JUDGED: [Kind; 2] = [EXPORT, POLICY];

/// The objects that are found by name, each with its ownership check.
pub(super) const OWN: [(Kind, &str, Proof); 5] = [
    (CLUSTER_PROPERTY, "clusterset.k8s.io", Proof::Written),
    (CLUSTER_PROPERTY, "cluster.clusterset.k8s.io", Proof::Written),
    (LEASE, "sealane-agent", Proof::Labelled),
    (SECRET, "sealane-agent-identity", Proof::Labelled),
    (SECRET, "sealane-agent-ca", Proof::Labelled),
];

impl Kind {
    /// The API resource in one version.
    pub(super) fn resource(&self, version: &str) -> ApiResource {
        ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(self.group, version, self.kind), self.plural)
    }

    /// The API resource in the most preferred served version; `None` if the API server does not have the kind.
    pub(super) async fn served(&self, client: &Client) -> Result<Option<ApiResource>> {
        // Built-in kinds need no discovery.
        if let ["v1"] = self.versions {
            return Ok(Some(self.resource("v1")));
        }
        for version in self.versions {
            let group = format!("{}/{version}", self.group);
            match in_time(client.list_api_group_resources(&group)).await? {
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
