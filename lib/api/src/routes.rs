//! Request and response types about routes and TrafficPolicies: rollouts, explanations of a request, and traffic shares.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What to check: the body of `POST /api/v1/rollout`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RolloutRequest {
    /// Objects as `KIND/NAMESPACE/NAME` or `gatewayclass/NAME`, in the version that their cluster's agent has.
    pub objects: Vec<String>,
    /// The lowest `metadata.generation` of `objects` that counts.
    pub generation: Option<u64>,
    /// YAML or JSON documents. Their objects count only with exactly this content.
    pub manifests: Option<String>,
    /// A revision that every cluster and proxy must have applied.
    pub revision: Option<String>,
    /// The cluster that has the objects. By default, every cluster that has an object of that name.
    pub cluster: Option<String>,
    /// Clusters that are not checked.
    pub ignore_clusters: Vec<String>,
}

/// The response of `POST /api/v1/rollout`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rollout {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The worst state of all checks.
    pub state: RolloutState,
    /// One check for each object or revision, and each cluster that it concerns.
    pub checks: Vec<RolloutCheck>,
    /// What `state` says nothing about. Servers before 0.5 omit it, and check only routes, TrafficPolicies and EgressPolicies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<Vec<SkippedSubject>>,
}

/// An object of the manifests, or a cluster, that a rollout leaves out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SkippedSubject {
    /// The object or the cluster.
    pub subject: String,
    /// Why it is left out.
    pub reason: SkipReason,
}

/// Why a rollout leaves an object or a cluster out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// The object's Gateway does not exist.
    GatewayNotFound,
    /// An agent does not say who controls the object's Gateway.
    ControllerUnknown,
    /// The object or its Gateway belongs to another controller.
    OtherController,
    /// No Gateway of Sealane uses the object.
    Unused,
    /// The cluster's agent does not answer, and the cluster exports nothing from the objects' namespaces.
    NoAnswer,
    /// The object is no configuration of Sealane's proxies.
    #[serde(other)]
    OtherKind,
}

impl std::fmt::Display for SkipReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::GatewayNotFound => "its Gateway does not exist",
            Self::ControllerUnknown => "an agent does not say whether it belongs to Sealane",
            Self::OtherController => "it belongs to another controller",
            Self::Unused => "no Gateway of Sealane uses it",
            Self::NoAnswer => "its agent does not answer",
            Self::OtherKind => "not a route, a policy or other configuration of Sealane",
        })
    }
}

/// How far an object or a revision has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    /// The cluster chose not to use it: a route of its own replaces it, or the namespace refuses it.
    Overridden,
    /// The agent and all proxies have applied it.
    InForce,
    /// It is not in force yet.
    Pending,
    /// It cannot come into force without a change.
    Rejected,
}

/// The state of one object or revision in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RolloutCheck {
    /// The object or the revision.
    pub subject: String,
    /// The cluster; `null` if no cluster has the object.
    pub cluster: Option<String>,
    /// The state.
    pub state: RolloutState,
    /// Why it is not in force.
    pub reason: Option<String>,
    /// The number of proxies that were checked.
    pub proxies: u32,
    /// The proxies that have not applied it.
    pub lagging: LaggingProxies,
    /// Set if the object does not exist. The state is then `pending`, because it may still be created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absence: Option<ObjectAbsence>,
    /// Set if the state is `pending` for another cause than a change that is still on its way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_cause: Option<PendingCause>,
    /// Set if the object is `pending` because the service's owner has no equal copy yet: the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_owner: Option<String>,
    /// The conditions that are false, although the proxies have applied the object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl RolloutCheck {
    /// A pending check that concerns no cluster.
    #[must_use]
    pub fn pending(subject: String, reason: String) -> Self {
        RolloutCheck {
            subject,
            cluster: None,
            state: RolloutState::Pending,
            reason: Some(reason),
            proxies: 0,
            lagging: LaggingProxies::default(),
            absence: None,
            pending_cause: None,
            awaited_owner: None,
            warnings: Vec::new(),
        }
    }
}

/// Why waiting alone may not bring a pending object into force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PendingCause {
    /// An agent or the servers are too old to check the object's kind.
    CannotCheck,
    /// All connected proxies have applied the policy, but a pod, a Gateway or an exit that it selects has no proxy that enforces it.
    NotEnforced,
}

/// How an object is known not to exist. If agents differ, the last of these counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObjectAbsence {
    /// The API server does not serve its kind.
    CrdNotInstalled,
    /// The API server does not have it.
    NotFound,
    /// The manifests that the agent has read do not have it. The agent may not have read a new file yet.
    NotInManifests,
    /// The route is only for Gateways, and none of them exists.
    GatewayNotFound,
}

/// The proxies that have not applied an object or a revision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct LaggingProxies {
    /// Their number.
    pub count: u32,
    /// The first ten.
    pub first: Vec<LaggingProxy>,
}

/// A proxy that has not applied an object or a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LaggingProxy {
    /// The proxy's pod, or its identity.
    pub proxy: String,
    /// Why it lags.
    pub reason: String,
}

impl LaggingProxies {
    const MAX_NAMED: usize = 10;

    /// Adds one proxy.
    pub fn push(&mut self, proxy: String, reason: String) {
        self.merge(&LaggingProxies { count: 1, first: vec![LaggingProxy { proxy, reason }] });
    }

    /// Adds the proxies of another agent replica.
    pub fn merge(&mut self, other: &LaggingProxies) {
        self.count = self.count.saturating_add(other.count);
        self.first.extend(other.first.iter().take(Self::MAX_NAMED.saturating_sub(self.first.len())).cloned());
    }
}

/// A request to match against the routes: the body of `POST /api/v1/explain/{namespace}/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainedRequest {
    /// The method.
    pub method: String,
    /// The path, with the query.
    pub path: String,
    /// The headers, each as its name and its value.
    #[serde(default)]
    #[schema(value_type = Vec<Vec<String>>)]
    pub headers: Vec<(String, String)>,
    /// The Service port. By default, every TCP port.
    pub port: Option<u16>,
    /// The caller's namespace, for consumer routes.
    pub caller_namespace: Option<String>,
    /// Whether the caller calls its cluster's own Service instead of the ServiceImport.
    #[serde(default)]
    pub local: bool,
    /// The caller whose access is checked: `NAMESPACE/SERVICEACCOUNT` or a SPIFFE ID. By default, the callers of the last minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<String>,
}

/// The response of `POST /api/v1/explain/{namespace}/{name}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RequestExplanation {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The calling cluster.
    pub from: String,
    /// What the cluster's agent reports.
    #[serde(flatten)]
    pub routes: MatchedRoutes,
    /// The verdicts of the AccessPolicies in the clusters that get the request, denials first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub access: Vec<crate::access::AccessCheck>,
    /// What the calling cluster's proxies have ejected of the request's backends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejections: Vec<crate::requests::EjectionRow>,
}

/// How the routes of one Service or import treat a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct MatchedRoutes {
    /// The called Service or ServiceImport.
    pub parent: String,
    /// The TrafficPolicy in force.
    pub policy: Option<String>,
    /// The objects that other clusters sent, injected faults, rate limits, and what could not be checked.
    pub notes: Vec<String>,
    /// The ports that have routes.
    pub ports: Vec<MatchedPort>,
    /// The ports without routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unrouted_ports: Vec<MatchedPort>,
    /// The namespaces whose callers have routes of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumer_namespaces: Vec<String>,
}

/// How the routes of one port treat a request.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct MatchedPort {
    /// The Service port.
    pub port: u16,
    /// Every match of every rule, in the order of precedence.
    pub rules: Vec<RuleVerdict>,
    /// What happens to the request.
    pub outcome: String,
    /// The backends of the rule that matches.
    pub backends: Vec<BackendShare>,
}

/// Whether one match of a rule takes a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RuleVerdict {
    /// The route and the rule.
    pub rule: String,
    /// Whether this match takes the request.
    pub selected: bool,
    /// Why, or why not.
    pub reason: String,
}

/// A backend's share of a rule's traffic.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct BackendShare {
    /// The backend.
    pub backend: String,
    /// Its share, from 0 to 100.
    pub percent: f64,
    /// How that share divides between clusters. Empty if the backend has no ready endpoint.
    pub clusters: Vec<ClusterShare>,
    /// The TrafficPolicy that divides the share between clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// What happens to the share if the proxy does not forward it, such as `is redirected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response: Option<String>,
    /// Whether that response is a redirect, and so no failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub redirects: bool,
    /// The service that gets the share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<BackendTarget>,
}

impl BackendShare {
    /// The clusters that get traffic.
    pub fn used_clusters(&self) -> impl Iterator<Item = &str> {
        self.clusters.iter().filter(|share| share.percent > 0.0).map(|share| share.cluster.as_str())
    }

    /// Where the share goes, such as `north 25%, west 75%`.
    #[must_use]
    pub fn destinations(&self) -> String {
        let clusters: Vec<String> =
            self.clusters.iter().map(|share| format!("{} {}%", share.cluster, share.percent)).collect();
        match &self.response {
            Some(response) => response.clone(),
            None if clusters.is_empty() => "no ready endpoint".to_owned(),
            None => clusters.join(", "),
        }
    }
}

/// The service and the port that a backend names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct BackendTarget {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The Service port; `null` means every port.
    pub port: Option<u16>,
    /// Whether it is a Service of the caller's cluster, and not an import.
    pub local: bool,
    /// The path with which an explained request arrives, if the route rewrites it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// A cluster's share of a rule's traffic.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClusterShare {
    /// The cluster.
    pub cluster: String,
    /// Its share, from 0 to 100.
    pub percent: f64,
}

/// The backends of one rule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RuleShares {
    /// The route and the rule; `null` for a port without routes.
    pub rule: Option<String>,
    /// The requests that the rule matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matches: Option<String>,
    /// The backends.
    pub backends: Vec<BackendShare>,
}

/// Whether the same rules give the same backends and clusters the same shares.
#[must_use]
pub fn have_same_shares(one: &[RuleShares], other: &[RuleShares]) -> bool {
    let shares = |rule: &RuleShares| {
        let backends =
            rule.backends.iter().map(|share| (share.backend.clone(), share.percent, share.destinations()));
        (rule.rule.clone(), backends.collect::<Vec<_>>())
    };
    one.iter().map(shares).eq(other.iter().map(shares))
}

/// Where one cluster's sidecars send the traffic for an import.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServiceShares {
    /// The routes that get traffic, such as `HTTPRoute shop/cart`.
    pub routes: Vec<String>,
    /// The TrafficPolicy in force.
    pub policy: Option<String>,
    /// Where the objects come from, what is wrong with them, and what the shares leave out.
    pub notes: Vec<String>,
    /// The TCP ports.
    pub ports: Vec<PortShares>,
}

impl ServiceShares {
    /// The backends of all ports and rules.
    pub fn backends(&self) -> impl Iterator<Item = &BackendShare> {
        self.ports.iter().flat_map(|port| &port.rules).flat_map(|rule| &rule.backends)
    }
}

/// The shares of one port.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PortShares {
    /// The Service port.
    pub port: u16,
    /// The callers' namespace, for consumer routes.
    pub caller_namespace: Option<String>,
    /// The rules that can get traffic.
    pub rules: Vec<RuleShares>,
}

/// How simulated routes and policies would change the traffic of one cluster's callers to one port.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SharesChange {
    /// The callers' cluster.
    pub cluster: String,
    /// The callers' namespace, for a consumer route.
    pub caller_namespace: Option<String>,
    /// The called Service or ServiceImport, or a Gateway with a listener and a host name.
    pub parent: String,
    /// The port of the Service or the listener.
    pub port: u16,
    /// The present shares.
    pub before: Vec<RuleShares>,
    /// The simulated shares.
    pub after: Vec<RuleShares>,
}
