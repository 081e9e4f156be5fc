//! The three kinds of trust in a Gateway's peers.
//!
//! Invariant: none implies another. A TCP load balancer hides many clients, and may name each in a PROXY header. But it passes on their
//! own HTTP headers, so believing those would let a client choose its address.

use crate::settings::IngressSettings;
use sealane_core::net::cidr::Cidr;
use sealane_route::validation::SpecError;
use std::net::IpAddr;

/// A set of address ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sources(Vec<Cidr>);

impl Sources {
    /// Whether a range has this address.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(address))
    }

    /// The ranges.
    #[must_use]
    pub fn ranges(&self) -> &[Cidr] {
        &self.0
    }
}

/// Which peers get which trust.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerTrust {
    /// The peers that are exempt from the limits for each source.
    pub unlimited: Sources,
    /// The peers whose connections begin with a PROXY header.
    pub proxy_protocol: Sources,
    /// The HTTP proxies, whose forwarded headers are believed.
    pub forwarded_headers: Sources,
}

impl PeerTrust {
    /// Reads the settings. `trustedProxies` stands for several kinds at once.
    ///
    /// # Errors
    /// Names the first entry that is no CIDR range.
    pub fn new(settings: &IngressSettings) -> Result<Self, SpecError> {
        let parse = |name: &str, ranges: &[String]| -> Result<Vec<Cidr>, SpecError> {
            let invalid = |at, reason| SpecError::new(format!("parameters.proxy.{name}[{at}]"), reason);
            ranges
                .iter()
                .enumerate()
                .map(|(at, range)| range.parse().map_err(|reason| invalid(at, reason)))
                .collect()
        };
        let trusted = parse("trustedProxies", &settings.trusted_proxies)?;
        let sources = |name, ranges, includes_trusted: bool| {
            let inherited = trusted.iter().copied().filter(|_| includes_trusted);
            Ok::<_, SpecError>(Sources(inherited.chain(parse(name, ranges)?).collect()))
        };
        Ok(PeerTrust {
            unlimited: sources("unlimitedSources", &settings.unlimited_sources, true)?,
            proxy_protocol: sources(
                "proxyProtocolSources",
                &settings.proxy_protocol_sources,
                settings.proxy_protocol,
            )?,
            forwarded_headers: sources("forwardedHeaderSources", &settings.forwarded_header_sources, true)?,
        })
    }
}
