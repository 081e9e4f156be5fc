//! Counts of the connections to destinations outside the cluster. Proxies report them to their agent, and agents to the servers.

use crate::intern::ArcStr;
use crate::name::ServiceKey;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// The maximum number of edges in an [`OutsideTraffic`].
pub const MAX_OUTSIDE_EDGES: usize = 500;

/// An outside host, by name if the proxy knows one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutsideHost {
    /// A DNS name in lower case, without a final dot.
    Name(ArcStr),
    /// The dialled address.
    Address(IpAddr),
}

impl fmt::Display for OutsideHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OutsideHost::Name(name) => name.fmt(f),
            OutsideHost::Address(address) => address.fmt(f),
        }
    }
}

/// The protocol that named an outside host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutsideProtocol {
    /// The name is a TLS server name.
    Tls,
    /// The name is the `Host` of a plaintext request.
    Http,
    /// The client sent no name. If the host has one, it comes from DNS.
    Tcp,
    /// The host is an address, and a connection is a flow of datagrams.
    Udp,
}

/// A port of an outside host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OutsideDestination {
    /// The host.
    pub host: OutsideHost,
    /// The dialled port.
    pub port: u16,
    /// The protocol.
    pub protocol: OutsideProtocol,
}

impl fmt::Display for OutsideDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            OutsideHost::Address(IpAddr::V6(address)) => write!(f, "[{address}]:{}", self.port)?,
            host => write!(f, "{host}:{}", self.port)?,
        }
        if self.protocol == OutsideProtocol::Udp { f.write_str("/UDP") } else { Ok(()) }
    }
}

/// What the EgressPolicies did with a connection. The worst sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EgressVerdict {
    /// An enforced policy refused it.
    Refused,
    /// It passed, but an audit policy would refuse it.
    Audited,
    /// The policies allow it, or the pod has none.
    Allowed,
}

impl EgressVerdict {
    /// The label in metrics and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            EgressVerdict::Refused => "refused",
            EgressVerdict::Audited => "audited",
            EgressVerdict::Allowed => "allowed",
        }
    }
}

/// The connections from one workload to one outside destination that had the same verdict.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OutsideEdge {
    /// The caller, as `namespace/serviceaccount`. The agent sets it.
    pub workload: String,
    /// A service of which the calling pod is an endpoint. The agent sets it.
    pub caller_service: Option<ServiceKey>,
    /// The destination.
    pub destination: OutsideDestination,
    /// The verdict.
    pub verdict: EgressVerdict,
    /// What refuses or would refuse, such as `EgressPolicy shop/cart`. Empty if the connections are allowed.
    pub denied_by: String,
    /// The exit that carries the connections.
    pub via: Option<ServiceKey>,
}

/// The counts of an [`OutsideEdge`]. All are 0 if it has only idle connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutsideCounts {
    /// New connections, including the refused and the failed ones.
    pub connections: u64,
    /// Connections that no policy refused, and that failed before the host sent anything.
    pub failures: u64,
    /// Bytes to the host.
    pub sent: u64,
    /// Bytes from the host.
    pub received: u64,
}

impl OutsideCounts {
    /// Adds other counts.
    pub fn add(&mut self, other: &Self) {
        self.connections = self.connections.saturating_add(other.connections);
        self.failures = self.failures.saturating_add(other.failures);
        self.sent = self.sent.saturating_add(other.sent);
        self.received = self.received.saturating_add(other.received);
    }
}

/// A cluster's outside connections of the last minute, or a proxy's since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutsideTraffic {
    /// The edges.
    pub edges: BTreeMap<OutsideEdge, OutsideCounts>,
    /// The connections of the edges that did not fit.
    pub omitted: u64,
    /// The number of EgressPolicies in the cluster. The agent sets it.
    pub policies: u32,
}

impl OutsideTraffic {
    /// The sum of several parts, within the limit.
    #[must_use]
    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        parts.into_iter().for_each(|part| sum.add(part));
        sum.truncate(MAX_OUTSIDE_EDGES);
        sum
    }

    /// Adds other traffic. The result may have twice as many edges as the limit, so that it is rarely sorted.
    pub fn add(&mut self, other: &Self) {
        for (edge, counts) in &other.edges {
            self.edges.entry(edge.clone()).or_default().add(counts);
        }
        self.omitted = self.omitted.saturating_add(other.omitted);
        self.policies = self.policies.max(other.policies);
        if self.edges.len() > 2 * MAX_OUTSIDE_EDGES {
            self.truncate(MAX_OUTSIDE_EDGES);
        }
    }

    /// Keeps `limit` edges: the busiest of each workload and verdict, then the second busiest of each, and so on.
    pub fn truncate(&mut self, limit: usize) {
        if self.edges.len() <= limit {
            return;
        }
        let mut edges: Vec<_> = std::mem::take(&mut self.edges).into_iter().collect();
        edges.sort_by_key(|(_, counts)| Reverse((counts.connections, counts.received)));
        let mut ranks = BTreeMap::<_, usize>::new();
        let mut ranked = Vec::with_capacity(edges.len());
        for (edge, counts) in edges {
            let rank = ranks.entry((edge.workload.clone(), edge.verdict)).or_default();
            *rank += 1;
            ranked.push((*rank, edge, counts));
        }
        ranked.sort_by_key(|(rank, edge, _)| (*rank, edge.verdict));
        let omitted = ranked.drain(limit..).map(|(_, _, counts)| counts.connections);
        self.omitted = omitted.fold(self.omitted, u64::saturating_add);
        self.edges = ranked.into_iter().map(|(_, edge, counts)| (edge, counts)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(workload: &str, port: u16, verdict: EgressVerdict, connections: u64) -> OutsideTraffic {
        let host = OutsideHost::Name("api.example".into());
        let edge = OutsideEdge {
            workload: workload.to_owned(),
            caller_service: None,
            destination: OutsideDestination { host, port, protocol: OutsideProtocol::Tls },
            verdict,
            denied_by: String::new(),
            via: None,
        };
        let counts = OutsideCounts { connections, ..OutsideCounts::default() };
        OutsideTraffic { edges: [(edge, counts)].into(), ..OutsideTraffic::default() }
    }

    #[test]
    fn many_destinations_displace_no_other_workload_and_no_refusal() {
        let quiet = [
            traffic("shop/web", 1, EgressVerdict::Allowed, 1),
            traffic("shop/crawler", 1, EgressVerdict::Refused, 1),
        ];
        let busy: Vec<_> =
            (1..=2_000).map(|port| traffic("shop/crawler", port, EgressVerdict::Allowed, 2)).collect();
        let sum = OutsideTraffic::sum(quiet.iter().chain(&busy));
        assert!(quiet.iter().flat_map(|part| part.edges.keys()).all(|edge| sum.edges.contains_key(edge)));
        assert_eq!((sum.edges.len(), sum.omitted), (MAX_OUTSIDE_EDGES, 2 * 1_502));
    }
}
