//! The queries about routes that a server sends to an agent, and their answers. They travel as JSON in `Ask` and `Answer`.
//!
//! Unknown fields are ignored, so a later version may add optional ones.

use crate::access::{AccessReport, CheckedCaller};
use crate::config_objects::{ClusterObjects, ConfigCategory, ConfigFilter, ReportedFinding};
use crate::drain_effects::{ClusterDrainEffects, ClusterDrainTraffic};
use crate::egress::{EgressReport, EgressRequest};
use crate::ingress::{ClusterGateways, UrlRequest};
use crate::observed_calls::{CallFilter, CallVerdicts, ClusterCalls, WorkloadCalls};
use crate::routes::{
    BackendTarget, ExplainedRequest, LaggingProxies, MatchedRoutes, ObjectAbsence, ServiceShares,
    SharesChange,
};
use sealane_core::model::service::Export;
use sealane_core::name::ClusterName;
use sealane_core::view::Import;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A query. It changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteQuery {
    /// Which routes or policies does the cluster have?
    List {
        /// Routes or policies.
        category: ConfigCategory,
        /// Which of them.
        filter: ConfigFilter,
    },
    /// Which objects and which revision have the agent replica and its proxies applied?
    Rollout {
        /// Routes, TrafficPolicies and EgressPolicies. An agent before 0.5 refuses the query if this has another kind.
        objects: Vec<RoutingDocument>,
        /// The objects of all other kinds. An agent before 0.5 ignores them.
        #[serde(default)]
        other_objects: Vec<RoutingDocument>,
        /// The revision.
        revision: Option<String>,
    },
    /// Which rule takes this request?
    Explain {
        /// The called service, as `NAMESPACE/NAME`.
        service: String,
        /// The request.
        request: ExplainedRequest,
        /// What the cluster's proxies have ejected.
        #[serde(default)]
        ejections: Vec<EjectedEndpoints>,
    },
    /// What do the cluster's Gateways do with this request?
    ExplainUrl {
        /// The request.
        request: UrlRequest,
        /// What the cluster's proxies have ejected.
        ejections: Vec<EjectedEndpoints>,
    },
    /// What do the EgressPolicies of the cluster's pods do with this outside host?
    ExplainEgress {
        /// The host and the pods. Its `caller` is no SPIFFE ID.
        request: EgressRequest,
        /// The workloads that connected to the host in the last minute.
        recent_callers: Vec<String>,
    },
    /// Where does the traffic for this import go?
    Shares {
        /// The called service, as `NAMESPACE/NAME`.
        service: String,
        /// What the cluster's proxies have ejected.
        ejections: Vec<EjectedEndpoints>,
    },
    /// What do the cluster's AccessPolicies do to these callers?
    Access {
        /// The services and their callers.
        queries: Vec<AccessQuery>,
    },
    /// Which calls has the agent replica observed?
    ObservedCalls(CallFilter),
    /// Which of these calls would the cluster's policies refuse?
    CheckCalls {
        /// Workloads of the cluster, with their calls.
        workloads: Vec<WorkloadCalls>,
        /// AccessPolicies and EgressPolicies that are added to the cluster and enforced, as Kubernetes objects.
        assumed: Vec<serde_json::Value>,
    },
    /// Which exports have an enforced AccessPolicy?
    RestrictedExports,
    /// How would these outages change the traffic of the imports that have routes or a TrafficPolicy?
    Outage {
        /// One entry for each affected cluster.
        outages: Vec<AssumedOutage>,
    },
    /// What would this drain do to the cluster's callers?
    Drain {
        /// The drained cluster.
        cluster: String,
        /// The share of its calls that stays.
        keep_percent: u8,
        /// Whether its Gateways fail their health check.
        gateways: bool,
    },
    /// Which traffic do the replica's proxies still exchange with this drained cluster?
    DrainTraffic {
        /// The drained cluster.
        cluster: String,
        /// The share of its calls that stays.
        keep_percent: u8,
    },
    /// Which pods are behind these endpoints of the cluster?
    PodNames {
        /// Endpoint ids, IP addresses, or IP addresses with a port.
        endpoints: Vec<String>,
    },
    /// How would these objects change the traffic?
    Simulate {
        /// Objects that are added to the agent's own cluster.
        objects: Vec<RoutingDocument>,
        /// Objects that other clusters would send.
        received: Vec<SentObjects>,
    },
}

/// The answer to the [`RouteQuery`] of the same name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteAnswer {
    /// The cluster's objects.
    List(ClusterObjects),
    /// The state of one agent replica.
    Rollout(ReplicaRollout),
    /// The verdict of each rule.
    Explain(MatchedRoutes),
    /// The decision of each Gateway.
    ExplainUrl(ClusterGateways),
    /// The verdict of each workload.
    ExplainEgress(EgressReport),
    /// The present traffic.
    Shares {
        /// The shares.
        shares: ServiceShares,
        /// The findings about the import's routes and policy.
        findings: Vec<ReportedFinding>,
    },
    /// The verdicts.
    Access(AccessReport),
    /// The calls of the replica's proxies.
    ObservedCalls(ClusterCalls),
    /// The calls that are not allowed.
    CheckCalls(CallVerdicts),
    /// The services, as `NAMESPACE/NAME`.
    RestrictedExports(BTreeSet<String>),
    /// Every import that has routes or a TrafficPolicy, and every Gateway.
    Outage(Vec<ImportOutage>),
    /// What moves, and what stays.
    Drain(ClusterDrainEffects),
    /// The traffic in the proxies' last reports.
    DrainTraffic(ClusterDrainTraffic),
    /// The pod of each endpoint that has one.
    PodNames(BTreeMap<String, String>),
    /// The simulated traffic.
    Simulate(Simulation),
}

/// An object that a query is about.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RoutingDocument {
    /// The kind, such as `HTTPRoute`.
    pub kind: String,
    /// The namespace; empty for a GatewayClass.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The annotation `sealane.dev/scope`.
    pub scope: Option<String>,
    /// Sealane's annotations of a ServiceExport.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The `spec`, or the [public entries](crate::rollout_kinds::public_entries) of a Secret or a ConfigMap. `None` means any content.
    pub spec: Option<serde_json::Value>,
}

impl std::fmt::Display for RoutingDocument {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.kind, self.namespace, self.name)
    }
}

/// What one agent replica and its proxies have applied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicaRollout {
    /// The revision of the replica's view.
    pub revision: String,
    /// The number of connected proxies.
    pub proxies: u32,
    /// The proxies that have not applied the revision of the query.
    pub behind_revision: LaggingProxies,
    /// The query's `objects`, and then its `other_objects` if the agent knows that field.
    pub objects: Vec<ObjectRollout>,
}

/// What one agent replica has of one object.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectRollout {
    /// The cluster's own object of this name.
    pub own: Option<OwnObject>,
    /// Who controls the Gateways that the query's document names.
    #[serde(default)]
    pub gateway: GatewayController,
    /// Set if the cluster is known to have no such object.
    pub absence: Option<ObjectAbsence>,
    /// The objects of this name that other clusters sent.
    pub received: Vec<ReceivedObject>,
    /// The proxies that have another version than the replica.
    pub lagging: LaggingProxies,
    /// For a Gateway or a ListenerSet: how many of the Gateway's proxies are connected to this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway_proxies: Option<u32>,
    /// For an AccessPolicy or an EgressPolicy: the pods whose proxies must apply it. An agent before 0.5 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selected_pods: Option<SelectedPods>,
    /// For a ServiceExport: the cluster's own export of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<ExportSettings>,
    /// For a ServiceExport: the cluster's import of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<ImportSettings>,
}

/// The running pods that a policy selects and that have a proxy, as one agent replica sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SelectedPods {
    /// The number of pods whose proxy is connected to this replica.
    pub connected: u32,
    /// The number of other pods. Their proxies may be connected to another replica.
    pub unconnected: u32,
    /// The first of the other pods, as `NAMESPACE/NAME`. All replicas use the same order.
    pub first_unconnected: Vec<String>,
}

/// What a ServiceExport decides in its own cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ExportSettings {
    /// The exported labels.
    pub labels: BTreeMap<String, String>,
    /// The exported annotations.
    pub annotations: BTreeMap<String, String>,
    /// The clusters that may import it; `None` allows all.
    pub allowed_importers: Option<BTreeSet<String>>,
    /// The clusters whose callers the proxies admit.
    pub importers: BTreeSet<String>,
}

impl ExportSettings {
    /// The settings of an export; `None` if it is invalid. `importers` includes the exporting cluster.
    pub fn of<'a>(export: &Export, importers: impl IntoIterator<Item = &'a ClusterName>) -> Option<Self> {
        let spec = export.spec.as_ref().ok()?;
        Some(ExportSettings {
            labels: spec.labels.clone(),
            annotations: spec.annotations.clone(),
            allowed_importers: export
                .importers
                .as_ref()
                .map(|all| all.iter().map(ToString::to_string).collect()),
            importers: importers.into_iter().map(ToString::to_string).collect(),
        })
    }
}

/// What ServiceExports decide in an importing cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImportSettings {
    /// The exporting clusters.
    pub clusters: BTreeSet<String>,
    /// The import's labels.
    pub labels: BTreeMap<String, String>,
    /// The import's annotations.
    pub annotations: BTreeMap<String, String>,
}

impl From<&Import> for ImportSettings {
    fn from(import: &Import) -> Self {
        let clusters = import.clusters.iter().map(ToString::to_string).collect();
        ImportSettings { clusters, labels: import.labels.clone(), annotations: import.annotations.clone() }
    }
}

/// Who controls a route's Gateway. Of several parents or clusters, the greatest value decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GatewayController {
    /// The object names no Gateway, no Gateway uses it, or the agent runs none.
    #[default]
    NotApplicable,
    /// The Gateway does not exist yet.
    Missing,
    /// The agent did not answer, or has not listed the Gateways yet.
    Unknown,
    /// Another controller.
    Other,
    /// Sealane.
    Sealane,
}

/// An object of the agent's own cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OwnObject {
    /// Its `metadata.generation`.
    pub generation: u64,
    /// The SHA-256 of its `spec` in the form that importing clusters receive.
    pub digest: [u8; 32],
    /// Whether it has the content of the query's document.
    pub has_content: bool,
    /// Why it does not apply in full.
    pub obstacle: Option<Obstacle>,
    /// The services whose exports include it.
    pub travels_with: Vec<String>,
    /// Why no proxy enforces the policy for something that it selects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_enforced: Option<String>,
    /// Its other conditions that are false.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// An object that another cluster sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedObject {
    /// The import that carried it.
    pub service: String,
    /// The SHA-256 of its `spec` in the form that importing clusters receive.
    pub digest: [u8; 32],
    /// Why it does not apply.
    pub obstacle: Option<Obstacle>,
}

/// Why an object does not apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// What this means for a rollout.
    pub state: crate::routes::RolloutState,
    /// The reason.
    pub reason: String,
}

/// All federation-wide objects of one export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentObjects {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The exporting cluster.
    pub cluster: String,
    /// The objects.
    pub objects: Vec<SentObject>,
    /// How many endpoints of each exporting cluster are not ready.
    pub unready: BTreeMap<String, u32>,
}

/// One federation-wide object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentObject {
    /// The kind.
    pub kind: String,
    /// The name.
    pub name: String,
    /// Its creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// Its `spec`, as JSON.
    pub spec: String,
}

/// How simulated objects change one cluster's traffic.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Simulation {
    /// The ports whose shares change.
    pub changes: Vec<SharesChange>,
    /// Invalid objects, and backends without ready endpoints.
    pub warnings: Vec<String>,
    /// The exports whose objects would change.
    pub sent: Vec<SentObjects>,
    /// The findings that the objects would cause.
    #[serde(default)]
    pub findings: Vec<ReportedFinding>,
}

/// What callers have ejected of one service in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EjectedEndpoints {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The called cluster.
    pub cluster: String,
    /// The number of ejected pods.
    pub pods: u32,
    /// Whether the cluster is ejected as a whole.
    pub is_whole_cluster: bool,
}

/// What one cluster is assumed to lose.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AssumedOutage {
    /// The cluster.
    pub cluster: String,
    /// Whether it is down.
    pub is_down: bool,
    /// Whether it has no ready gateway left.
    pub without_gateways: bool,
    /// The services that it no longer exports.
    pub not_exported: Vec<String>,
    /// For each service, how many more endpoints are not ready.
    pub not_ready: BTreeMap<String, u32>,
}

impl AssumedOutage {
    /// Whether the cluster's export of a service would be gone.
    #[must_use]
    pub fn removes(&self, service: &str) -> bool {
        self.is_down || self.not_exported.iter().any(|name| name == service)
    }
}

/// How outages would change one cluster's traffic for one import, or for the service `sealane-ingress-NAME` of a Gateway.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ImportOutage {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The clusters that get traffic now.
    pub before: Vec<String>,
    /// The clusters that would get traffic.
    pub after: Vec<String>,
    /// The ports whose shares would change.
    pub changes: Vec<SharesChange>,
    /// The number of a Gateway's changed rules that `changes` leaves out.
    #[serde(default)]
    pub omitted_rules: u32,
}

/// One service of the agent's cluster, and the callers to check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessQuery {
    /// The service, its port, and the path that arrives.
    pub target: BackendTarget,
    /// The request's method. Without it or without a path, only the connection is checked.
    pub method: Option<String>,
    /// The callers.
    pub callers: Vec<CheckedCaller>,
}
