//! The endpoints of a headless import in other networks: which of them get an address in this cluster, and with which ports. Pure.

use super::backends::SliceBackend;
use sealane_agent_model::gateway_ports::{GatewayPortKey, GatewayPortMap};
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::{EndpointId, PortName};
use sealane_core::view::{Import, InstancePort, RemoteInstance};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Limit on a headless import's endpoints that get a local address. Each uses a Service address, and a small cluster has
/// only a few thousand.
pub const MAX_REMOTE_INSTANCES: usize = 64;

/// The gateway ports of the endpoints that should have an address. `has_address` says which have one, and may keep it.
/// At the limit, ready endpoints come first, and of them those with an address.
#[must_use]
pub fn required_gateway_ports(
    import: &Import,
    has_address: impl Fn(&EndpointId) -> bool,
) -> BTreeSet<GatewayPortKey> {
    let mut instances = Vec::from_iter(import.remote_instances());
    // No client knows the address of an endpoint that has never been ready.
    instances.retain(|(id, instance)| instance.ready.is_some() || has_address(id));
    instances.sort_by_key(|(id, instance)| (instance.ready.is_none(), !has_address(id)));
    let addressed = instances.into_iter().take(MAX_REMOTE_INSTANCES);
    addressed
        .flat_map(|(id, instance)| instance.ports.into_iter().map(move |it| key(import, id, it)))
        .collect()
}

fn key(import: &Import, id: &EndpointId, of: InstancePort<'_>) -> GatewayPortKey {
    GatewayPortKey { service: import.service.clone(), endpoint: Some(id.clone()), port: of.port.port }
}

/// An endpoint's gateway ports, by the import's port names; empty while any is missing.
#[must_use]
pub fn gateway_ports(
    import: &Import,
    (id, instance): (&EndpointId, &RemoteInstance<'_>),
    allocated: &GatewayPortMap,
) -> BTreeMap<PortName, u16> {
    let mapped =
        instance.ports.iter().map(|it| Some((it.port.name.clone(), *allocated.get(&key(import, id, *it))?)));
    mapped.collect::<Option<_>>().unwrap_or_default()
}

/// An endpoint as a backend at its local address; `None` unless it is ready.
#[must_use]
pub fn backend(instance: &RemoteInstance<'_>, address: IpAddr) -> Option<SliceBackend> {
    let ready = instance.ready?;
    Some(SliceBackend {
        tier: ready.tier,
        draining: false,
        cluster: instance.cluster.clone(),
        address,
        ports: instance.dialled_ports(),
        zone: None,
        in_local_zone: false,
        hostname: ready.hostname.cloned(),
        node: None,
        is_gateway: false,
    })
}

/// The ports that an endpoint's Service has besides the import's, so that clients can dial the target ports. Each comes with the
/// name of the import's port that it stands for. If there are any, an unnamed port is repeated with a name, which Kubernetes then
/// requires.
#[must_use]
pub fn added_ports<'a>(instance: &RemoteInstance<'a>) -> Vec<(Port, &'a PortName)> {
    let is_declared = |number: &u16| instance.ports.iter().any(|it| it.port.port == *number);
    let mut added: BTreeMap<u16, &Port> = instance.ports.iter().map(|it| (it.target, it.port)).collect();
    added.retain(|number, _| !is_declared(number));
    if !added.is_empty() {
        let unnamed = instance.ports.iter().filter(|it| it.port.name.as_str().is_empty());
        added.extend(unnamed.map(|it| (it.port.port, it.port)));
    }
    let renamed = |(port, of): (u16, &'a Port)| {
        Some((Port { name: PortName::parse(&format!("sealane-{port}")).ok()?, port, ..of.clone() }, &of.name))
    };
    added.into_iter().filter_map(renamed).collect()
}

/// All ports of an endpoint's Service. Those of the import that the endpoint does not serve refuse connections.
#[must_use]
pub fn service_ports(import: &Import, added: &[(Port, &PortName)]) -> Vec<Port> {
    let is_replaced = |port: &Port| {
        port.protocol == Protocol::Tcp && added.iter().any(|(other, _)| other.port == port.port)
    };
    let kept = import.ports.iter().filter(|port| !is_replaced(port));
    kept.chain(added.iter().map(|(port, _)| port)).cloned().collect()
}

/// One sentence for each target port that clients in this cluster cannot dial by its own number.
#[must_use]
pub fn port_collisions(import: &Import) -> BTreeSet<String> {
    let mut sentences = BTreeSet::new();
    for instance in import.headless.iter().flat_map(|_| import.remote_instances().into_values()) {
        for (it, other) in instance.ports.iter().filter_map(|it| Some((it, instance.collision(*it)?))) {
            sentences.insert(format!(
                "port {} of the pods in {} is reached here at {}, because {} leads to their port {}: give the Service's ports the \
                 numbers of their target ports",
                it.target, instance.cluster, it.port.port, other.port.port, other.target
            ));
        }
    }
    sentences
}
