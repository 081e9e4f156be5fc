//! The configuration of an exit in a gateway: the outside hosts of an export, and the addresses that they may have.

use super::items::local::ranges;
use crate::tls::origination::TlsOriginator;
use sealane_core::name::ServiceKey;
use sealane_core::net::cidr::Cidr;
use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_route::egress::{HostName, is_host_local};
use sealane_route::hostname::HostPattern;
use std::net::IpAddr;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ExitConfig {
    pub(crate) hosts: HostPattern,
    cluster_ranges: Vec<Cidr>,
    allowed_ranges: Vec<Cidr>,
    /// The hosts' port, if it is not the one that the caller dialled.
    pub(crate) port: Option<u16>,
    pub(crate) tls: Option<TlsOriginator>,
}

impl ExitConfig {
    pub(crate) fn from_wire(
        message: wire::Exit,
        service: &ServiceKey,
        is_http2: bool,
    ) -> Result<Self, InvalidMessage> {
        Ok(ExitConfig {
            hosts: HostPattern::parse(&message.host)
                .map_err(|error| InvalidMessage::new("exit.host", error.to_string()))?,
            cluster_ranges: ranges(&message.cluster_ranges, "exit.cluster_ranges")?,
            allowed_ranges: ranges(&message.allowed_ranges, "exit.allowed_ranges")?,
            port: field::optional_port(message.tls.as_ref().and_then(|tls| tls.port), "exit.tls.port")?,
            tls: message.tls.map(|tls| TlsOriginator::new(tls, service, is_http2)),
        })
    }

    /// The exit's host, unless it has a wildcard.
    pub(crate) fn only_host(&self) -> Option<HostName> {
        HostName::parse(self.hosts.as_str())
    }

    /// Whether a host may resolve to this address. Whoever controls its DNS must not reach into the cluster.
    pub(crate) fn may_dial(&self, address: IpAddr) -> bool {
        let is_in = |ranges: &[Cidr]| ranges.iter().any(|range| range.contains(address));
        is_in(&self.allowed_ranges) || !(is_host_local(address) || is_in(&self.cluster_ranges))
    }
}
