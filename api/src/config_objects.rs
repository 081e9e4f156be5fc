//! The types of `/routes` and `/policies`. Both take the filters `service`, `namespace` and `cluster`.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response of `GET /api/v1/routes` and `GET /api/v1/policies`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigObjects {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The objects, sorted by namespace, name, kind and cluster.
    pub objects: Vec<ConfigObject>,
    /// The number of objects beyond the limit.
    pub more: u32,
    /// The clusters whose objects are missing.
    pub unlisted: Vec<UnlistedCluster>,
}

/// A route, a TrafficPolicy or an AccessPolicy of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfigObject {
    /// The cluster that has it.
    pub cluster: String,
    /// The kind, such as `HTTPRoute`.
    pub kind: String,
    /// The namespace.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The services that it applies to, as `NAMESPACE/NAME`.
    pub services: Vec<String>,
    /// Whether it is federation-wide.
    pub federated: bool,
    /// One readable line for each rule or setting. No line has a header's value.
    pub description: Vec<String>,
    /// Its status conditions.
    pub conditions: Vec<ObjectCondition>,
    /// What has no effect, refers to nothing, or injects faults, each as a sentence.
    pub findings: Vec<String>,
}

/// A status condition of a route or a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectCondition {
    /// The type, such as `Accepted`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The status.
    pub status: bool,
    /// Whether this status is the one that the object's author wants.
    pub ok: bool,
    /// The reason.
    pub reason: String,
    /// The message.
    pub message: String,
}

/// A cluster whose agent did not list its objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnlistedCluster {
    /// The cluster.
    pub cluster: String,
    /// Why.
    pub reason: String,
}
