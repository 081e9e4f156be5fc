//! Merges the ports of exports, and finds which merged ports an exporter has. A port is identified by protocol and number,
//! not by name.

use super::imports::ValidExport;
use crate::model::service::{Port, Protocol};
use crate::name::{ClusterName, PortName};
use std::collections::{BTreeMap, BTreeSet};

/// The protocol and number, which identify a service port across clusters.
pub(super) type ProtocolPort = (Protocol, u16);

/// The protocol and number of a port.
pub(super) fn number(port: &Port) -> ProtocolPort {
    (port.protocol, port.port)
}

/// Merges port lists, oldest first. A port takes its name from the oldest list that has it. If two numbers share a name, the
/// older port keeps it and the newer port is dropped. With several ports, an unnamed port takes a name from a newer list or
/// gets a generated one. The same holds for a port whose name belongs to the same number in another protocol.
pub(super) fn union<'a>(lists: impl Iterator<Item = &'a [Port]>) -> Vec<Port> {
    let mut owners: BTreeMap<&PortName, ProtocolPort> = BTreeMap::new();
    let mut names: BTreeMap<ProtocolPort, &PortName> = BTreeMap::new();
    let mut numbers = BTreeSet::new();
    let mut ports: Vec<Port> = Vec::new();
    for port in lists.flatten() {
        let number = number(port);
        if !port.name.as_str().is_empty() {
            let owner = *owners.entry(&port.name).or_insert(number);
            if owner.1 != number.1 {
                continue;
            }
            if owner == number {
                names.entry(number).or_insert(&port.name);
            }
        }
        if numbers.insert(number) {
            ports.push(port.clone());
        }
    }
    if ports.len() > 1 {
        let mut used_names: BTreeSet<PortName> = names.values().copied().cloned().collect();
        for port in &mut ports {
            let name = names.get(&number(port)).copied().cloned();
            port.name = name
                .or_else(|| generate_port_name(port, &mut used_names))
                .unwrap_or_else(|| port.name.clone());
        }
    }
    ports
}

/// Generates a unique port name. It has no protocol prefix, because meshes read such a prefix as the application protocol.
fn generate_port_name(port: &Port, used_names: &mut BTreeSet<PortName>) -> Option<PortName> {
    let name = format!("port-{}-{}", port.port, port.protocol.as_str().to_ascii_lowercase());
    // Append a number if another port already has the generated name.
    let others = (2..).map(|n: u32| format!("{name}-{n}"));
    let mut names = std::iter::once(name.clone()).chain(others).filter_map(|n| PortName::parse(&n).ok());
    names.find(|name| used_names.insert(name.clone()))
}

/// Describes the exporters' port conflicts: one port with several names or application protocols, or one name on several
/// ports.
pub(super) fn contradictions(valid_exports: &[ValidExport<'_>], merged: &[Port]) -> Vec<String> {
    let mut names: BTreeMap<ProtocolPort, Vec<(&PortName, &ClusterName)>> = BTreeMap::new();
    let mut owners: BTreeMap<&PortName, (ProtocolPort, &ClusterName)> = BTreeMap::new();
    let mut app_protocols: BTreeMap<ProtocolPort, (&Option<String>, &ClusterName)> = BTreeMap::new();
    let (mut sentences, mut protocol_conflicts) = (Vec::new(), Vec::new());
    for (cluster, spec) in valid_exports {
        for port in &spec.ports {
            let (first, owner) = *app_protocols.entry(number(port)).or_insert((&port.app_protocol, cluster));
            if *first != port.app_protocol {
                let [first, other] = [first, &port.app_protocol].map(|p| p.as_deref().unwrap_or("none"));
                let at = format_port(number(port));
                protocol_conflicts
                    .push(format!("{at} has appProtocol {first} in {owner} and {other} in {cluster}"));
            }
            owners.entry(&port.name).or_insert((number(port), cluster));
            let names = names.entry(number(port)).or_default();
            if names.iter().all(|(name, _)| **name != port.name) {
                names.push((&port.name, cluster));
            }
        }
    }
    let merged: BTreeSet<ProtocolPort> = merged.iter().map(number).collect();
    for (number, names) in &names {
        let at = format_port(*number);
        if names.len() > 1 {
            let called = names.iter().map(|(name, cluster)| match name.as_str() {
                "" => format!("nothing in {cluster}"),
                name => format!("\"{name}\" in {cluster}"),
            });
            sentences.push(format!("{at} is called {}", called.collect::<Vec<_>>().join(" and ")));
        }
        let Some((name, cluster)) = names.first().filter(|(name, _)| !name.as_str().is_empty()) else {
            continue;
        };
        let Some((other, owner)) = owners.get(name).filter(|(other, _)| other != number) else { continue };
        let outcome = if !merged.contains(number) {
            "is left out"
        } else if other.1 == number.1 {
            "gets another name"
        } else {
            continue;
        };
        let other = format_port(*other);
        sentences.push(format!("\"{name}\" is {other} in {owner} and {at} in {cluster}: {at} {outcome}"));
    }
    sentences.append(&mut protocol_conflicts);
    sentences
}

fn format_port((protocol, port): ProtocolPort) -> String {
    format!("{port}/{protocol}")
}

/// The import's merged ports that one exporting cluster also has, keyed by that cluster's own port names.
pub(super) fn exposed<'a>(merged: &'a [Port], own: &'a [Port]) -> BTreeMap<&'a PortName, &'a Port> {
    let merged: BTreeMap<ProtocolPort, &Port> = merged.iter().map(|port| (number(port), port)).collect();
    own.iter().filter_map(|port| Some((&port.name, *merged.get(&number(port))?))).collect()
}
