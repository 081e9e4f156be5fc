//! Parses the agent's config items. An item is parsed whole, or rejected with the name of the invalid field.

use crate::authz::policy::{Mode, Mtls, Policy, Rule};
use crate::config::snapshot::Door;
use crate::config::workload_index::{Told, Workload};
use crate::tls::server::Carries;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::model::service::Traffic;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ClusterName, EndpointId, ServiceKey, TrustDomain};
use sealane_core::time::Revision;
use sealane_core::view::Import;
use sealane_proto::Invalid;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::{WireEnum, field};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The key of a config item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// The key of an imported service.
    Outbound(ServiceKey),
    /// The key of a service that this proxy serves.
    Inbound(ServiceKey),
    /// A peer cluster.
    Peer(ClusterName),
}

/// A config item.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Item {
    /// An import.
    Outbound(OutboundItem),
    /// A service that we serve.
    Inbound(InboundItem),
    /// A peer cluster.
    Peer(PeerItem),
}

/// The configuration of an imported service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OutboundItem {
    /// The import, as in the view.
    pub(crate) import: Import,
    /// The import's virtual IP addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// The traffic policy: which endpoints callers prefer.
    pub(crate) traffic: Traffic,
    /// The import's gateway ports, by listen port.
    pub(crate) doors: BTreeMap<u16, Arc<Door>>,
}

/// The configuration of a service that this proxy serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InboundItem {
    /// The service's namespace and name.
    pub(crate) service: ServiceKey,
    /// The targets of each port.
    pub(crate) ports: BTreeMap<u16, Vec<TargetItem>>,
    /// The clusters that may call the service.
    pub(crate) importers: BTreeSet<ClusterName>,
    /// Whether callers may use sessions.
    pub(crate) carries: Carries,
}

/// An endpoint that serves a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TargetItem {
    /// The endpoint's id.
    pub(crate) endpoint: EndpointId,
    /// The endpoint's IP address.
    pub(crate) address: IpAddr,
    /// The application's port.
    pub(crate) app_port: u16,
    /// The port of the endpoint's inbound proxy.
    pub(crate) inbound_port: Option<u16>,
    /// Whether the endpoint accepts new connections.
    pub(crate) ready: bool,
    /// The access policies that apply to the endpoint.
    pub(crate) access: Vec<Arc<Policy>>,
}

/// A peer cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerItem {
    /// The peer cluster's name.
    pub(crate) name: ClusterName,
    /// The peer cluster's trust domain.
    pub(crate) trust_domain: TrustDomain,
    /// Its root certificates.
    pub(crate) bundle: Option<Bundle>,
    /// Whether this cluster imports from the peer.
    pub(crate) exports_to_us: bool,
    /// Whether the peer imports from this cluster.
    pub(crate) imports_from_us: bool,
    /// The gateway addresses at which it is probed.
    pub(crate) probes: Vec<GatewayAddress>,
    /// Whether it is this proxy's own cluster.
    pub(crate) own: bool,
}

/// A parsed delta, including the items that were rejected.
#[derive(Debug, Default)]
pub(crate) struct Change {
    /// The agent's config version after this delta.
    pub(crate) version: u64,
    /// The revision of the view that it was built from.
    pub(crate) revision: Revision,
    /// Whether this is a full delta, which deletes all items that it does not contain.
    pub(crate) full: bool,
    /// How the proxy's own pod treats plaintext callers.
    pub(crate) mtls: Mtls,
    /// The drain time in seconds that every gateway of our cluster guarantees, if all of them report one.
    pub(crate) gateway_drain: Option<u32>,
    /// New and changed items, with their original messages.
    pub(crate) upserts: Vec<(Key, Item, wire::ProxyItem)>,
    /// Deleted items.
    pub(crate) deletes: Vec<Key>,
    /// Invalid items. They are deleted, and the rest is applied.
    pub(crate) refused: Vec<(Option<Key>, Invalid)>,
    /// Changes to the mapping of source addresses to workloads, if any.
    pub(crate) origins: Option<Told>,
}

impl Change {
    /// Parses a delta.
    ///
    /// # Errors
    /// Fails if the revision or a deleted key is invalid. Invalid items go to `rejected`.
    pub(crate) fn parse(delta: wire::ProxyDelta) -> Result<Self, Invalid> {
        let mut change = Change {
            version: delta.version,
            revision: field::present(delta.revision, "revision")?,
            full: delta.full,
            origins: delta.origins.map(origins),
            mtls: Mtls::told(delta.mtls),
            gateway_drain: delta.gateway_drain_s,
            ..Change::default()
        };
        for (at, message) in delta.upserts.into_iter().enumerate() {
            let key = item_key(&message);
            match item(message.clone()) {
                Ok((key, item)) => change.upserts.push((key, item, message)),
                Err(e) => change.refused.push((key, e.within(&format!("upserts[{at}]")))),
            }
        }
        for (at, message) in delta.deletes.into_iter().enumerate() {
            change.deletes.push(key(message).map_err(|e| e.within(&format!("deletes[{at}]")))?);
        }
        Ok(change)
    }
}

/// The items that were rejected. Each stays until a later delta replaces or deletes it.
#[derive(Debug, Default)]
pub(crate) struct Refused(BTreeMap<Option<Key>, Invalid>);

impl Refused {
    /// Updates the set from a delta.
    pub(crate) fn follow(&mut self, change: &Change) {
        if change.full {
            self.0.clear();
        }
        for key in change.upserts.iter().map(|(key, ..)| key).chain(&change.deletes) {
            self.0.remove(&Some(key.clone()));
        }
        self.0.extend(change.refused.iter().cloned());
    }

    /// The rejections as one bounded text; empty if there are none.
    pub(crate) fn error(&self) -> String {
        let mut text = String::new();
        for invalid in self.0.values().take(8) {
            text.push_str(&format!("{invalid}; "));
        }
        if self.0.len() > 8 {
            text.push_str(&format!("and {} more", self.0.len() - 8));
        }
        text.trim_end_matches("; ").chars().take(2000).collect()
    }
}

/// The key of a possibly invalid item, so that its previous version can be deleted.
fn item_key(message: &wire::ProxyItem) -> Option<Key> {
    use wire::proxy_item::Kind;
    let service = |s: &Option<sealane_proto::types::v1::ServiceKey>| {
        field::present::<ServiceKey>(s.clone(), "service").ok()
    };
    match message.kind.as_ref()? {
        Kind::Outbound(o) => service(&o.import.as_ref()?.service).map(Key::Outbound),
        Kind::Inbound(i) => service(&i.service).map(Key::Inbound),
        Kind::Peer(p) => ClusterName::parse(&p.name).ok().map(Key::Peer),
    }
}

fn key(message: wire::ProxyItemKey) -> Result<Key, Invalid> {
    use wire::proxy_item_key::Kind;
    match message.kind {
        Some(Kind::Outbound(service)) => Ok(Key::Outbound(field::inner(service, "outbound")?)),
        Some(Kind::Inbound(service)) => Ok(Key::Inbound(field::inner(service, "inbound")?)),
        Some(Kind::Peer(name)) => Ok(Key::Peer(field::name(&name, "peer")?)),
        None => Err(Invalid::new("kind", "is missing, or comes from a newer version")),
    }
}

fn item(message: wire::ProxyItem) -> Result<(Key, Item), Invalid> {
    use wire::proxy_item::Kind;
    match message.kind {
        Some(Kind::Outbound(o)) => outbound(o).map_err(|e| e.within("outbound")),
        Some(Kind::Inbound(i)) => inbound(i).map_err(|e| e.within("inbound")),
        Some(Kind::Peer(p)) => peer(p).map_err(|e| e.within("peer")),
        None => Err(Invalid::new("kind", "is missing, or comes from a newer version")),
    }
}

fn outbound(message: wire::Outbound) -> Result<(Key, Item), Invalid> {
    let import: Import = field::present(message.import, "import")?;
    let addresses =
        message.addresses.iter().map(|a| field::address(a, "addresses")).collect::<Result<Vec<_>, _>>()?;
    // An older agent omits the field. An unknown value from a newer agent must not fail connections.
    let traffic = Traffic::from_number(message.traffic, "traffic").unwrap_or_default();
    let doors = doors(&import.service, message.gateway_ports)?;
    let key = Key::Outbound(import.service.clone());
    Ok((key, Item::Outbound(OutboundItem { import, addresses, traffic, doors })))
}

fn doors(
    service: &ServiceKey,
    messages: Vec<wire::GatewayPort>,
) -> Result<BTreeMap<u16, Arc<Door>>, Invalid> {
    let mut doors = BTreeMap::new();
    for wire::GatewayPort { port, listen, endpoint } in messages {
        let listen = field::port(listen, "gateway_ports.listen")?;
        let endpoint = Some(endpoint).filter(|e| !e.is_empty());
        let door = Door {
            service: service.clone(),
            port: field::port(port, "gateway_ports.port")?,
            endpoint: field::optional_name(endpoint.as_deref(), "gateway_ports.endpoint")?,
        };
        if doors.insert(listen, Arc::new(door)).is_some() {
            return Err(Invalid::new("gateway_ports", format!("lists port {listen} twice")));
        }
    }
    Ok(doors)
}

/// Parses origins. An address with an invalid workload is deleted, so that its callers are not taken for the previous owner.
fn origins(message: wire::Origins) -> Told {
    let address = |bytes: &[u8]| field::address(bytes, "origins.address").map(|ip| ip.to_canonical());
    let mut told = Told { watched: message.watched, ..Told::default() };
    told.deletes = message.deletes.iter().filter_map(|bytes| address(bytes).ok()).collect();
    for origin in message.upserts {
        let Ok(address) = address(&origin.address) else {
            tracing::warn!("the agent sent an invalid origin address");
            continue;
        };
        match origin.workload.map(workload).transpose() {
            Ok(workload) => told.upserts.push((address, workload)),
            Err(error) => {
                tracing::warn!(%address, %error, "the agent sent an invalid workload");
                told.deletes.push(address);
            }
        }
    }
    told
}

fn workload(message: wire::Workload) -> Result<Workload, Invalid> {
    Ok(Workload {
        namespace: field::name(&message.namespace, "workload.namespace")?,
        account: field::name(&message.service_account, "workload.service_account")?,
    })
}

fn inbound(message: wire::Inbound) -> Result<(Key, Item), Invalid> {
    let service: ServiceKey = field::present(message.service, "service")?;
    let access = message.access.into_iter().map(policy).collect::<Result<Vec<_>, _>>()?;
    let mut ports = BTreeMap::new();
    for port in message.ports {
        let number = field::port(port.port, "ports.port")?;
        let targets = port.targets.into_iter().map(|t| target(t, &access)).collect::<Result<Vec<_>, _>>()?;
        if ports.insert(number, targets).is_some() {
            return Err(Invalid::new("ports", format!("lists port {number} twice")));
        }
    }
    let importers = field::names(&message.importers, "importers")?;
    let carries = if message.without_sessions { Carries::Single } else { Carries::Sessions };
    let item = InboundItem { service: service.clone(), ports, importers, carries };
    Ok((Key::Inbound(service), Item::Inbound(item)))
}

/// Parses a policy. An unknown mode rejects the whole service, since dropping only the policy would allow every caller.
fn policy(message: wire::AccessPolicy) -> Result<Arc<Policy>, Invalid> {
    let mode = match wire::AccessMode::try_from(message.mode) {
        Ok(wire::AccessMode::Enforce) => Mode::Enforce,
        Ok(wire::AccessMode::Audit) => Mode::Audit,
        Ok(wire::AccessMode::Unspecified) | Err(_) => {
            let rule = format!("is not known to this proxy: upgrade the proxy (policy {})", message.name);
            return Err(Invalid::new("access.mode", rule));
        }
    };
    let rule = |rule: wire::AccessRule| {
        let wire::AccessRule { identities, clusters, namespaces, ports } = rule;
        Rule { identities, clusters, namespaces, ports }
    };
    Ok(Arc::new(Policy { name: message.name, mode, rules: message.rules.into_iter().map(rule).collect() }))
}

fn target(message: wire::InboundTarget, policies: &[Arc<Policy>]) -> Result<TargetItem, Invalid> {
    let policy = |at: &u32| {
        let policy = usize::try_from(*at).ok().and_then(|at| policies.get(at));
        policy.cloned().ok_or_else(|| Invalid::new("targets.access", format!("names no policy: {at}")))
    };
    Ok(TargetItem {
        access: message.access.iter().map(policy).collect::<Result<_, _>>()?,
        endpoint: field::name(&message.endpoint, "targets.endpoint")?,
        address: field::address(&message.address, "targets.address")?,
        app_port: field::port(message.app_port, "targets.app_port")?,
        inbound_port: field::optional_port(message.inbound_port, "targets.inbound_port")?,
        ready: message.ready,
    })
}

fn peer(message: wire::TrustedPeer) -> Result<(Key, Item), Invalid> {
    let name: ClusterName = field::name(&message.name, "name")?;
    let peer = PeerItem {
        name: name.clone(),
        trust_domain: field::name(&message.trust_domain, "trust_domain")?,
        bundle: field::optional(message.bundle, "bundle")?,
        exports_to_us: message.exports_to_us,
        imports_from_us: message.imports_from_us,
        probes: field::list(message.probes, "probes")?,
        own: message.own,
    };
    if peer.bundle.as_ref().is_some_and(|b| b.trust_domain != peer.trust_domain) {
        return Err(Invalid::new("bundle.trust_domain", "is not the peer's own trust domain"));
    }
    Ok((Key::Peer(name), Item::Peer(peer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A service whose only target refers to a policy.
    fn guarded(mode: i32, access: u32) -> wire::ProxyItem {
        let policy = wire::AccessPolicy { name: "shop/callers".to_owned(), mode, rules: Vec::new() };
        let target = wire::InboundTarget {
            endpoint: "e-aaaaaaaaaaaaa".to_owned(),
            address: vec![127, 0, 0, 1],
            app_port: 8080,
            access: vec![access],
            ..Default::default()
        };
        let service = sealane_proto::types::v1::ServiceKey { namespace: "shop".into(), name: "cart".into() };
        let inbound = wire::Inbound {
            service: Some(service),
            ports: vec![wire::InboundPort { port: 80, name: "http".to_owned(), targets: vec![target] }],
            access: vec![policy],
            ..Default::default()
        };
        wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Inbound(inbound)) }
    }

    #[test]
    fn a_policy_that_is_not_understood_takes_its_service_out_of_use() {
        let parse = |mode, access| {
            let revision = Some(Default::default());
            let upserts = vec![guarded(mode, access)];
            let change = Change::parse(wire::ProxyDelta { revision, upserts, ..Default::default() }).unwrap();
            let refused = change.refused.into_iter().map(|(key, invalid)| (key, invalid.to_string()));
            (change.upserts.len(), refused.collect::<Vec<_>>())
        };
        let enforce = wire::AccessMode::Enforce.into();
        assert_eq!(parse(enforce, 0), (1, vec![]));
        let key = || Some(Key::Inbound(ServiceKey::parse("shop/cart").unwrap()));
        let unknown = "upserts[0].inbound.access.mode: is not known to this proxy: upgrade the proxy (policy \
                       shop/callers)";
        for mode in [0, 99] {
            assert_eq!(parse(mode, 0), (0, vec![(key(), unknown.to_owned())]));
        }
        let missing = "upserts[0].inbound.targets.access: names no policy: 1";
        assert_eq!(parse(enforce, 1), (0, vec![(key(), missing.to_owned())]));
    }

    #[test]
    fn what_is_not_in_use_is_told_until_something_else_is_said_of_it() {
        let key = |name: &str| Key::Outbound(ServiceKey::parse(name).unwrap());
        let refusal = |name: &str| (Some(key(name)), Invalid::new("ports", "are bad"));
        let mut refused = Refused::default();
        refused.follow(&Change { refused: vec![refusal("shop/a"), refusal("shop/b")], ..Change::default() });
        assert_eq!(refused.error(), "ports: are bad; ports: are bad");
        refused.follow(&Change::default());
        assert_eq!(refused.error(), "ports: are bad; ports: are bad", "a mere revision changes nothing");
        refused.follow(&Change { deletes: vec![key("shop/a")], ..Change::default() });
        assert_eq!(refused.error(), "ports: are bad");
        refused.follow(&Change { full: true, ..Change::default() });
        assert_eq!(refused.error(), "");
    }
}
