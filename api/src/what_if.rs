//! Where callers would go if facts were different.

use super::Freshness;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// `GET` and `POST /api/v1/what-if`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WhatIf {
    /// How current this is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The callers that would go to other clusters than now: first those that would lose a service.
    pub changes: Vec<CallersMoved>,
    /// How many imports were not looked at, because there are too many: those of services that most clusters still serve.
    pub left_out: u32,
}

/// The callers of a service in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CallersMoved {
    /// Where the callers are.
    pub importer: String,
    /// Whom they call, as `NAMESPACE/NAME`.
    pub service: String,
    /// The clusters that they go to first now; none if they cannot call the service.
    pub before: Vec<String>,
    /// The clusters that they would go to first.
    pub after: Vec<String>,
    /// Whether they would lose the service.
    pub loses: bool,
}

/// What is supposed, as the body of `POST /api/v1/what-if`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Supposition {
    /// What is supposed of each cluster, by its name.
    pub clusters: BTreeMap<String, SupposedCluster>,
}

/// What is supposed of one cluster. In each list of addresses, `all` means all.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SupposedCluster {
    /// Whether the whole cluster is gone.
    pub down: bool,
    /// The gateways that are not ready, by address.
    pub gateways_not_ready: Vec<String>,
    /// The endpoints that are not ready, by service and address.
    pub endpoints_not_ready: BTreeMap<String, Vec<String>>,
    /// The services that are no longer exported.
    pub not_exported: Vec<String>,
    /// Objects that are there, or there in another form: Services and ServiceExports, as Kubernetes has them.
    #[schema(value_type = Vec<Object>)]
    pub objects: Vec<serde_json::Value>,
}
