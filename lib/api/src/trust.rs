//! Response types of `/trust`.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response of `GET /api/v1/trust`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trust {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The trust domain of servers, agents and administrators.
    pub trust_domain: String,
    /// The federation's own root certificates.
    pub roots: Vec<Root>,
    /// The certificates of the servers that responded.
    pub servers: Vec<ServerCertificates>,
    /// The root certificates of each cluster, sorted by cluster name.
    pub clusters: Vec<ClusterRoots>,
}

/// A root certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Root {
    /// The certificate's SHA-256 hash, in hexadecimal.
    pub sha256: String,
    /// The certificate in PEM. Empty from an older server.
    #[serde(default)]
    pub pem: String,
    /// When the certificate expires; `null` if it cannot be parsed.
    pub not_after: Option<String>,
    /// Whether the root certificate has expired or expires soon.
    pub ending: bool,
}

/// The certificates of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServerCertificates {
    /// The server's id.
    pub id: u64,
    /// When the server's leaf certificate expires. The server renews it.
    pub certificate_not_after: String,
    /// When the server's issuer certificate expires.
    pub issuer_not_after: String,
}

/// The roots that verify a cluster's workloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterRoots {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's trust domain.
    pub trust_domain: String,
    /// The sequence number of the cluster's trust bundle; `null` before it published one.
    pub sequence: Option<u64>,
    /// The cluster's root certificates.
    pub roots: Vec<Root>,
    /// When the certificate of the cluster's agent expires.
    pub agent_not_after: String,
}
