//! Hosts outside the clusters: the connections to them, and what EgressPolicies do with those.

use super::Freshness;
use sealane_core::diagnostics::outside::{EgressVerdict, OutsideCounts, OutsideEdge, OutsideProtocol};
use sealane_core::name::ClusterName;
use sealane_route::egress::HostName;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use utoipa::ToSchema;

/// A host name or an IP address, with a port. Its text is `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum OutsideTarget {
    /// A name and a port.
    Name(HostName, u16),
    /// An address and a port.
    Address(SocketAddr),
}

/// A text that is no [`OutsideTarget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST:PORT, such as api.example.com:443, 192.0.2.1:22 or [2001:db8::1]:22")]
pub struct InvalidOutsideTarget;

impl OutsideTarget {
    /// The name, or the address without brackets.
    #[must_use]
    pub fn host(&self) -> String {
        match self {
            OutsideTarget::Name(name, _) => name.to_string(),
            OutsideTarget::Address(address) => address.ip().to_string(),
        }
    }

    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            OutsideTarget::Name(_, port) => *port,
            OutsideTarget::Address(address) => address.port(),
        }
    }
}

impl FromStr for OutsideTarget {
    type Err = InvalidOutsideTarget;

    fn from_str(text: &str) -> Result<Self, InvalidOutsideTarget> {
        let (host, port) = text.rsplit_once(':').ok_or(InvalidOutsideTarget)?;
        let port = port.parse::<NonZeroU16>().map_err(|_| InvalidOutsideTarget)?.get();
        Ok(match text.parse::<SocketAddr>() {
            Ok(address) => OutsideTarget::Address(SocketAddr::new(address.ip().to_canonical(), port)),
            Err(_) => OutsideTarget::Name(HostName::parse(host).ok_or(InvalidOutsideTarget)?, port),
        })
    }
}

impl fmt::Display for OutsideTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OutsideTarget::Name(name, port) => write!(f, "{name}:{port}"),
            OutsideTarget::Address(address) => write!(f, "{address}"),
        }
    }
}

impl TryFrom<String> for OutsideTarget {
    type Error = InvalidOutsideTarget;

    fn try_from(text: String) -> Result<Self, InvalidOutsideTarget> {
        text.parse()
    }
}

impl From<OutsideTarget> for String {
    fn from(target: OutsideTarget) -> Self {
        target.to_string()
    }
}

/// What EgressPolicies do with a connection. The strictest comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EgressOutcome {
    /// An enforced policy refuses it.
    Refused,
    /// It depends on the pod's DNS answers. Only a prediction has this outcome.
    Conditional,
    /// It passes, but an audit policy would refuse it.
    Audited,
    /// The policies allow it, or the pod has none.
    Allowed,
}

/// The connections of meshed pods to outside hosts in the last minute.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct EgressTraffic {
    /// The rows: refused ones first, then audited ones, then the busiest.
    pub rows: Vec<EgressRow>,
    /// The number of rows beyond the limit.
    pub more: u32,
    /// The number of connections that are in no row, because a proxy or an agent has seen too many hosts.
    pub omitted: u64,
    /// The clusters whose agents are too old to report outside hosts.
    pub unreported: Vec<String>,
}

impl EgressTraffic {
    /// What the rows lack, as sentences.
    #[must_use]
    pub fn gaps(&self) -> Vec<String> {
        let EgressTraffic { more, omitted, unreported, .. } = self;
        let gaps = [
            (*more > 0).then(|| {
                format!("{more} more rows of outside hosts are not shown: filter by namespace or cluster")
            }),
            (*omitted > 0).then(|| {
                format!("{omitted} connections are in no row, because there are too many outside hosts")
            }),
            (!unreported.is_empty()).then(|| {
                format!("to see the outside hosts of {}, upgrade the agent there", unreported.join(", "))
            }),
        ];
        gaps.into_iter().flatten().collect()
    }
}

/// The connections of one workload to one outside host and port that had the same verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EgressRow {
    /// The calling cluster.
    pub from_cluster: String,
    /// The calling workload, as NAMESPACE/SERVICEACCOUNT.
    pub from_workload: String,
    /// A service of which the calling pods are endpoints.
    pub from_service: Option<String>,
    /// The host's name, or its IP address if the proxy saw no name.
    pub host: String,
    /// The port.
    pub port: u16,
    /// How the client named the host: `TLS` or `HTTP`. It is `TCP` if the client sent no name, and `UDP` for datagrams.
    pub protocol: String,
    /// The verdict.
    pub verdict: EgressOutcome,
    /// The EgressPolicies that refused or audited the connections.
    pub policy: Option<String>,
    /// The exit that carried them, as NAMESPACE/NAME.
    pub via: Option<String>,
    /// The number of new connections. It is 0 if there are only older ones.
    pub connections: u64,
    /// How many of them were allowed, but did not reach the host.
    pub failures: u64,
    /// The bytes sent to the host.
    pub sent: u64,
    /// The bytes received from the host.
    pub received: u64,
}

impl EgressRow {
    /// The row of an edge that `cluster` reports.
    #[must_use]
    pub fn new(cluster: &ClusterName, edge: &OutsideEdge, counts: &OutsideCounts) -> Self {
        let protocol = match edge.destination.protocol {
            OutsideProtocol::Tls => "TLS",
            OutsideProtocol::Http => "HTTP",
            OutsideProtocol::Tcp => "TCP",
            OutsideProtocol::Udp => "UDP",
        };
        EgressRow {
            from_cluster: cluster.to_string(),
            from_workload: edge.workload.clone(),
            from_service: edge.caller_service.as_ref().map(ToString::to_string),
            host: edge.destination.host.to_string(),
            port: edge.destination.port,
            protocol: protocol.to_owned(),
            verdict: match edge.verdict {
                EgressVerdict::Refused => EgressOutcome::Refused,
                EgressVerdict::Audited => EgressOutcome::Audited,
                EgressVerdict::Allowed => EgressOutcome::Allowed,
            },
            policy: Some(edge.denied_by.clone()).filter(|policy| !policy.is_empty()),
            via: edge.via.as_ref().map(ToString::to_string),
            connections: counts.connections,
            failures: counts.failures,
            sent: counts.sent,
            received: counts.received,
        }
    }

    /// The host and the port, as `sealane explain` takes them.
    #[must_use]
    pub fn destination(&self) -> String {
        match self.host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, self.port).to_string(),
            Err(_) => format!("{}:{}", self.host, self.port),
        }
    }
}

/// The body of `POST /api/v1/explain/egress`. Each optional field narrows the pods that are checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EgressRequest {
    /// The outside host, as `HOST:PORT`.
    #[schema(value_type = String)]
    pub destination: OutsideTarget,
    /// The calling cluster.
    pub cluster: String,
    /// The pods' namespace.
    pub namespace: Option<String>,
    /// The pods' workload, as `NAMESPACE/SERVICEACCOUNT` or as a SPIFFE ID.
    pub caller: Option<String>,
    /// One pod, as `NAMESPACE/NAME`.
    pub pod: Option<String>,
}

/// What EgressPolicies do with the connections of some pods of one workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EgressCheck {
    /// The verdict.
    pub verdict: EgressOutcome,
    /// The workload, as `NAMESPACE/SERVICEACCOUNT`.
    pub caller: String,
    /// A sentence that names the policies, their rules and the exit.
    pub message: String,
    /// The EgressPolicies that apply to the pods, as `NAMESPACE/NAME`.
    pub policies: Vec<String>,
    /// The number of the workload's pods that have this verdict.
    pub pods: u32,
    /// One of them, as `NAMESPACE/NAME`.
    pub pod: String,
}

/// An agent's verdicts about an outside host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EgressReport {
    /// The verdicts of the meshed pods. The callers of the last minute come first, and then the pods that a rule allows.
    pub checks: Vec<EgressCheck>,
    /// What was not checked, and the findings about the policies.
    pub notes: Vec<String>,
}

/// The response of `POST /api/v1/explain/egress`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EgressExplanation {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// The verdicts.
    #[serde(flatten)]
    pub report: EgressReport,
    /// The connections of the checked workloads to this host in the last minute.
    pub recent: Vec<EgressRow>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_normalized_and_needs_a_port() {
        let read = |text: &str| text.parse().map(|target: OutsideTarget| target.to_string());
        assert_eq!(read("API.Example.:443").unwrap(), "api.example:443");
        assert_eq!(read("[2001:DB8::1]:22").unwrap(), "[2001:db8::1]:22");
        assert_eq!(read("[::ffff:192.0.2.1]:22").unwrap(), "192.0.2.1:22");
        for bad in ["api.example", "api.example:0", "*.example:443", "2001:db8::1", "192.0.2:80", "a:1/b"] {
            assert_eq!(read(bad), Err(InvalidOutsideTarget), "{bad}");
        }
    }
}
