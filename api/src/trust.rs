//! What `/trust` answers.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /api/v1/trust`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trust {
    /// How current this is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The trust domain of servers, agents and administrators.
    pub trust_domain: String,
    /// The federation's own roots.
    pub roots: Vec<Root>,
    /// The servers' certificates, as far as the servers answered.
    pub servers: Vec<ServerCertificates>,
    /// The roots of each cluster, by name.
    pub clusters: Vec<ClusterRoots>,
}

/// A root certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Root {
    /// Its SHA-256, in hexadecimal digits.
    pub sha256: String,
    /// When it expires; `null` where it can not be read.
    pub not_after: Option<String>,
    /// Whether it has expired, or little of its time is left.
    pub ending: bool,
}

/// The certificates of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServerCertificates {
    /// The server.
    pub id: u64,
    /// When the one that it presents expires. The server renews it.
    pub certificate_not_after: String,
    /// When that of its issuer does.
    pub issuer_not_after: String,
}

/// What a cluster's workloads are verified by.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterRoots {
    /// The cluster.
    pub cluster: String,
    /// Its trust domain.
    pub trust_domain: String,
    /// How often its roots changed; `null` before it published any.
    pub sequence: Option<u64>,
    /// Its roots.
    pub roots: Vec<Root>,
    /// When its agent's certificate expires.
    pub agent_not_after: String,
}
