//! Endpoints, gateways and their localities.

use crate::identity::SpiffeId;
use crate::name::{DnsName, EndpointId, Hostname, NameError, NetworkName, PortName, TopologyName};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

/// A region and a zone, either of which may be unknown.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Locality {
    /// The value of the label `topology.kubernetes.io/region`.
    pub region: Option<TopologyName>,
    /// The value of the label `topology.kubernetes.io/zone`.
    pub zone: Option<TopologyName>,
}

/// One backend of an exported Service, as its own cluster publishes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// The endpoint id, stable for the life of the pod.
    pub id: EndpointId,
    /// The address within the endpoint's network.
    pub address: IpAddr,
    /// The target port of each Service port that the endpoint serves, by Service port name. The endpoints of an
    /// EndpointSlice share one map.
    pub ports: Arc<BTreeMap<PortName, u16>>,
    /// Whether the endpoint accepts new connections.
    pub ready: bool,
    /// Whether the pod is terminating but still serving. Such an endpoint is used only while none is ready.
    pub draining: bool,
    /// The region and zone.
    pub locality: Locality,
    /// The workload's SPIFFE ID. `None` if the pod's ServiceAccount is unknown; then no proxy serves the endpoint.
    pub spiffe_id: Option<SpiffeId>,
    /// The inbound port of the pod's sidecar. `None` if the pod has no sidecar; then only its own cluster's gateway can
    /// serve it.
    pub inbound_port: Option<u16>,
    /// The endpoint's hostname in a headless service.
    pub hostname: Option<Hostname>,
    /// The endpoint's network, if it differs from the cluster's default.
    pub network: Option<NetworkName>,
    /// Whether the address belongs to no pod and the operator has not allowed it. No gateway connects to such an endpoint,
    /// unless its export [predates that rule](crate::state::Shard::strict).
    pub stray: bool,
}

/// Whether an address is loopback, link-local or unspecified, and so is meaningless on any other host.
#[must_use]
pub fn is_host_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.is_unspecified(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
    }
}

/// The host part of a gateway's address. Cloud load balancers often have only a DNS name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GatewayHost {
    /// An IPv4 or IPv6 address.
    Ip(IpAddr),
    /// A DNS name, which the importer resolves and caches for its TTL.
    Dns(DnsName),
}

impl FromStr for GatewayHost {
    type Err = NameError;
    /// Parses a DNS name or an IP address. An IPv6 address may be in brackets.
    fn from_str(text: &str) -> Result<Self, NameError> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        bare.parse().map(GatewayHost::Ip).or_else(|_| DnsName::parse(bare).map(GatewayHost::Dns))
    }
}

impl fmt::Display for GatewayHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GatewayHost::Ip(ip) => write!(f, "{ip}"),
            GatewayHost::Dns(name) => write!(f, "{name}"),
        }
    }
}

/// The host and port at which a gateway accepts connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GatewayAddress {
    /// The gateway's IP address or DNS name.
    pub host: GatewayHost,
    /// The gateway's port, never 0.
    pub port: u16,
}

impl GatewayAddress {
    /// Whether the address is [local to the host that uses it](is_host_local). False for a DNS name, which is unknown until
    /// resolved.
    #[must_use]
    pub fn is_host_local(&self) -> bool {
        matches!(self.host, GatewayHost::Ip(ip) if is_host_local(ip))
    }
}

impl FromStr for GatewayAddress {
    type Err = String;
    /// Parses `HOST:PORT`.
    fn from_str(text: &str) -> Result<Self, String> {
        let refusal = || format!("{text:?} is not an address: write HOST:PORT");
        let (host, port) = text.rsplit_once(':').ok_or_else(refusal)?;
        let port: u16 = port.parse().ok().filter(|p| *p != 0).ok_or_else(refusal)?;
        match host.parse().map_err(|error: NameError| error.to_string())? {
            GatewayHost::Ip(ip) if ip.is_unspecified() => Err(format!(
                "other clusters cannot connect to {text:?}: specify an address at which they can reach the gateway"
            )),
            host => Ok(GatewayAddress { host, port }),
        }
    }
}

impl fmt::Display for GatewayAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            GatewayHost::Ip(ip) => write!(f, "{}", SocketAddr::new(*ip, self.port)),
            GatewayHost::Dns(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

/// One east-west gateway of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gateway {
    /// The address that importers dial.
    pub address: GatewayAddress,
    /// The network whose endpoints the gateway reaches. Defaults to the cluster's network.
    pub network: NetworkName,
    /// The region and zone.
    pub locality: Locality,
    /// The load-balancing weight among the cluster's gateways. 0 means no new connections.
    pub weight: u32,
    /// Whether the gateway accepts new connections.
    pub ready: bool,
}

impl Gateway {
    /// Whether the gateway is shutting down. It may still accept connections, so callers use it as a last resort.
    ///
    /// Agents publish a draining gateway as not ready with weight 0, which every version of the raft log and state formats
    /// can store.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        !self.ready && self.weight == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_link_local_addresses_are_host_local() {
        for own in ["127.0.0.1", "127.9.0.1", "169.254.0.1", "0.0.0.0", "::1", "fe80::1", "::ffff:127.0.0.1"]
        {
            assert!(is_host_local(own.parse().unwrap()), "{own}");
        }
        for other in ["10.0.0.1", "192.0.2.1", "fd00::1", "2001:db8::1"] {
            assert!(!is_host_local(other.parse().unwrap()), "{other}");
        }
    }
}
