//! Services and their exports, as the MCS API (KEP-1645) describes them.

use super::routing::FederatedObject;
use crate::name::{ClusterName, PortName};
use crate::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

mod protection;
mod traffic;
mod validity;

pub use protection::{ExportProtection, MAX_ENFORCED_POLICIES, REQUIRE_POLICY_ANNOTATION};
pub use traffic::{
    FailoverPriority, TCP_FAILOVER_ANNOTATION, TRAFFIC_POLICY_ANNOTATION, Tier, TrafficPolicy,
    allows_tcp_failover,
};
pub use validity::{ServiceFacts, ServiceKind, export_of};

/// A transport protocol of a Service port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// The protocol's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
            Protocol::Sctp => "SCTP",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One port of a Service as its clients see it (no target port, no node port).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    /// The port's name. Empty if the Service's only port is unnamed.
    pub name: PortName,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The Service port, never 0.
    pub port: u16,
    /// The application protocol, as stated by the Service.
    pub app_protocol: Option<String>,
}

impl Port {
    /// Whether the port is declared as HTTP: by its `appProtocol`, or else by its name.
    #[must_use]
    pub fn is_http(&self) -> bool {
        const HTTP: [&str; 5] = ["http", "http2", "grpc", "kubernetes.io/h2c", "kubernetes.io/ws"];
        self.declares(&HTTP)
    }

    /// Whether the port is declared as HTTP/2 or gRPC.
    #[must_use]
    pub fn is_http2(&self) -> bool {
        self.declares(&["http2", "grpc", "kubernetes.io/h2c"])
    }

    fn declares(&self, protocols: &[&str]) -> bool {
        let prefix = || self.name.as_str().split('-').next().unwrap_or_default();
        let declared = self.app_protocol.as_deref().unwrap_or_else(prefix);
        protocols.iter().any(|protocol| protocol.eq_ignore_ascii_case(declared))
    }

    /// Whether this is a TCP port that declares no application protocol.
    #[must_use]
    pub fn is_undeclared(&self) -> bool {
        self.protocol == Protocol::Tcp && self.app_protocol.is_none() && !self.is_http()
    }
}

impl fmt::Display for Port {
    /// Formats as `http 80/TCP`, or `80/TCP` without a name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.name.as_str().is_empty() {
            write!(f, "{} ", self.name)?;
        }
        write!(f, "{}/{}", self.port, self.protocol)
    }
}

/// The type of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServiceType {
    /// The import has one clusterset IP.
    ClusterSetIp,
    /// Clients connect to the addresses of the import's endpoints.
    Headless,
}

impl ServiceType {
    /// The type's name in the MCS API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            ServiceType::ClusterSetIp => "ClusterSetIP",
            ServiceType::Headless => "Headless",
        }
    }
}

/// A Service's `sessionAffinity`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum SessionAffinity {
    /// No session affinity.
    #[default]
    None,
    /// Connections from one client address go to the same endpoint.
    ClientIp,
}

impl SessionAffinity {
    /// The affinity's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            SessionAffinity::None => "None",
            SessionAffinity::ClientIp => "ClientIP",
        }
    }
}

/// A Service's `internalTrafficPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum InternalTrafficPolicy {
    /// Traffic may go to any endpoint.
    #[default]
    Cluster,
    /// Traffic goes only to endpoints on the client's node.
    Local,
}

impl InternalTrafficPolicy {
    /// The policy's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            InternalTrafficPolicy::Cluster => "Cluster",
            InternalTrafficPolicy::Local => "Local",
        }
    }
}

/// An IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    /// The IP family's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            IpFamily::V4 => "IPv4",
            IpFamily::V6 => "IPv6",
        }
    }
}

/// Why a ServiceExport exports nothing (the reasons of its condition `Valid`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InvalidExportReason {
    /// No Service has the name of the ServiceExport.
    NoService,
    /// The Service is of type ExternalName.
    InvalidServiceType,
}

impl InvalidExportReason {
    /// The condition reason that the MCS API defines.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            InvalidExportReason::NoService => "NoService",
            InvalidExportReason::InvalidServiceType => "InvalidServiceType",
        }
    }
}

/// The properties of a valid export that importers see, and that can conflict.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExportSpec {
    /// Whether the service is headless.
    pub service_type: ServiceType,
    /// The ports, in the Service's order; at most [`crate::state::CatalogLimits::ports`].
    pub ports: Vec<Port>,
    /// The Service's `sessionAffinity`.
    pub session_affinity: SessionAffinity,
    /// The Service's `sessionAffinityConfig.clientIP.timeoutSeconds`.
    pub session_affinity_timeout_s: Option<u32>,
    /// The Service's `internalTrafficPolicy`.
    pub internal_traffic_policy: InternalTrafficPolicy,
    /// The Service's `trafficDistribution`, such as `PreferClose`.
    pub traffic_distribution: Option<String>,
    /// The IP families of the Service's endpoints, in order.
    pub ip_families: Vec<IpFamily>,
    /// The exported labels. They come from the ServiceExport's spec, never from its metadata.
    pub labels: BTreeMap<String, String>,
    /// The exported annotations. They come from the ServiceExport's spec, never from its metadata.
    pub annotations: BTreeMap<String, String>,
    /// The routes and the TrafficPolicy that travel with the export.
    pub routing: Vec<FederatedObject>,
    /// The AccessPolicy that the export requires, and those that its pods have.
    pub protection: Box<ExportProtection>,
}

/// One ServiceExport of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Export {
    /// The exported properties, or the reason why the export is invalid.
    pub spec: Result<ExportSpec, InvalidExportReason>,
    /// The clusters allowed to import the service. `None` means every cluster.
    pub importers: Option<BTreeSet<ClusterName>>,
    /// The ServiceExport's `metadata.creationTimestamp`. For display only, because the clocks of different API servers are
    /// not comparable.
    pub created: Millis,
}

impl Export {
    /// The routes and the TrafficPolicy that travel with the export. An invalid export has none.
    #[must_use]
    pub fn routing(&self) -> &[FederatedObject] {
        self.spec.as_ref().map_or(&[], |spec| &spec.routing)
    }
}
