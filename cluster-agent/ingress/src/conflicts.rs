//! Finds listeners of one Gateway that cannot share a port.
//!
//! Between two objects, the earlier one wins. Within one object, the standard allows no winner.
//! A refused listener keeps its host name, unless an earlier object or a valid listener of its own object has it.

use crate::listener::ResolvedListener;
use crate::reason::{Cause, Reason};
use sealane_ingress::config::{Listener, ListenerProtocol};
use sealane_ingress::hostname::{HostMap, HostPattern};
use std::collections::{BTreeMap, HashSet};

/// How a proxy reads the first bytes on a port.
#[derive(Clone, Copy, PartialEq)]
enum PortProtocol {
    Http,
    Tls,
    Tcp,
}

fn port_protocol(listener: &Listener) -> PortProtocol {
    match listener.protocol {
        ListenerProtocol::Http => PortProtocol::Http,
        ListenerProtocol::Https | ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate => {
            PortProtocol::Tls
        }
        ListenerProtocol::Tcp => PortProtocol::Tcp,
    }
}

/// The conflict with other listeners of the same port. The message does not name them: they may be another team's.
fn conflict(listener: &Listener, others: PortProtocol, is_hostname_taken: bool) -> Option<Cause> {
    let Listener { port, hostname, .. } = listener;
    if port_protocol(listener) != others {
        return Some(
            Reason::ProtocolConflict
                .because(format!("Another listener uses port {port} with a different protocol")),
        );
    }
    is_hostname_taken.then(|| {
        Reason::HostnameConflict
            .because(format!("Another listener has the host name {hostname} on port {port}"))
    })
}

struct PortClaim {
    protocol: PortProtocol,
    hostnames: HashSet<HostPattern>,
}

/// The ports and host names that are taken.
#[derive(Default)]
pub(crate) struct PortClaims(BTreeMap<u16, PortClaim>);

impl PortClaims {
    fn conflict(&self, listener: &Listener) -> Option<Cause> {
        let claim = self.0.get(&listener.port)?;
        conflict(listener, claim.protocol, claim.hostnames.contains(&listener.hostname))
    }

    fn insert(&mut self, listener: &Listener) {
        let unclaimed = || PortClaim { protocol: port_protocol(listener), hostnames: HashSet::new() };
        self.0.entry(listener.port).or_insert_with(unclaimed).hostnames.insert(listener.hostname.clone());
    }

    /// Adds the listeners of one object, and refuses those that conflict.
    pub(crate) fn claim(&mut self, listeners: &mut [ResolvedListener<'_>]) {
        for listener in listeners.iter_mut() {
            if let Some(cause) = listener.config.as_ref().and_then(|config| self.conflict(config)) {
                listener.refuse(cause);
            }
        }
        let with_sibling = |config: &Listener| {
            let siblings = listeners.iter().filter_map(|other| other.config.as_ref());
            siblings
                .filter(|other| other.port == config.port && other.name != config.name)
                .find_map(|other| conflict(config, port_protocol(other), other.hostname == config.hostname))
        };
        let causes: Vec<_> =
            listeners.iter().map(|listener| with_sibling(listener.config.as_ref()?)).collect();
        for (listener, cause) in listeners.iter_mut().zip(causes) {
            if let Some(cause) = cause {
                listener.refuse(cause);
            } else if let Some(config) = &listener.config {
                self.insert(config);
            }
        }
        for listener in listeners {
            listener.reservation.take_if(|reserved| self.conflict(reserved).is_some());
            if let Some(reserved) = &listener.reservation {
                self.insert(reserved);
            }
        }
    }
}

/// Marks the TLS listeners that share a port and some names.
pub(crate) fn mark_overlaps(listeners: &mut [ResolvedListener<'_>]) {
    let configs =
        listeners.iter().enumerate().filter_map(|(at, listener)| Some((at, listener.config.as_ref()?)));
    let configs: Vec<_> = configs.filter(|(_, config)| port_protocol(config) == PortProtocol::Tls).collect();
    let mut ports = BTreeMap::<u16, HostMap<usize>>::new();
    for (at, config) in &configs {
        ports.entry(config.port).or_default().insert(&config.hostname, *at);
    }
    let mut overlapping = Vec::new();
    for (at, config) in configs {
        let wider = ports[&config.port].matching(config.hostname.as_str()).filter(|other| **other != at);
        overlapping.extend(wider.flat_map(|other| [at, *other]));
    }
    for at in overlapping {
        listeners[at].is_overlapping = true;
    }
}
