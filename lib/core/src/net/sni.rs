//! The TLS server names (SNI) that proxies use.
//!
//! `p<port>.<service>.<namespace>.svc.clusterset.local` selects any endpoint of a service at its Service port. A leading
//! endpoint id selects exactly that endpoint. A leading `s<i>-<n>` selects the endpoint that the gateway assigns to slot i
//! of n. `probe.<cluster>.sealane.internal` is a cluster's probe endpoint. `p<port>.pod.sealane.internal` selects an
//! application port of the dialled pod, for a call inside its cluster. Parsing is strict and case-insensitive; all other
//! forms are refused.

use crate::name::{ClusterName, EndpointId, NameError, Namespace, ServiceKey, ServiceName};
use std::fmt;
use std::str::FromStr;

/// The DNS zone of imports.
pub const CLUSTERSET_ZONE: &str = "clusterset.local";
/// The suffix of a service's server name.
pub const CLUSTERSET_SUFFIX: &str = ".svc.clusterset.local";
/// The suffix of a probe's server name.
pub const PROBE_SUFFIX: &str = ".sealane.internal";
/// The suffix of the server name of a call inside a cluster.
pub const POD_SUFFIX: &str = ".pod.sealane.internal";

/// The maximum length of a DNS name, and so of an SNI name.
const MAX_LENGTH: usize = 253;

/// A slot: a number in the SNI name that a gateway maps to one of a service's endpoints, for callers that do not know the
/// endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointSlot {
    number: u16,
    of: u16,
}

impl EndpointSlot {
    /// Maximum number of slots (SNI numbers that a gateway maps to endpoints) per service.
    pub const MAX_SLOTS: u16 = 256;

    /// Creates the SNI endpoint slot `number` (from 0) out of `of`. A gateway maps each slot to one of the service's
    /// endpoints. `None` if out of range.
    #[must_use]
    pub fn new(number: u16, of: u16) -> Option<Self> {
        (number < of && of <= Self::MAX_SLOTS).then_some(EndpointSlot { number, of })
    }

    /// The number of this endpoint slot in the SNI name, starting at 0.
    #[must_use]
    pub fn number(self) -> u16 {
        self.number
    }

    fn parse(label: &str) -> Option<Self> {
        let (number, of) = label.strip_prefix('s')?.split_once('-')?;
        let slot = EndpointSlot::new(number.parse().ok()?, of.parse().ok()?)?;
        // Accept only the canonical decimal form: no sign, no leading zero.
        (slot.to_string() == label).then_some(slot)
    }
}

impl fmt::Display for EndpointSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{}-{}", self.number, self.of)
    }
}

/// Selects the endpoints of a service that a client requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EndpointSelector {
    /// Any endpoint of the service.
    Any,
    /// The client requests exactly the endpoint with this ID.
    Endpoint(EndpointId),
    /// The endpoint that the gateway maps to this slot (a number in the SNI name), or another if that one is not serving.
    Slot(EndpointSlot),
}

/// The service, or single endpoint, that a client requests by SNI.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SniTarget {
    /// Which of the service's endpoints the client requests.
    pub selector: EndpointSelector,
    /// The Service port (not the endpoint's target port), never 0.
    pub port: u16,
    /// The requested service.
    pub service: ServiceKey,
}

/// A parsed TLS server name (SNI).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServerName {
    /// The name requests a service.
    Service(SniTarget),
    /// The name requests a cluster's health probe endpoint.
    Probe(ClusterName),
    /// The name requests this application port of the dialled pod, for a caller in the same cluster. The port is never 0.
    Pod(u16),
}

impl fmt::Display for SniTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.selector {
            EndpointSelector::Any => {}
            EndpointSelector::Endpoint(endpoint) => write!(f, "{endpoint}.")?,
            EndpointSelector::Slot(slot) => write!(f, "{slot}.")?,
        }
        let ServiceKey { namespace, name } = &self.service;
        write!(f, "p{}.{name}.{namespace}{CLUSTERSET_SUFFIX}", self.port)
    }
}

impl fmt::Display for ServerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServerName::Service(target) => target.fmt(f),
            ServerName::Probe(cluster) => write!(f, "probe.{cluster}{PROBE_SUFFIX}"),
            ServerName::Pod(port) => write!(f, "p{port}{POD_SUFFIX}"),
        }
    }
}

impl FromStr for ServerName {
    type Err = NameError;
    fn from_str(s: &str) -> Result<Self, NameError> {
        ServerName::parse(s)
    }
}

impl FromStr for SniTarget {
    type Err = NameError;
    fn from_str(s: &str) -> Result<Self, NameError> {
        match ServerName::parse(s)? {
            ServerName::Service(target) => Ok(target),
            ServerName::Probe(_) => Err(refuse(s, "must name a service and not a probe")),
            ServerName::Pod(_) => Err(refuse(s, "must name a service and not a pod")),
        }
    }
}

impl ServerName {
    /// Parses a server name, ignoring case.
    ///
    /// # Errors
    /// Fails if the name names no service, probe or pod.
    pub fn parse(s: &str) -> Result<Self, NameError> {
        if s.len() > MAX_LENGTH {
            return Err(refuse(s, "must be at most 253 characters"));
        }
        let name = s.to_ascii_lowercase();
        if let Some(rest) = name.strip_suffix(CLUSTERSET_SUFFIX) {
            return target(rest).map(ServerName::Service).ok_or_else(|| {
                refuse(
                    s,
                    "must be [e-<endpoint>.|s<i>-<n>.]p<port>.<service>.<namespace>.svc.clusterset.local",
                )
            });
        }
        if let Some(port) = name.strip_suffix(POD_SUFFIX).and_then(port_label) {
            return Ok(ServerName::Pod(port));
        }
        let cluster = name.strip_prefix("probe.").and_then(|rest| rest.strip_suffix(PROBE_SUFFIX));
        match cluster.map(ClusterName::parse) {
            Some(Ok(cluster)) => Ok(ServerName::Probe(cluster)),
            _ => Err(refuse(
                s,
                "must be under svc.clusterset.local, or be probe.<cluster>.sealane.internal or p<port>.pod.sealane.internal",
            )),
        }
    }
}

fn target(rest: &str) -> Option<SniTarget> {
    let labels: Vec<&str> = rest.split('.').collect();
    let (selector, [port, service, namespace]) = match labels.as_slice() {
        [first, tail @ ..] if tail.len() == 3 => (parse_selector(first)?, <[&str; 3]>::try_from(tail).ok()?),
        all => (EndpointSelector::Any, <[&str; 3]>::try_from(all).ok()?),
    };
    Some(SniTarget {
        selector,
        port: port_label(port)?,
        service: ServiceKey {
            namespace: Namespace::parse(namespace).ok()?,
            name: ServiceName::parse(service).ok()?,
        },
    })
}

/// Parses the SNI label before the port: an endpoint id, or a slot (a number that the gateway maps to an endpoint).
fn parse_selector(label: &str) -> Option<EndpointSelector> {
    let endpoint = || EndpointId::parse(label).ok().map(EndpointSelector::Endpoint);
    EndpointSlot::parse(label).map(EndpointSelector::Slot).or_else(endpoint)
}

/// Parses `p` plus a canonical decimal port: no sign, no leading zero, never 0.
fn port_label(label: &str) -> Option<u16> {
    let digits = label.strip_prefix('p')?;
    let port: u16 = digits.parse().ok()?;
    (port != 0 && port.to_string() == digits).then_some(port)
}

fn refuse(s: &str, rule: &'static str) -> NameError {
    NameError::new("server name", s, rule)
}

/// Asserts that parsing is case-insensitive and that a parsed name formats back to its input. Used by property tests and the
/// fuzz target `server_name`.
#[cfg(any(test, fuzzing))]
pub(crate) fn check(text: &str) {
    let read = ServerName::parse(text).ok();
    assert_eq!(read, ServerName::parse(&text.to_ascii_uppercase()).ok(), "{text:?} in upper case");
    if let Some(name) = read {
        assert_eq!(name.to_string(), text.to_ascii_lowercase());
        assert!(text.len() <= MAX_LENGTH, "{text:?} is too long");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn service(s: &str) -> ServiceKey {
        ServiceKey::parse(s).unwrap()
    }

    #[test]
    fn each_form_is_parsed_whatever_its_case() {
        let any = SniTarget { selector: EndpointSelector::Any, port: 443, service: service("shop/cart") };
        assert_eq!(
            ServerName::parse("p443.cart.shop.svc.clusterset.local"),
            Ok(ServerName::Service(any.clone()))
        );
        assert_eq!(
            ServerName::parse("P443.Cart.SHOP.svc.ClusterSet.local"),
            Ok(ServerName::Service(any.clone()))
        );
        let endpoint = EndpointSelector::Endpoint(EndpointId::parse("e-abcdefghij234").unwrap());
        let one = SniTarget { selector: endpoint, ..any.clone() };
        assert_eq!("e-ABCDEFGHIJ234.p443.cart.shop.svc.clusterset.local".parse(), Ok(one));
        let slot = SniTarget { selector: EndpointSelector::Slot(EndpointSlot::new(2, 10).unwrap()), ..any };
        assert_eq!("S2-10.p443.cart.shop.svc.clusterset.local".parse(), Ok(slot));
        let probe = ServerName::Probe(ClusterName::parse("west").unwrap());
        assert_eq!(ServerName::parse("probe.west.sealane.internal"), Ok(probe));
        assert_eq!(ServerName::parse("P8080.pod.sealane.internal"), Ok(ServerName::Pod(8080)));
        let probe = ServerName::Probe(ClusterName::parse("pod").unwrap());
        assert_eq!(ServerName::parse("probe.pod.sealane.internal"), Ok(probe));
    }

    #[test]
    fn every_other_form_is_refused() {
        for bad in [
            "",
            "p443.cart.shop.svc.clusterset.local.",
            "cart.shop.svc.clusterset.local",
            "p0.cart.shop.svc.clusterset.local",
            "p080.cart.shop.svc.clusterset.local",
            "p+80.cart.shop.svc.clusterset.local",
            "p65536.cart.shop.svc.clusterset.local",
            "p80.cart.svc.clusterset.local",
            "p80..shop.svc.clusterset.local",
            "west.p80.cart.shop.svc.clusterset.local",
            "s2-2.p80.cart.shop.svc.clusterset.local",
            "s0-257.p80.cart.shop.svc.clusterset.local",
            "s00-2.p80.cart.shop.svc.clusterset.local",
            "s-1-2.p80.cart.shop.svc.clusterset.local",
            "s0-2.e-abcdefghij234.p80.cart.shop.svc.clusterset.local",
            "e-abcdefghij234.e-abcdefghij234.p80.cart.shop.svc.clusterset.local",
            "p80.cart.shop.svc.cluster.local",
            "probe.sealane.internal",
            "probe.a.b.sealane.internal",
            "west.sealane.internal",
            "p0.pod.sealane.internal",
            "p080.pod.sealane.internal",
            "e-abcdefghij234.p80.pod.sealane.internal",
            &format!("p80.cart.{}.svc.clusterset.local", "a".repeat(300)),
        ] {
            assert!(ServerName::parse(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn sni_round_trips(
            port in 1u16..,
            name in "[a-z0-9]{1,20}",
            namespace in "[a-z0-9]{1,20}",
            slot in proptest::option::of((0u16..300, 0u16..300)),
            one: bool,
        ) {
            let endpoint = || EndpointSelector::Endpoint(EndpointId::parse("e-abcdefghij234").unwrap());
            let slot = slot.and_then(|(number, of)| EndpointSlot::new(number, of)).map(EndpointSelector::Slot);
            let wanted = slot.unwrap_or_else(|| if one { endpoint() } else { EndpointSelector::Any });
            let target = SniTarget { selector: wanted, port, service: service(&format!("{namespace}/{name}")) };
            prop_assert_eq!(target.to_string().parse::<SniTarget>().unwrap(), target);
        }

        #[test]
        fn only_canonical_text_parses(text in "(e-[a-z2-7]{13}\\.|s[0-9]{1,2}-[0-9]{1,2}\\.)?[p.]{1,2}[0-9]{1,3}\\.[a-z.-]{1,8}\\.(svc\\.clusterset\\.local|sealane\\.internal)") {
            check(&text);
        }

        #[test]
        fn mutated_sni_is_rejected_or_round_trips(
            name in prop::sample::select(vec![
                "p443.cart.shop.svc.clusterset.local",
                "e-abcdefghij234.p443.cart.shop.svc.clusterset.local",
                "s2-10.p443.cart.shop.svc.clusterset.local",
                "probe.west.sealane.internal",
                "p8080.pod.sealane.internal",
            ]),
            at: prop::sample::Index,
            with in prop_oneof![8 => prop::char::range(' ', '~'), 1 => any::<char>()],
            is_added: bool,
        ) {
            let mut text = name.to_owned();
            let at = at.index(text.len());
            text.replace_range(at..at + usize::from(!is_added), &with.to_string());
            check(&text);
        }
    }
}
