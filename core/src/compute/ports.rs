//! The union of ports, and which of them an exporter really has. A port is its protocol and its number: what a cluster calls it
//! decides nothing.

use super::imports::Voice;
use crate::model::service::{Port, Protocol};
use crate::name::{ClusterName, PortName};
use std::collections::{BTreeMap, BTreeSet};

/// What makes a port one and the same in every cluster.
pub(super) type Number = (Protocol, u16);

/// The number of a port.
pub(super) fn number(port: &Port) -> Number {
    (port.protocol, port.port)
}

/// The union of port lists, oldest list first. A port has the name that the oldest list with it gives it. Of one name with two
/// numbers the older number keeps it, and the younger is left out. Where several ports need names, one without any gets that of a
/// younger list, or else one is made; so does one whose name the same number has in another protocol.
pub(super) fn union<'a>(lists: impl Iterator<Item = &'a [Port]>) -> Vec<Port> {
    let mut owners: BTreeMap<&PortName, Number> = BTreeMap::new();
    let mut names: BTreeMap<Number, &PortName> = BTreeMap::new();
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
        let mut taken: BTreeSet<PortName> = names.values().copied().cloned().collect();
        for port in &mut ports {
            let name = names.get(&number(port)).copied().cloned();
            port.name = name.or_else(|| made(port, &mut taken)).unwrap_or_else(|| port.name.clone());
        }
    }
    ports
}

/// A name that no other port has. It begins with no protocol: meshes take such a prefix for what the port speaks.
fn made(port: &Port, taken: &mut BTreeSet<PortName>) -> Option<PortName> {
    let name = format!("port-{}-{}", port.port, port.protocol.as_str().to_ascii_lowercase());
    // Somebody may have called another port so.
    let others = (2..).map(|n: u32| format!("{name}-{n}"));
    let mut names = std::iter::once(name.clone()).chain(others).filter_map(|n| PortName::parse(&n).ok());
    names.find(|name| taken.insert(name.clone()))
}

/// In what the exporters' ports contradict each other, for people: one port that has several names or application protocols, and
/// one name that several ports have.
pub(super) fn contradictions(voices: &[Voice<'_>], merged: &[Port]) -> Vec<String> {
    let mut names: BTreeMap<Number, Vec<(&PortName, &ClusterName)>> = BTreeMap::new();
    let mut owners: BTreeMap<&PortName, (Number, &ClusterName)> = BTreeMap::new();
    let mut speaks: BTreeMap<Number, (&Option<String>, &ClusterName)> = BTreeMap::new();
    let (mut sentences, mut spoken) = (Vec::new(), Vec::new());
    for (cluster, spec) in voices {
        for port in &spec.ports {
            let (first, owner) = *speaks.entry(number(port)).or_insert((&port.app_protocol, cluster));
            if *first != port.app_protocol {
                let [first, other] = [first, &port.app_protocol].map(|p| p.as_deref().unwrap_or("none"));
                let at = shown(number(port));
                spoken.push(format!("{at} has appProtocol {first} in {owner} and {other} in {cluster}"));
            }
            owners.entry(&port.name).or_insert((number(port), cluster));
            let names = names.entry(number(port)).or_default();
            if names.iter().all(|(name, _)| **name != port.name) {
                names.push((&port.name, cluster));
            }
        }
    }
    let merged: BTreeSet<Number> = merged.iter().map(number).collect();
    for (number, names) in &names {
        let at = shown(*number);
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
        let other = shown(*other);
        sentences.push(format!("\"{name}\" is {other} in {owner} and {at} in {cluster}: {at} {outcome}"));
    }
    sentences.append(&mut spoken);
    sentences
}

fn shown((protocol, port): Number) -> String {
    format!("{port}/{protocol}")
}

/// The merged ports that an exporter itself has, each by the name that the exporter has for it.
pub(super) fn exposed<'a>(merged: &'a [Port], own: &'a [Port]) -> BTreeMap<&'a PortName, &'a Port> {
    let merged: BTreeMap<Number, &Port> = merged.iter().map(|port| (number(port), port)).collect();
    own.iter().filter_map(|port| Some((&port.name, *merged.get(&number(port))?))).collect()
}
