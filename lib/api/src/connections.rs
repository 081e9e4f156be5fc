//! The types of `/connections`.

use super::Freshness;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What the rows of `GET /api/v1/connections` are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionGrouping {
    /// A service, a calling and a called cluster.
    #[default]
    Edge,
    /// A service and a called cluster.
    Service,
    /// A calling and a called cluster.
    Pair,
    /// A called cluster.
    Cluster,
}

/// The response of `GET /api/v1/connections`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Connections {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The servers that did not report in time.
    pub unanswered: Vec<u64>,
    /// The rows with open connections or recent requests, sorted by their names.
    pub rows: Vec<ConnectionRow>,
    /// The number of rows beyond the limit. Those with the most open connections are kept.
    pub more: u32,
    /// The clusters whose proxies may have further connections. Their calls still count if the called proxy reports them.
    pub unreported: Vec<UnreportedCluster>,
}

/// The calls that go on. A name is `null` if it is no part of the grouping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConnectionRow {
    /// The service that gets the calls, after routes, as NAMESPACE/NAME.
    pub service: Option<String>,
    /// The calling cluster.
    pub from_cluster: Option<String>,
    /// The called cluster.
    pub to_cluster: String,
    /// The connections that carry a call now: plain TCP, upgrades such as WebSockets, and long-lived streams.
    pub open: u64,
    /// The HTTP and gRPC requests of about the last five seconds.
    pub recent_requests: u64,
}

/// A cluster without a complete report of its open connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreportedCluster {
    /// The cluster.
    pub cluster: String,
    /// What is missing.
    pub reason: UnreportedReason,
}

/// Why a cluster's open connections are not all known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UnreportedReason {
    /// Its agent has sent no summary in the last 30 seconds.
    SilentAgent,
    /// Its agent, or that agent's server, is too old to report them.
    OutdatedAgent,
    /// Some of its proxies are too old to report them, or have only just connected.
    OutdatedProxies,
    /// It has too many pairs of a service and a cluster.
    TooManyEntries,
}

impl UnreportedReason {
    /// The reason as a clause about the cluster.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::SilentAgent => "the agent has not reported lately",
            Self::OutdatedAgent => "the agent is too old to report them",
            Self::OutdatedProxies => "some proxies are too old to report them, or have only just connected",
            Self::TooManyEntries => "there are too many pairs of a service and a cluster",
        }
    }
}

impl Connections {
    /// One sentence for each reason why connections may be missing.
    #[must_use]
    pub fn gaps(&self) -> Vec<String> {
        const MAX_NAMES: usize = 10;
        let mut unreported = Vec::from_iter(&self.unreported);
        unreported.sort_by_key(|cluster| cluster.reason);
        let sentence = |same: &[&UnreportedCluster]| {
            let mut names = Vec::from_iter(same.iter().take(MAX_NAMES).map(|one| one.cluster.clone()));
            names.extend((same.len() > MAX_NAMES).then(|| format!("and {} more", same.len() - MAX_NAMES)));
            Some(format!(
                "open connections of {} may be missing: {}",
                names.join(", "),
                same.first()?.reason.message()
            ))
        };
        unreported.chunk_by(|one, other| one.reason == other.reason).filter_map(sentence).collect()
    }
}
