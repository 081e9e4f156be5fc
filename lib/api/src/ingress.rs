//! The types of `POST /api/v1/explain`: what the Gateways do with a request from outside the mesh.

use super::Freshness;
use crate::access::{AccessCheck, AccessVerdict};
use crate::config_objects::UnlistedCluster;
use crate::requests::EjectionRow;
use crate::routes::MatchedPort;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use utoipa::ToSchema;

/// A request of an outside client: the body of `POST /api/v1/explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UrlRequest {
    /// The method.
    pub method: String,
    /// Whether the scheme is `https`.
    pub tls: bool,
    /// The host name, without a port.
    pub host: String,
    /// The listener's port.
    pub port: u16,
    /// The path, with the query.
    pub path: String,
    /// The other headers, each as its name and its value.
    #[serde(default)]
    #[schema(value_type = Vec<Vec<String>>)]
    pub headers: Vec<(String, String)>,
    /// The client's IP address, for the Gateway's AccessPolicies.
    #[schema(value_type = Option<String>)]
    pub client: Option<IpAddr>,
    /// Only the Gateways of this cluster.
    pub cluster: Option<String>,
}

impl UrlRequest {
    /// The value of the header `Host`.
    #[must_use]
    pub fn authority(&self) -> String {
        match (self.tls, self.port) {
            (true, 443) | (false, 80) => self.host.clone(),
            (_, port) => format!("{}:{port}", self.host),
        }
    }
}

/// The URL.
impl fmt::Display for UrlRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.tls { "https" } else { "http" }, self.authority(), self.path)
    }
}

/// The response of `POST /api/v1/explain`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UrlExplanation {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The Gateways that have a listener for the URL. If some have routes for its host name, only those.
    pub gateways: Vec<GatewayExplanation>,
    /// Without such a Gateway: the listeners that exist, and those that are refused.
    pub notes: Vec<String>,
    /// The clusters whose agents did not answer.
    pub unlisted: Vec<UnlistedCluster>,
}

/// What one Gateway does with a request.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct GatewayExplanation {
    /// The Gateway's cluster.
    pub cluster: String,
    /// The Gateway, as `NAMESPACE/NAME`.
    pub gateway: String,
    /// The identity with which its proxies call backends, as `NAMESPACE/SERVICEACCOUNT`.
    pub workload: String,
    /// The listener that owns the host name.
    pub listener: String,
    /// The listener's valid certificates.
    pub certificates: Vec<ListenerCertificate>,
    /// Why clients fail, apart from access rules, routes and endpoints.
    pub faults: Vec<String>,
    /// What the Gateway's client validation and AccessPolicies do to the client.
    pub client_access: Vec<ClientAccess>,
    /// The path with which the request is matched and forwarded.
    pub path: String,
    /// The rules of the host name, and the backends of the one that matches.
    pub route: MatchedPort,
    /// What the AccessPolicies of the backends' pods do to the Gateway's proxies, denials first.
    pub access: Vec<AccessCheck>,
    /// What the cluster's proxies have ejected of the backends.
    pub ejections: Vec<EjectionRow>,
    /// Policies that apply, and what could not be checked.
    pub notes: Vec<String>,
}

/// A certificate of a listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListenerCertificate {
    /// Its Secret, as `NAMESPACE/NAME`.
    pub secret: String,
    /// When it expires, in RFC 3339.
    pub not_after: String,
    /// Whether it should have been renewed by now.
    pub expiring: bool,
}

/// One verdict about an outside client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientAccess {
    /// The verdict.
    pub verdict: AccessVerdict,
    /// A sentence that names the policy.
    pub message: String,
}

/// One agent's part of a [`UrlExplanation`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ClusterGateways {
    /// The Gateways that have a listener for the URL. The server adds their `cluster`, `access` and `ejections`.
    pub gateways: Vec<GatewayExplanation>,
    /// The listeners of the other Gateways, and those that are refused.
    pub notes: Vec<String>,
}
