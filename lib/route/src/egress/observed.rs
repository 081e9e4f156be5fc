//! An outside call as the list of observed calls keeps it, the rules that allow it, and what a table does with it.
//!
//! Invariant: under the rules for its [`ObservedHost::rule_targets`], the call reaches the address that it dialled.

use super::destination::{EgressDestination, HostBinding, HostName, is_host_local};
use super::table::{EgressDenial, EgressPath, EgressTable};
use crate::hostname::HostPattern;
use sealane_core::diagnostics::observed::NameCaveat;
use std::net::{IpAddr, SocketAddr};

/// Where a client has claimed a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimSource {
    /// In a ClientHello.
    Tls,
    /// In a ClientHello with the extension for Encrypted Client Hello. Browsers also send it with the true name (GREASE).
    TlsWithEch,
    /// In a plaintext request.
    Http,
    /// In a protocol that fails if the proxy waits for the name or parses HTTP: the server speaks first, or its response is not HTTP.
    Opaque,
    /// Nowhere: the client has dialled a Service, and the proxy has picked this endpoint.
    ServiceEndpoint,
    /// Nowhere: the client has sent a datagram.
    Datagram,
}

/// The result of the proxy's own lookup of a claimed name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimLookup {
    /// The proxy has made none.
    Skipped,
    /// The name has addresses.
    Answered,
    /// DNS does not know the name.
    NotFound,
    /// The nameservers failed.
    Failed,
}

/// The destination of an observed call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedHost {
    /// Its name, if it has one.
    pub name: Option<HostName>,
    /// The last dialled address.
    pub address: Option<IpAddr>,
    /// The dialled port.
    pub port: u16,
    /// Whether a rule cannot use a name that the client sends. Then `name` comes from DNS.
    pub is_tcp: bool,
    /// Why `name` is not known to have the address.
    pub caveat: Option<NameCaveat>,
}

/// What a rule lists.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleTarget {
    /// One of its `hosts`.
    Host {
        /// The exact name.
        name: HostName,
        /// Whether the rule has `protocol: TCP`.
        is_tcp: bool,
    },
    /// One of its `addresses`.
    Address(IpAddr),
}

/// Why enforced policies refuse an observed call, or may refuse it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusalCause {
    /// No DNS answer can make a rule match.
    #[error("no rule allows it")]
    NoRule,
    /// See [`is_host_local`].
    #[error("only addresses can allow a loopback or link-local address")]
    HostLocal,
    /// The policy lists the check `ServiceEndpoints`.
    #[error("it is an endpoint of a Service, and the addresses of no rule allow it")]
    OutsideEndpoint,
    /// The proxy knows all names of an address, and an observed call only one.
    #[error("the address must belong to a host of a TCP rule")]
    UnlessTcpHost,
    /// A rule allows the name, but the proxy's lookup has failed.
    #[error("the proxy must be able to resolve the name")]
    UnlessResolved,
}

impl RefusalCause {
    /// Whether DNS decides.
    #[must_use]
    pub fn is_conditional(self) -> bool {
        matches!(self, Self::UnlessTcpHost | Self::UnlessResolved)
    }
}

impl ObservedHost {
    /// What to keep of a connection.
    #[must_use]
    pub fn of(to: &EgressDestination<'_>, source: ClaimSource, lookup: ClaimLookup) -> Self {
        let is_opaque = source == ClaimSource::Opaque;
        let (name, is_tcp, caveat) = match (to.binding(), lookup) {
            _ if source == ClaimSource::ServiceEndpoint => (None, true, Some(NameCaveat::ServiceEndpoint)),
            (HostBinding::Address, _) => (None, true, None),
            (HostBinding::Resolved(name), _) => (Some(name), true, None),
            (HostBinding::Claimed(name), _) => (Some(name), is_opaque, None),
            (HostBinding::Unverified(_), _) if is_opaque => (to.dns_names.first(), true, None),
            (HostBinding::Unverified(_), ClaimLookup::NotFound) => (to.dns_names.first(), true, None),
            (HostBinding::Unverified(name), ClaimLookup::Skipped) => (Some(name), false, None),
            (HostBinding::Unverified(name), ClaimLookup::Failed) => {
                (Some(name), false, Some(NameCaveat::LookupFailed))
            }
            (HostBinding::Unverified(name), ClaimLookup::Answered) if source == ClaimSource::TlsWithEch => {
                (Some(name), false, Some(NameCaveat::EncryptedClientHello))
            }
            (HostBinding::Unverified(name), ClaimLookup::Answered) => {
                (Some(name), false, Some(NameCaveat::OtherAddresses))
            }
        };
        ObservedHost { name: name.cloned(), address: to.address, port: to.port, is_tcp, caveat }
    }

    /// The destination that the proxy decides about when the call is made again.
    #[must_use]
    pub fn destination(&self) -> EgressDestination<'_> {
        EgressDestination {
            address: self.address,
            port: self.port,
            claimed_name: self.name.as_ref().filter(|_| !self.is_tcp),
            dns_names: if self.caveat.is_none() { self.name.as_slice() } else { &[] },
        }
    }

    /// What rules must list to allow the call. An unverified name needs two: the address keeps the call where it went, and the
    /// name allows a host that only rotates its addresses.
    #[must_use]
    pub fn rule_targets(&self) -> Vec<RuleTarget> {
        let address = self.address.map(|address| RuleTarget::Address(address.to_canonical()));
        let host = self.host_target().filter(|_| !self.address.is_some_and(is_host_local));
        let needs_address =
            host.is_none() || matches!(self.destination().binding(), HostBinding::Unverified(_));
        host.into_iter().chain(address.filter(|_| needs_address)).collect()
    }

    /// The name, if a rule can list it. It is enough for a rule with an exit, because the gateway resolves it.
    #[must_use]
    pub fn host_target(&self) -> Option<RuleTarget> {
        let name = self.name.clone().filter(|name| HostPattern::parse(name.as_str()).is_ok())?;
        Some(RuleTarget::Host { name, is_tcp: self.is_tcp })
    }

    /// Why the enforced policies of a table refuse the call, or may refuse it; `None` if they allow it.
    #[must_use]
    pub fn refusal<'t>(&self, table: &'t EgressTable) -> Option<(RefusalCause, EgressDenial<'t>)> {
        if self.caveat == Some(NameCaveat::ServiceEndpoint) {
            let verdict = table.decide_endpoint(SocketAddr::new(self.address?, self.port));
            return Some((RefusalCause::OutsideEndpoint, verdict.refusal()?));
        }
        let (to, is_local) = (self.destination(), self.address.is_some_and(is_host_local));
        let path = match table.decide(&to).path {
            Ok(path) => path,
            Err(denial) if !is_local && self.may_match_tcp_hosts(table) => {
                return Some((RefusalCause::UnlessTcpHost, denial));
            }
            Err(denial) => return Some((RefusalCause::NoRule, denial)),
        };
        let cause = match path {
            EgressPath::Dialled | EgressPath::Resolved if is_local => RefusalCause::HostLocal,
            EgressPath::Resolved if self.caveat == Some(NameCaveat::LookupFailed) => {
                RefusalCause::UnlessResolved
            }
            _ => return None,
        };
        Some((cause, table.address_denial(SocketAddr::new(self.address?, self.port))?))
    }

    /// Whether the call is allowed if its address belongs to all hosts of the TCP rules. A wildcard stands for one of its names.
    fn may_match_tcp_hosts(&self, table: &EgressTable) -> bool {
        let hosts =
            table.tcp_hosts(self.port).filter_map(|host| HostName::parse(&host.as_str().replace('*', "a")));
        let dns_names: Vec<_> = hosts.collect();
        table.decide(&EgressDestination { dns_names: &dns_names, ..self.destination() }).path.is_ok()
    }
}
