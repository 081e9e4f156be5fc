//! Parses the agent's config items. An item is parsed whole, or rejected with the name of the invalid field.

mod access;
mod egress;
pub(crate) mod ingress;
pub(crate) mod local;

use crate::authz::mtls::MtlsMode;
use crate::authz::rate_limit::RateLimit;
use crate::config::cluster_addresses::ClusterAddresses;
use crate::config::exit::ExitConfig;
use crate::config::snapshot::GatewayPortTarget;
use crate::config::workload_index::{OriginsUpdate, SourceWorkload};
use crate::tls::server::MultiplexMode;
use bytes::Bytes;
use local::{LocalItem, MeshItem};
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::model::foreign::{ForeignRoots, ForeignUpstream};
use sealane_core::model::service::TrafficPolicy;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{ClusterName, EndpointId, ServiceKey, TrustDomain};
use sealane_core::state::NamespaceGrant;
use sealane_core::time::Revision;
use sealane_core::view::Import;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::{WireEnum, field};
use sealane_proto::{InvalidMessage, required_features};
use sealane_route::access::AccessTable;
use sealane_route::drain::PortDrain;
use sealane_route::egress::EgressTable;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The key of a config item.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConfigKey {
    /// The key of an imported service.
    Outbound(ServiceKey),
    /// The key of a service that this proxy serves.
    Inbound(ServiceKey),
    /// A peer cluster.
    Peer(ClusterName),
    /// A subscribed address of the proxy's own cluster.
    Local(IpAddr),
}

/// A config item.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ConfigItem {
    /// An import.
    Outbound(OutboundItem),
    /// A service that we serve.
    Inbound(InboundItem),
    /// A peer cluster.
    Peer(PeerItem),
    /// A subscribed address of the proxy's own cluster.
    Local(IpAddr, LocalItem),
}

/// The configuration of an imported service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OutboundItem {
    /// The import, as the federation server computed it for this cluster.
    pub(crate) import: Import,
    /// The import's virtual IP addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// The traffic policy: which endpoints callers prefer.
    pub(crate) traffic: TrafficPolicy,
    /// The import's gateway ports, by listen port.
    pub(crate) gateway_ports: BTreeMap<u16, Arc<GatewayPortTarget>>,
    /// Whether HTTP ports are balanced by the request even if the caller is not a meshed pod.
    pub(crate) by_request: bool,
    /// The routes and the TrafficPolicy.
    pub(crate) routing: Option<Arc<local::RoutingItem>>,
    /// Set for a ForeignService.
    pub(crate) foreign: Option<Box<ForeignUpstream>>,
    /// The drains that move calls, by Service port.
    pub(crate) drains: Box<[(u16, PortDrain)]>,
    /// What concerns only the local Service that is merged with this import.
    pub(crate) local_name: Option<Box<local::LocalNameItem>>,
}

/// The configuration of a service that this proxy serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InboundItem {
    /// The service's namespace and name.
    pub(crate) service: ServiceKey,
    /// The endpoints that serve each port of the service.
    pub(crate) ports: BTreeMap<u16, Vec<TargetItem>>,
    /// The clusters that may call the service.
    pub(crate) importers: BTreeSet<ClusterName>,
    /// Whether the service is headless.
    pub(crate) is_headless: bool,
    /// Whether callers may multiplex their connections over HTTP/2 sessions.
    pub(crate) multiplex_mode: MultiplexMode,
    /// The patterns of the foreign identities that may call the service.
    pub(crate) foreign_callers: Vec<String>,
    /// The ports that declare HTTP/2.
    pub(crate) http2_ports: BTreeSet<u16>,
    /// Set if the service requires an AccessPolicy.
    pub(crate) required_policy: Option<wire::RequiredPolicy>,
}

impl InboundItem {
    /// The name of the required AccessPolicy, if this cluster lacks it.
    pub(crate) fn missing_policy(&self) -> Option<&str> {
        self.required_policy
            .as_ref()
            .filter(|required| required.is_missing)
            .map(|required| required.name.as_str())
    }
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
    /// The name by which a gateway can ask for the policies of the endpoint's pod.
    pub(crate) pod: Option<Arc<str>>,
    /// The access policies that apply to the endpoint.
    pub(crate) access: AccessTable,
    /// Set if the endpoint stands for the outside hosts of an exit.
    pub(crate) exit: Option<Arc<ExitConfig>>,
    /// The rate limit of the endpoint's port.
    pub(crate) rate_limit: Option<Arc<RateLimit>>,
}

/// A peer cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerItem {
    /// The peer cluster's name.
    pub(crate) name: ClusterName,
    /// The peer cluster's trust domain.
    pub(crate) trust_domain: TrustDomain,
    /// The peer's root certificates.
    pub(crate) bundle: Option<Bundle>,
    /// Whether this cluster imports from the peer.
    pub(crate) exports_to_us: bool,
    /// Whether the peer imports from this cluster.
    pub(crate) imports_from_us: bool,
    /// The gateway addresses at which the peer cluster is probed.
    pub(crate) probes: Vec<GatewayAddress>,
    /// Whether this peer is the proxy's own cluster.
    pub(crate) own: bool,
    /// The roots, if the peer is a foreign mesh.
    pub(crate) foreign: Option<ForeignRoots>,
    /// The namespaces whose identities the proxy accepts from the peer.
    pub(crate) identities: NamespaceGrant,
}

/// A parsed delta, including the items that were rejected.
#[derive(Debug, Default)]
pub(crate) struct ConfigDelta {
    /// The agent's config version after this delta.
    pub(crate) version: u64,
    /// The revision of the cluster's view from which the agent built this delta.
    pub(crate) revision: Revision,
    /// Whether this is a full delta, which deletes all items that it does not contain.
    pub(crate) full: bool,
    /// How the proxy's own pod treats plaintext callers.
    pub(crate) mtls: MtlsMode,
    /// The policies of a sidecar's own pod. Older agents do not send them.
    pub(crate) own_access: Option<AccessTable>,
    /// The EgressPolicies of the proxy's pod; `None` if they are unchanged.
    pub(crate) egress: Option<Arc<EgressTable>>,
    /// The policies of the pods that a gateway has asked for, by pod.
    pub(crate) unlisted_access: BTreeMap<String, AccessTable>,
    /// The drain time in seconds that every gateway of our cluster guarantees, if all of them report one.
    pub(crate) gateway_drain: Option<u32>,
    /// The configuration for local calls, while the proxy's pod is meshed.
    pub(crate) mesh: Option<MeshItem>,
    /// Whether `mesh` is the last known configuration, because the agent sent none. Cached local destinations then stay.
    pub(crate) keeps_last_mesh: bool,
    /// The addresses of the cluster; `None` if they are unchanged.
    pub(crate) cluster_addresses: Option<Arc<ClusterAddresses>>,
    /// All local Services that policies name as authorizers; `None` if they are unchanged.
    pub(crate) authorizers: Option<Vec<local::LocalServiceItem>>,
    /// All items of an ingress's Gateway; `None` if they are unchanged.
    pub(crate) ingress: Option<ingress::IngressItems>,
    /// New and changed items, with their original messages.
    pub(crate) upserts: Vec<(ConfigKey, ConfigItem, wire::ProxyItem)>,
    /// New and changed imports that stay encoded until their first use. They are valid, and not in `upserts`.
    pub(crate) imports: BTreeMap<ServiceKey, Bytes>,
    /// The keys of the config items that this delta deletes.
    pub(crate) deletes: Vec<ConfigKey>,
    /// The config items that failed to parse. They are treated as deleted, and the rest of the delta is applied.
    pub(crate) rejected: Vec<(Option<ConfigKey>, InvalidMessage)>,
    /// Changes to the mapping of source addresses to workloads, if any.
    pub(crate) origins: Option<OriginsUpdate>,
}

impl ConfigDelta {
    /// Parses a delta.
    ///
    /// # Errors
    /// Fails if the revision or a deleted key is invalid, or a policy requires an unknown feature. Invalid items go to `rejected`.
    pub(crate) fn parse(delta: wire::ProxyDelta) -> Result<Self, InvalidMessage> {
        let is_unknown = |feature: &&str| !required_features::SUPPORTED.contains(feature);
        if let Some(feature) = required_features::of_delta(&delta).into_iter().find(is_unknown) {
            let rule = format!("{feature} is not known to this proxy: upgrade the proxy");
            return Err(InvalidMessage::new("access.required_features", rule));
        }
        let mut change = ConfigDelta {
            version: delta.version,
            revision: field::required(delta.revision, "revision")?,
            full: delta.full,
            origins: delta.origins.map(origins),
            mtls: MtlsMode::from_wire(delta.mtls),
            own_access: delta.own_access.map(access::own),
            egress: delta.own_egress.map(egress::table),
            unlisted_access: delta.unlisted_access.map(access::unlisted).unwrap_or_default(),
            gateway_drain: delta.gateway_drain_s,
            mesh: delta.mesh.map(local::mesh),
            ..ConfigDelta::default()
        };
        match delta.cluster_addresses.or(delta.full.then(Default::default)).map(local::cluster_addresses) {
            Some(Ok(addresses)) => change.cluster_addresses = Some(Arc::new(addresses)),
            Some(Err(e)) => change.rejected.push((None, e.within("cluster_addresses"))),
            None => {}
        }
        change.authorizers = (delta.full || delta.authorizers.is_some()).then(Vec::new);
        for message in delta.authorizers.into_iter().flat_map(|all| all.services) {
            match local::service(message) {
                Ok(service) => change.authorizers.get_or_insert_default().push(service),
                Err(e) => change.rejected.push((None, e.within("authorizers"))),
            }
        }
        for (at, message) in delta.upserts.into_iter().enumerate() {
            let key = item_key(&message);
            match item(message.clone()) {
                Ok((key, item)) => change.upserts.push((key, item, message)),
                Err(e) => change.rejected.push((key, e.within(&format!("upserts[{at}]")))),
            }
        }
        for (at, message) in delta.deletes.into_iter().enumerate() {
            change.deletes.push(deleted_key(message).map_err(|e| e.within(&format!("deletes[{at}]")))?);
        }
        Ok(change)
    }

    /// The keys of all new and changed items.
    pub(crate) fn upserted_keys(&self) -> impl Iterator<Item = ConfigKey> {
        let imports = self.imports.keys().cloned().map(ConfigKey::Outbound);
        self.upserts.iter().map(|(key, ..)| key.clone()).chain(imports)
    }

    /// Makes this delta keep the last mesh configuration and all cached local destinations.
    pub(crate) fn keep_last_mesh(&mut self, last: wire::MeshConfig) {
        (self.mesh, self.keeps_last_mesh) = (Some(local::mesh(last)), true);
        self.upserts.retain(|(key, ..)| !matches!(key, ConfigKey::Local(_)));
        self.deletes.retain(|key| !matches!(key, ConfigKey::Local(_)));
        self.rejected.retain(|(key, _)| !matches!(key, Some(ConfigKey::Local(_))));
    }
}

/// The items that were rejected. Each stays until a later delta replaces or deletes it.
#[derive(Debug, Default)]
pub(crate) struct RejectedItems(BTreeMap<Option<ConfigKey>, InvalidMessage>);

impl RejectedItems {
    /// Updates the set of rejected config items from a delta.
    pub(crate) fn update(&mut self, change: &ConfigDelta) {
        if change.full {
            self.0.clear();
        }
        for key in change.upserted_keys().chain(change.deletes.iter().cloned()) {
            self.0.remove(&Some(key));
        }
        self.0.extend(change.rejected.iter().cloned());
    }

    /// The errors of the rejected config items, as one text of bounded length; empty if there are none.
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

/// The address of an item that is a local destination.
pub(crate) fn local_address(message: &wire::ProxyItem) -> Option<IpAddr> {
    match item_key(message)? {
        ConfigKey::Local(address) => Some(address),
        ConfigKey::Outbound(_) | ConfigKey::Inbound(_) | ConfigKey::Peer(_) => None,
    }
}

/// Extracts the key of an item that may be invalid, so that the item's previous version can be deleted.
pub(crate) fn item_key(message: &wire::ProxyItem) -> Option<ConfigKey> {
    use wire::proxy_item::Kind;
    let service = |s: &Option<sealane_proto::types::v1::ServiceKey>| {
        field::required::<ServiceKey>(s.clone(), "service").ok()
    };
    match message.kind.as_ref()? {
        Kind::Outbound(o) => service(&o.import.as_ref()?.service).map(ConfigKey::Outbound),
        Kind::Inbound(i) => service(&i.service).map(ConfigKey::Inbound),
        Kind::Peer(p) => ClusterName::parse(&p.name).ok().map(ConfigKey::Peer),
        Kind::Local(l) => local::address(&l.address, "address").ok().map(ConfigKey::Local),
    }
}

/// Parses the key of a deleted item.
pub(super) fn deleted_key(message: wire::ProxyItemKey) -> Result<ConfigKey, InvalidMessage> {
    use wire::proxy_item_key::Kind;
    match message.kind {
        Some(Kind::Outbound(service)) => Ok(ConfigKey::Outbound(field::inner(service, "outbound")?)),
        Some(Kind::Inbound(service)) => Ok(ConfigKey::Inbound(field::inner(service, "inbound")?)),
        Some(Kind::Peer(name)) => Ok(ConfigKey::Peer(field::name(&name, "peer")?)),
        Some(Kind::Local(address)) => Ok(ConfigKey::Local(local::address(&address, "local")?)),
        None => Err(InvalidMessage::new("kind", "is missing, or comes from a newer version")),
    }
}

fn item(message: wire::ProxyItem) -> Result<(ConfigKey, ConfigItem), InvalidMessage> {
    use wire::proxy_item::Kind;
    match message.kind {
        Some(Kind::Outbound(o)) => {
            let item = outbound(o).map_err(|e| e.within("outbound"))?;
            Ok((ConfigKey::Outbound(item.import.service.clone()), ConfigItem::Outbound(item)))
        }
        Some(Kind::Inbound(i)) => inbound(i).map_err(|e| e.within("inbound")),
        Some(Kind::Peer(p)) => peer(p).map_err(|e| e.within("peer")),
        Some(Kind::Local(l)) => {
            let (address, item) = local::destination(l).map_err(|e| e.within("local"))?;
            Ok((ConfigKey::Local(address), ConfigItem::Local(address, item)))
        }
        None => Err(InvalidMessage::new("kind", "is missing, or comes from a newer version")),
    }
}

pub(super) fn outbound(message: wire::Outbound) -> Result<OutboundItem, InvalidMessage> {
    let import: Import = field::required(message.import, "import")?;
    let addresses =
        message.addresses.iter().map(|a| field::address(a, "addresses")).collect::<Result<Vec<_>, _>>()?;
    // Default the traffic policy: an older agent omits it, and an unknown value from a newer agent must not fail
    // connections.
    let traffic = TrafficPolicy::from_number(message.traffic, "traffic").unwrap_or_default();
    let targets = gateway_ports(&import.service, message.gateway_ports)?;
    let (by_request, routing) = (message.by_request, message.routing.map(local::routing).transpose()?);
    let foreign = field::optional(message.foreign, "foreign")?.map(Box::new);
    let drains = sealane_proto_policy::drain::decode(message.drains)?.into_iter().collect();
    let local_name = local::local_name(message.invalid_export, message.local_name_drains)?;
    Ok(OutboundItem {
        import,
        addresses,
        traffic,
        gateway_ports: targets,
        by_request,
        routing,
        foreign,
        drains,
        local_name,
    })
}

fn gateway_ports(
    service: &ServiceKey,
    messages: Vec<wire::GatewayPort>,
) -> Result<BTreeMap<u16, Arc<GatewayPortTarget>>, InvalidMessage> {
    let mut gateway_ports = BTreeMap::new();
    for wire::GatewayPort { port, listen, endpoint } in messages {
        let listen = field::port(listen, "gateway_ports.listen")?;
        let endpoint = Some(endpoint).filter(|e| !e.is_empty());
        let gateway_port = GatewayPortTarget {
            service: service.clone(),
            port: field::port(port, "gateway_ports.port")?,
            endpoint: field::optional_name(endpoint.as_deref(), "gateway_ports.endpoint")?,
        };
        if gateway_ports.insert(listen, Arc::new(gateway_port)).is_some() {
            return Err(InvalidMessage::new("gateway_ports", format!("lists port {listen} twice")));
        }
    }
    Ok(gateway_ports)
}

/// Parses the mapping of source addresses to workloads. An address with an invalid workload is deleted, so that its callers
/// are not mistaken for the address's previous owner.
fn origins(message: wire::Origins) -> OriginsUpdate {
    let address = |bytes: &[u8]| field::address(bytes, "origins.address").map(|ip| ip.to_canonical());
    let mut update = OriginsUpdate { watched: message.watched, ..OriginsUpdate::default() };
    update.deletes = message.deletes.iter().filter_map(|bytes| address(bytes).ok()).collect();
    for origin in message.upserts {
        let Ok(address) = address(&origin.address) else {
            tracing::warn!("the agent sent an invalid origin address");
            continue;
        };
        match origin.workload.map(workload).transpose() {
            Ok(workload) => update.upserts.push((address, workload)),
            Err(error) => {
                tracing::warn!(%address, %error, "the agent sent an invalid workload");
                update.deletes.push(address);
            }
        }
    }
    update
}

fn workload(message: wire::Workload) -> Result<SourceWorkload, InvalidMessage> {
    Ok(SourceWorkload {
        namespace: field::name(&message.namespace, "workload.namespace")?,
        account: field::name(&message.service_account, "workload.service_account")?,
    })
}

fn inbound(message: wire::Inbound) -> Result<(ConfigKey, ConfigItem), InvalidMessage> {
    let service: ServiceKey = field::required(message.service, "service")?;
    let access = access::table(message.access)?;
    let is_http2 = message.ports.iter().any(|port| port.http2);
    let exit =
        message.exit.map(|exit| ExitConfig::from_wire(exit, &service, is_http2)).transpose()?.map(Arc::new);
    let (mut ports, mut http2_ports) = (BTreeMap::new(), BTreeSet::new());
    for port in message.ports {
        let number = field::port(port.port, "ports.port")?;
        http2_ports.extend(port.http2.then_some(number));
        let limit = RateLimit::from_wire(port.rate_limit);
        let targets = port
            .targets
            .into_iter()
            .map(|t| target(t, &access, limit.clone(), exit.clone()))
            .collect::<Result<Vec<_>, _>>()?;
        if ports.insert(number, targets).is_some() {
            return Err(InvalidMessage::new("ports", format!("lists port {number} twice")));
        }
    }
    let importers = field::names(&message.importers, "importers")?;
    let multiplex_mode =
        if message.without_sessions { MultiplexMode::Dedicated } else { MultiplexMode::Sessions };
    let foreign_callers = message.foreign_callers;
    let item = InboundItem {
        service: service.clone(),
        ports,
        importers,
        is_headless: message.headless,
        multiplex_mode,
        foreign_callers,
        http2_ports,
        required_policy: message.required_policy,
    };
    Ok((ConfigKey::Inbound(service), ConfigItem::Inbound(item)))
}

fn target(
    message: wire::InboundTarget,
    policies: &AccessTable,
    rate_limit: Option<Arc<RateLimit>>,
    exit: Option<Arc<ExitConfig>>,
) -> Result<TargetItem, InvalidMessage> {
    Ok(TargetItem {
        access: access::select(policies, &message.access)?,
        pod: message.pod.map(Arc::from),
        endpoint: field::name(&message.endpoint, "targets.endpoint")?,
        address: field::address(&message.address, "targets.address")?,
        app_port: field::port(message.app_port, "targets.app_port")?,
        inbound_port: field::optional_port(message.inbound_port, "targets.inbound_port")?,
        // An exit is sent as not ready, for the gateways that do not know exits.
        ready: message.ready || exit.is_some(),
        exit,
        rate_limit,
    })
}

fn peer(message: wire::TrustedPeer) -> Result<(ConfigKey, ConfigItem), InvalidMessage> {
    let name: ClusterName = field::name(&message.name, "name")?;
    let peer = PeerItem {
        name: name.clone(),
        trust_domain: field::name(&message.trust_domain, "trust_domain")?,
        bundle: field::optional(message.bundle, "bundle")?,
        exports_to_us: message.exports_to_us,
        imports_from_us: message.imports_from_us,
        probes: field::list(message.probes, "probes")?,
        own: message.own,
        identities: field::identity_patterns(message.identities),
        foreign: field::optional(message.foreign, "foreign")?,
    };
    if peer.bundle.as_ref().is_some_and(|b| b.trust_domain != peer.trust_domain) {
        return Err(InvalidMessage::new("bundle.trust_domain", "is not the peer's own trust domain"));
    }
    Ok((ConfigKey::Peer(name), ConfigItem::Peer(peer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an inbound service whose only endpoint refers to an access policy.
    fn guarded(mode: i32, access: u32) -> wire::ProxyItem {
        let policy = wire::AccessPolicy { name: "shop/callers".to_owned(), mode, ..Default::default() };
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
            ports: vec![wire::InboundPort {
                port: 80,
                name: "http".to_owned(),
                targets: vec![target],
                rate_limit: None,
                http2: false,
            }],
            access: vec![policy],
            ..Default::default()
        };
        wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Inbound(inbound)) }
    }

    #[test]
    fn unknown_policy_rejects_its_service() {
        let parse = |mode, access| {
            let revision = Some(Default::default());
            let upserts = vec![guarded(mode, access)];
            let change =
                ConfigDelta::parse(wire::ProxyDelta { revision, upserts, ..Default::default() }).unwrap();
            let refused = change.rejected.into_iter().map(|(key, invalid)| (key, invalid.to_string()));
            (change.upserts.len(), refused.collect::<Vec<_>>())
        };
        let enforce = wire::AccessMode::Enforce.into();
        assert_eq!(parse(enforce, 0), (1, vec![]));
        let key = || Some(ConfigKey::Inbound(ServiceKey::parse("shop/cart").unwrap()));
        let unknown = "upserts[0].inbound.access.mode: is not known to this proxy: upgrade the proxy (policy \
                       shop/callers)";
        for mode in [0, 99] {
            assert_eq!(parse(mode, 0), (0, vec![(key(), unknown.to_owned())]));
        }
        let missing = "upserts[0].inbound.targets.access: names no policy: 1";
        assert_eq!(parse(enforce, 1), (0, vec![(key(), missing.to_owned())]));
    }

    #[test]
    fn rejected_item_is_reported_until_replaced() {
        let key = |name: &str| ConfigKey::Outbound(ServiceKey::parse(name).unwrap());
        let refusal = |name: &str| (Some(key(name)), InvalidMessage::new("ports", "are bad"));
        let mut refused = RejectedItems::default();
        refused.update(&ConfigDelta {
            rejected: vec![refusal("shop/a"), refusal("shop/b")],
            ..ConfigDelta::default()
        });
        assert_eq!(refused.error(), "ports: are bad; ports: are bad");
        refused.update(&ConfigDelta::default());
        assert_eq!(refused.error(), "ports: are bad; ports: are bad", "a mere revision changes nothing");
        refused.update(&ConfigDelta { deletes: vec![key("shop/a")], ..ConfigDelta::default() });
        assert_eq!(refused.error(), "ports: are bad");
        refused.update(&ConfigDelta { full: true, ..ConfigDelta::default() });
        assert_eq!(refused.error(), "");
    }
}
