//! Request and response types of `/what-if`, which simulates routing under given assumptions.

use super::Freshness;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The response of `GET` and `POST /api/v1/what-if`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct WhatIf {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The callers that would be routed to other clusters. Those that would lose a service come first.
    pub changes: Vec<CallersMoved>,
    /// The number of imports that were not simulated because of the limit on imports per request. Imports of services with
    /// the most remaining exporters are skipped first.
    pub left_out: u32,
    /// How the simulated routes, TrafficPolicies and outages would change the shares of backends and clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<crate::routes::SharesChange>,
    /// Invalid routes, backends without ready endpoints, and moves of the right to send routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The callers and outside destinations that the simulated policies would refuse if they were enforced, now or after a failover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<crate::observed_calls::RefusedCall>,
    /// Which connections were checked; absent if no AccessPolicy or EgressPolicy was simulated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coverage: Option<crate::observed_calls::CallCoverage>,
    /// What the simulated drain would do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<crate::drain_effects::DrainPreview>,
    /// The federation-wide objects that only a cluster has which is assumed to be down or drained, or to end its export.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only_copies: Vec<OnlyCopy>,
}

/// Federation-wide objects that none of a service's other exporters has. They end with the cluster's export or membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OnlyCopy {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The objects, such as `HTTPRoute shop/cart`.
    pub objects: Vec<String>,
}

/// How the simulated changes would reroute one cluster's callers of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CallersMoved {
    /// The callers' cluster.
    pub importer: String,
    /// The called service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The clusters that the callers currently try first; empty if they cannot call the service.
    pub before: Vec<String>,
    /// The clusters that the callers would try first after the simulated changes.
    pub after: Vec<String>,
    /// Whether the callers would no longer be able to call the service.
    pub loses: bool,
}

/// The assumptions to simulate: the body of `POST /api/v1/what-if`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Supposition {
    /// The hypothetical changes to simulate for each cluster, by cluster name.
    pub clusters: BTreeMap<String, SupposedCluster>,
}

/// The hypothetical changes to one cluster in a what-if simulation. In a list of addresses, `all` selects every address.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SupposedCluster {
    /// Whether the whole cluster is assumed to be down.
    pub down: bool,
    /// Set if the cluster is assumed to be drained. A request may have one drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<crate::drain_effects::SupposedDrain>,
    /// The gateways that are assumed not to be ready, by address.
    pub gateways_not_ready: Vec<String>,
    /// The endpoints that are assumed not to be ready, by service and address.
    pub endpoints_not_ready: BTreeMap<String, Vec<String>>,
    /// The services that are assumed to be no longer exported.
    pub not_exported: Vec<String>,
    /// Services, ServiceExports, routes and policies to add or replace, as Kubernetes objects.
    #[schema(value_type = Vec<Object>)]
    pub objects: Vec<serde_json::Value>,
}
