//! The types of `/routes` and `/policies`. Both take the filters `service`, `namespace` and `cluster`.

use super::Freshness;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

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

/// A route or a policy of one cluster.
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
    /// The services that it applies to, as `NAMESPACE/NAME`; at most 64.
    pub services: Vec<String>,
    /// The Gateways that it applies to, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<String>,
    /// Whether it is federation-wide.
    pub federated: bool,
    /// One readable line for each rule or setting. No line has a header's value.
    pub description: Vec<String>,
    /// Its status conditions.
    pub conditions: Vec<ObjectCondition>,
    /// What has no effect, refers to nothing, or injects faults, each as a sentence.
    pub findings: Vec<String>,
}

impl ConfigObject {
    /// The kind, namespace and name, such as `HTTPRoute shop/cart`.
    #[must_use]
    pub fn display_name(&self) -> String {
        format!("{} {}/{}", self.kind, self.namespace, self.name)
    }
}

/// A status condition of a route or a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectCondition {
    /// The type, such as `Accepted`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the status is `True`.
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

/// The query parameters of both lists.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ConfigFilter {
    /// Only the objects that apply to this service or send traffic to it, as `NAMESPACE/NAME`.
    pub service: Option<String>,
    /// Only the objects in this namespace.
    pub namespace: Option<String>,
    /// Only the objects that are stored in this cluster.
    pub cluster: Option<String>,
}

/// Which of the two lists is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConfigCategory {
    /// The routes of Gateway API.
    Routes,
    /// TrafficPolicies, AccessPolicies and EgressPolicies.
    Policies,
}

/// One agent's part of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterObjects {
    /// The cluster's own objects. The server adds their findings.
    pub objects: Vec<ConfigObject>,
    /// The number of objects that did not fit.
    pub more: u32,
    /// The findings about these objects, and about those that the cluster received.
    pub findings: Vec<ReportedFinding>,
}

/// A [`ConfigFinding`] in an agent's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedFinding {
    kind: String,
    object: String,
    field: String,
    cause: String,
    effect: String,
    name: String,
    service: Option<String>,
    owner: Option<String>,
}

impl From<&ConfigFinding> for ReportedFinding {
    fn from(finding: &ConfigFinding) -> Self {
        let ConfigFinding { kind, object, field, cause, effect, name, service, owner } = finding.clone();
        let (service, owner) = (service.map(|key| key.to_string()), owner.map(|name| name.to_string()));
        ReportedFinding { kind: kind.as_str().to_owned(), object, field, cause, effect, name, service, owner }
    }
}

impl ReportedFinding {
    /// The finding; `None` if its service or cluster has an invalid name.
    #[must_use]
    pub fn parse(&self) -> Option<ConfigFinding> {
        let kind = FindingKind::from_name(&self.kind);
        Some(ConfigFinding {
            service: self.service.as_deref().map(str::parse).transpose().ok()?,
            owner: self.owner.as_deref().map(str::parse).transpose().ok()?,
            ..ConfigFinding::new(kind, &self.object, &self.field, &self.cause, &self.effect)
                .with_name(&self.name)
        })
    }
}
