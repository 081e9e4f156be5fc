//! The table of Kubernetes kinds: one row for each kind that the agent reads or writes.
//!
//! Names, API paths, the agent's watches and the kinds that manifests may hold are derived from it. Narrower enums, such as
//! the kinds of routes, are views of this table, and have a method `kind`.

use std::fmt;

/// Whether the objects of a kind are in namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KindScope {
    Cluster,
    Namespaced,
}

/// What an agent needs in order to run, of a kind that it watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KindRequirement {
    /// The API server must serve the kind, and the agent must be allowed to list it.
    Required,
    /// The CRD may be absent. If it is installed, the agent must be allowed to list the kind.
    OptionalCrd,
    /// The CRD may be absent. An installation that does not use the kind needs no right to list it.
    Extension,
}

/// What waits while a starting agent does not know the objects of a kind. A running agent keeps those that it last read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhileUnknown {
    /// The agent publishes no catalog and no proxy configuration. Servers and proxies keep what they have.
    AgentWaits,
    /// Running proxies keep what they have of this kind, and get all other changes. New pods get no configuration.
    NewPodsWait,
    /// Gateways keep their configuration and their status. The mesh is not affected.
    GatewaysWait,
}

/// What the objects of a kind are to Sealane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KindRole {
    /// They describe the cluster. Kubernetes validates them, except for Sealane's labels and annotations.
    Inventory,
    /// They configure Sealane.
    Config,
    /// The agent's source does not read them.
    Other,
}

struct KindRow {
    name: &'static str,
    plural: &'static str,
    group: &'static str,
    resource: &'static str,
    versions: &'static [&'static str],
    scope: KindScope,
    role: KindRole,
    /// `None` for a kind that the agent's source does not watch.
    watch: Option<(KindRequirement, WhileUnknown)>,
}

macro_rules! kinds {
    (@watch) => { None };
    (@watch $requirement:ident $unknown:ident) => { Some((KindRequirement::$requirement, WhileUnknown::$unknown)) };
    ($(
        $variant:ident: $name:literal, $plural:literal $(in $group:literal)?, $versions:expr, $scope:ident, $role:ident
        $(, $requirement:ident, $unknown:ident)?;
    )*) => {
        /// A Kubernetes kind.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $(#[doc = concat!("The kind `", $name, "`.")] $variant,)*
        }

        impl Kind {
            /// All kinds, in the order of the table.
            pub const ALL: [Kind; [$($name),*].len()] = [$(Kind::$variant),*];

            const fn row(self) -> &'static KindRow {
                match self {
                    $(Kind::$variant => &KindRow {
                        name: $name,
                        plural: $plural,
                        group: concat!("" $(, $group)?),
                        resource: concat!($plural $(, ".", $group)?),
                        versions: &$versions,
                        scope: KindScope::$scope,
                        role: KindRole::$role,
                        watch: kinds!(@watch $($requirement $unknown)?),
                    },)*
                }
            }
        }
    };
}

// Name, plural and group, versions in order of preference, scope, role. For a watched kind also its requirement, and what waits for it.
kinds! {
    Namespace: "Namespace", "namespaces", ["v1"], Cluster, Inventory, Required, AgentWaits;
    Node: "Node", "nodes", ["v1"], Cluster, Inventory, Required, AgentWaits;
    ServiceExport: "ServiceExport", "serviceexports" in "multicluster.x-k8s.io", ["v1beta1", "v1alpha1"], Namespaced, Config, Required, AgentWaits;
    Service: "Service", "services", ["v1"], Namespaced, Inventory, Required, AgentWaits;
    EndpointSlice: "EndpointSlice", "endpointslices" in "discovery.k8s.io", ["v1"], Namespaced, Inventory, Required, AgentWaits;
    Pod: "Pod", "pods", ["v1"], Namespaced, Inventory, Required, AgentWaits;
    AccessPolicy: "AccessPolicy", "accesspolicies" in "sealane.dev", ["v1alpha1"], Namespaced, Config, OptionalCrd, AgentWaits;
    EgressPolicy: "EgressPolicy", "egresspolicies" in "sealane.dev", ["v1alpha1"], Namespaced, Config, Extension, NewPodsWait;
    GrpcRoute: "GRPCRoute", "grpcroutes" in "gateway.networking.k8s.io", ["v1"], Namespaced, Config, Extension, AgentWaits;
    HttpRoute: "HTTPRoute", "httproutes" in "gateway.networking.k8s.io", ["v1"], Namespaced, Config, Extension, AgentWaits;
    TlsRoute: "TLSRoute", "tlsroutes" in "gateway.networking.k8s.io", ["v1", "v1alpha3", "v1alpha2"], Namespaced, Config, Extension, AgentWaits;
    TcpRoute: "TCPRoute", "tcproutes" in "gateway.networking.k8s.io", ["v1", "v1alpha2"], Namespaced, Config, Extension, AgentWaits;
    TrafficPolicy: "TrafficPolicy", "trafficpolicies" in "sealane.dev", ["v1alpha1"], Namespaced, Config, Extension, AgentWaits;
    ReferenceGrant: "ReferenceGrant", "referencegrants" in "gateway.networking.k8s.io", ["v1", "v1beta1"], Namespaced, Config, Extension, AgentWaits;
    ForeignMesh: "ForeignMesh", "foreignmeshes" in "sealane.dev", ["v1alpha1"], Namespaced, Config, Extension, AgentWaits;
    ForeignService: "ForeignService", "foreignservices" in "sealane.dev", ["v1alpha1"], Namespaced, Config, Extension, AgentWaits;
    GatewayClass: "GatewayClass", "gatewayclasses" in "gateway.networking.k8s.io", ["v1"], Cluster, Config, Extension, GatewaysWait;
    Gateway: "Gateway", "gateways" in "gateway.networking.k8s.io", ["v1"], Namespaced, Config, Extension, GatewaysWait;
    ListenerSet: "ListenerSet", "listenersets" in "gateway.networking.k8s.io", ["v1"], Namespaced, Config, Extension, GatewaysWait;
    BackendTlsPolicy: "BackendTLSPolicy", "backendtlspolicies" in "gateway.networking.k8s.io", ["v1", "v1alpha3"], Namespaced, Config, Extension, GatewaysWait;
    Secret: "Secret", "secrets", ["v1"], Namespaced, Config, Extension, GatewaysWait;
    ConfigMap: "ConfigMap", "configmaps", ["v1"], Namespaced, Config, Extension, GatewaysWait;
    Endpoints: "Endpoints", "endpoints", ["v1"], Namespaced, Inventory;
    ServiceImport: "ServiceImport", "serviceimports" in "multicluster.x-k8s.io", ["v1beta1", "v1alpha1"], Namespaced, Other;
    ClusterProperty: "ClusterProperty", "clusterproperties" in "about.k8s.io", ["v1beta1", "v1alpha1"], Cluster, Other;
    Lease: "Lease", "leases" in "coordination.k8s.io", ["v1"], Namespaced, Other;
    ServiceAccount: "ServiceAccount", "serviceaccounts", ["v1"], Namespaced, Other;
    Deployment: "Deployment", "deployments" in "apps", ["v1"], Namespaced, Other;
    PodDisruptionBudget: "PodDisruptionBudget", "poddisruptionbudgets" in "policy", ["v1"], Namespaced, Other;
    StatefulSet: "StatefulSet", "statefulsets" in "apps", ["v1"], Namespaced, Other;
    DaemonSet: "DaemonSet", "daemonsets" in "apps", ["v1"], Namespaced, Other;
    ClusterRole: "ClusterRole", "clusterroles" in "rbac.authorization.k8s.io", ["v1"], Cluster, Other;
    ClusterRoleBinding: "ClusterRoleBinding", "clusterrolebindings" in "rbac.authorization.k8s.io", ["v1"], Cluster, Other;
}

/// The API groups of the table that CRDs define.
const CRD_GROUPS: [&str; 4] =
    ["sealane.dev", "multicluster.x-k8s.io", "about.k8s.io", "gateway.networking.k8s.io"];

impl Kind {
    /// The kind with exactly this name. Other API groups may have a kind of the same name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The name, as in a manifest's `kind`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.row().name
    }

    /// The plural, as in API paths.
    #[must_use]
    pub const fn plural(self) -> &'static str {
        self.row().plural
    }

    /// The API group; empty for the core group.
    #[must_use]
    pub const fn group(self) -> &'static str {
        self.row().group
    }

    /// The plural with the group, as in `kubectl` and in messages.
    #[must_use]
    pub const fn resource(self) -> &'static str {
        self.row().resource
    }

    /// The API versions that the agent uses, in order of preference. There is at least one.
    #[must_use]
    pub const fn versions(self) -> &'static [&'static str] {
        self.row().versions
    }

    /// The group and a version, as in a manifest's `apiVersion`.
    #[must_use]
    pub fn api_version(self, version: &str) -> String {
        if self.group().is_empty() { version.to_owned() } else { format!("{}/{version}", self.group()) }
    }

    /// Whether the objects are in namespaces.
    #[must_use]
    pub const fn is_namespaced(self) -> bool {
        matches!(self.row().scope, KindScope::Namespaced)
    }

    /// Whether a CRD defines the kind. Every API server serves the others.
    #[must_use]
    pub fn is_custom(self) -> bool {
        CRD_GROUPS.contains(&self.group())
    }

    /// What the agent needs of the kind; `None` if its source does not watch it.
    #[must_use]
    pub fn requirement(self) -> Option<KindRequirement> {
        self.row().watch.map(|(requirement, _)| requirement)
    }

    /// What waits while the kind is unknown; `None` if the agent's source does not watch it.
    #[must_use]
    pub fn while_unknown(self) -> Option<WhileUnknown> {
        self.row().watch.map(|(_, unknown)| unknown)
    }

    /// Whether the agent's source watches the kind.
    #[must_use]
    pub fn is_watched(self) -> bool {
        self.row().watch.is_some()
    }

    /// Whether the agent reads the kind from manifests. An API server mirrors Endpoints to EndpointSlices, but files do not.
    #[must_use]
    pub fn is_read_from_manifests(self) -> bool {
        !matches!(self.row().role, KindRole::Other)
    }

    /// Whether the objects describe the cluster, as Services and Pods do, instead of configuring Sealane.
    #[must_use]
    pub const fn is_inventory(self) -> bool {
        matches!(self.row().role, KindRole::Inventory)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_name_of_its_own_and_a_version() {
        for kind in Kind::ALL {
            assert_eq!(Kind::parse(kind.name()), Some(kind));
            assert!(!kind.versions().is_empty(), "{kind}");
        }
    }

    #[test]
    fn manifests_hold_the_watched_kinds_and_endpoints() {
        for kind in Kind::ALL {
            assert_eq!(kind.is_read_from_manifests(), kind.is_watched() || kind == Kind::Endpoints, "{kind}");
        }
    }

    #[test]
    fn core_group_is_left_out_of_names() {
        let names = |kind: Kind| (kind.resource(), kind.api_version("v1"));
        assert_eq!(names(Kind::Pod), ("pods", "v1".to_owned()));
        assert_eq!(names(Kind::Deployment), ("deployments.apps", "apps/v1".to_owned()));
    }
}
