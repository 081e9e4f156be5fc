//! The ports on which plaintext callers must pass the proxy, because a rule has a deny, a token or an authorizer.

use super::rule::AccessRule;
use super::table::{AccessPolicy, AccessTable};
use std::collections::BTreeSet;

/// Some or all ports of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortSet {
    /// Every port.
    All,
    /// Only these ports.
    Only(BTreeSet<u16>),
}

impl PortSet {
    /// No port.
    pub const EMPTY: PortSet = PortSet::Only(BTreeSet::new());

    /// Reads the list of a rule, a flag or a message, in which no entry means all ports.
    pub fn from_filter(ports: impl IntoIterator<Item = u16>) -> Self {
        let ports = BTreeSet::from_iter(ports);
        if ports.is_empty() { PortSet::All } else { PortSet::Only(ports) }
    }

    /// The listed ports; none for [`PortSet::All`].
    #[must_use]
    pub fn to_filter(&self) -> Vec<u16> {
        match self {
            PortSet::All => Vec::new(),
            PortSet::Only(ports) => ports.iter().copied().collect(),
        }
    }

    /// Whether the set has no port.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == PortSet::EMPTY
    }

    /// Whether the set has this port.
    #[must_use]
    pub fn contains(&self, port: u16) -> bool {
        match self {
            PortSet::All => true,
            PortSet::Only(ports) => ports.contains(&port),
        }
    }

    /// Whether the set has every port of `other`.
    #[must_use]
    pub fn is_superset(&self, other: &PortSet) -> bool {
        match other {
            PortSet::All => *self == PortSet::All,
            PortSet::Only(ports) => ports.iter().all(|port| self.contains(*port)),
        }
    }

    /// The ports that are in either set.
    #[must_use]
    pub fn union(self, other: PortSet) -> Self {
        let (PortSet::Only(mut ports), PortSet::Only(more)) = (self, other) else { return PortSet::All };
        ports.extend(more);
        PortSet::Only(ports)
    }
}

fn ports_of<'a>(rules: impl Iterator<Item = &'a AccessRule>) -> PortSet {
    rules.map(|rule| PortSet::from_filter(rule.ports.iter().copied())).fold(PortSet::EMPTY, PortSet::union)
}

impl AccessPolicy {
    /// The ports for which the policy turns on inbound capture, in either mode.
    #[must_use]
    pub fn capture_ports(&self) -> PortSet {
        ports_of(self.rules.iter().filter(|rule| rule.is_deny() || rule.checks_credentials()))
    }

    /// Whether the capture of [`AccessPolicy::capture_ports`] applies each rule to plaintext callers. Allow rules check a plaintext
    /// caller only on a port with an `http` allow rule. Elsewhere they need strict mTLS.
    #[must_use]
    pub fn covers_plaintext(&self) -> bool {
        let allows = || self.allow_rules().map(|(_, rule)| rule);
        let restricted = ports_of(allows().filter(|rule| rule.names_callers() || rule.is_http()));
        let (captured, checked) = (self.capture_ports(), ports_of(allows().filter(|rule| rule.is_http())));
        !captured.is_empty() && captured.is_superset(&restricted) && checked.is_superset(&restricted)
    }
}

impl AccessTable {
    /// The ports for which the policies turn on inbound capture.
    #[must_use]
    pub fn capture_ports(&self) -> PortSet {
        self.policies().iter().map(|policy| policy.capture_ports()).fold(PortSet::EMPTY, PortSet::union)
    }
}
