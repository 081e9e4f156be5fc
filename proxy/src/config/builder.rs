//! Builds snapshots from config items. Only the parts that a change affects are rebuilt. Per-endpoint state (health, load)
//! survives the change.

mod gateway_ports;

use super::items::{Change, InboundItem, Item, Key, OutboundItem, PeerItem, TargetItem};
use crate::authz::peer::Peer;
use crate::authz::policy::Mtls;
use crate::authz::{Admits, Domains};
use crate::balance::{Health, Strangers, picker};
use crate::config::app_protocol;
use crate::config::snapshot::{
    Choice, Dial, Inbound, Outbound, OutboundPort, Place, SHARE, Snapshot, Unusable, Via, gateway_identity,
    share, tls_name,
};
use crate::session::pool::Shelf;
use crate::tls;
use crate::tls::expected_peer::Answerer;
use crate::tls::server::Admission;
use gateway_ports::Doors;
use imbl::OrdMap;
use rustls::pki_types::CertificateDer;
use sealane_core::apply::MAX_PROBES;
use sealane_core::compute::reachability::{self, Door};
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost, Locality};
use sealane_core::model::service::{Port, Protocol, ServiceType, SessionAffinity, Traffic, Turn};
use sealane_core::name::{ClusterName, EndpointId, ServiceKey};
use sealane_core::net::sni::{self, ServerName, Target};
use sealane_core::time::Revision;
use sealane_core::view::{Answered, Candidate, MILLI, Path};
use sealane_trust::bundle::Bundle;
use sealane_trust::tls::Identity;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};
use tokio_util::sync::CancellationToken;

/// The cache size below which unused entries are not swept.
const SWEEP: usize = 256;

type HealthKey = (String, ClusterName, ServiceKey, u16);
type DialKey = (ClusterName, BTreeSet<SpiffeId>, Answerer);
type ShelfKey = (GatewayAddress, Target, BTreeSet<SpiffeId>, Answerer);

/// Holds the config items, and builds snapshots from them.
#[derive(Debug)]
pub(crate) struct Builder {
    identity: Identity,
    cluster: Option<ClusterName>,
    on_kubernetes: bool,
    /// This proxy's region and zone.
    locality: Locality,
    /// Whether the locality changed since the choices were built.
    moved: bool,
    version: u64,
    revision: Revision,
    mtls: Mtls,
    gateway_drain: Option<u32>,
    outbound_items: BTreeMap<ServiceKey, OutboundItem>,
    inbound_items: BTreeMap<ServiceKey, InboundItem>,
    outbound: OrdMap<ServiceKey, Arc<Outbound>>,
    inbound: OrdMap<ServiceKey, Arc<Inbound>>,
    peers: OrdMap<ClusterName, Arc<Peer>>,
    by_socket: OrdMap<SocketAddr, ServiceKey>,
    domains: Arc<Domains>,
    probe_tls: Option<Arc<rustls::ServerConfig>>,
    /// The imports that claim each address. An agent assigns an address to one import; on a conflict the first by name wins.
    claims: BTreeMap<SocketAddr, BTreeSet<ServiceKey>>,
    doors: Doors,
    dials: BTreeMap<DialKey, Weak<rustls::ClientConfig>>,
    /// Each session pool, with its TLS configuration. New roots need new sessions.
    shelves: BTreeMap<ShelfKey, (Weak<Shelf>, Weak<rustls::ClientConfig>)>,
    health: BTreeMap<HealthKey, Weak<Health>>,
    loads: BTreeMap<SocketAddr, Weak<AtomicU32>>,
    /// The pre-authentication connection limiters, keyed by application address.
    strangers: BTreeMap<SocketAddr, Weak<Strangers>>,
    /// The cache size at which unused entries are next swept.
    sweep_at: usize,
}

impl Builder {
    /// Creates a builder without items.
    pub(crate) fn new(identity: Identity) -> Self {
        Builder {
            identity,
            cluster: None,
            on_kubernetes: false,
            locality: Locality::default(),
            moved: false,
            version: 0,
            revision: Revision::default(),
            mtls: Mtls::default(),
            gateway_drain: None,
            outbound_items: BTreeMap::new(),
            inbound_items: BTreeMap::new(),
            outbound: OrdMap::new(),
            inbound: OrdMap::new(),
            peers: OrdMap::new(),
            by_socket: OrdMap::new(),
            domains: Arc::default(),
            probe_tls: None,
            claims: BTreeMap::new(),
            doors: Doors::default(),
            dials: BTreeMap::new(),
            shelves: BTreeMap::new(),
            health: BTreeMap::new(),
            loads: BTreeMap::new(),
            strangers: BTreeMap::new(),
            sweep_at: SWEEP,
        }
    }

    /// Sets this proxy's cluster.
    pub(crate) fn welcome(&mut self, cluster: ClusterName) {
        self.cluster = Some(cluster);
    }

    /// Sets whether the cluster is a Kubernetes cluster.
    pub(crate) fn settle(&mut self, on_kubernetes: bool) {
        self.on_kubernetes = on_kubernetes;
    }

    /// Sets this proxy's locality.
    pub(crate) fn stand(&mut self, locality: Locality) {
        self.moved |= self.locality != locality;
        self.locality = locality;
    }

    /// Applies a delta atomically, and terminates the connections of removed clusters.
    pub(crate) fn apply(&mut self, change: Change) -> Snapshot {
        (self.version, self.revision) = (change.version, change.revision);
        (self.mtls, self.gateway_drain) = (change.mtls, change.gateway_drain);
        let mut dirty = Dirty::default();
        if change.full {
            self.drop_unnamed(&change, &mut dirty);
        }
        let refused = change.refused.into_iter().filter_map(|(key, _)| key);
        for key in change.deletes.into_iter().chain(refused) {
            self.delete(&key, &mut dirty);
        }
        for (_, item, _) in change.upserts {
            self.upsert(item, &mut dirty);
        }
        self.rebuild(&dirty);
        self.snapshot()
    }

    fn drop_unnamed(&mut self, change: &Change, dirty: &mut Dirty) {
        let named: BTreeSet<&Key> = change.upserts.iter().map(|(key, ..)| key).collect();
        let outbound = self.outbound_items.keys().cloned().map(Key::Outbound);
        let inbound = self.inbound_items.keys().cloned().map(Key::Inbound);
        let peers = self.peers.keys().cloned().map(Key::Peer);
        let gone: Vec<Key> = outbound.chain(inbound).chain(peers).filter(|k| !named.contains(k)).collect();
        for key in gone {
            self.delete(&key, dirty);
        }
    }

    fn delete(&mut self, key: &Key, dirty: &mut Dirty) {
        match key {
            Key::Outbound(service) => {
                self.outbound_items.remove(service);
                self.set_outbound(service, None);
            }
            Key::Inbound(service) => {
                self.inbound_items.remove(service);
                self.inbound.remove(service);
            }
            Key::Peer(cluster) => {
                if let Some(peer) = self.peers.remove(cluster) {
                    tracing::info!(%cluster, "closing the connections of a cluster that is no longer a member");
                    peer.gone.cancel();
                    self.dials.retain(|(of, ..), _| of != cluster);
                    dirty.peers = true;
                }
            }
        }
    }

    fn upsert(&mut self, item: Item, dirty: &mut Dirty) {
        match item {
            Item::Outbound(item) => {
                let service = item.import.service.clone();
                if self.outbound_items.get(&service) != Some(&item) {
                    self.outbound_items.insert(service.clone(), item);
                    dirty.outbound.insert(service);
                }
            }
            Item::Inbound(item) => {
                let service = item.service.clone();
                if self.inbound_items.get(&service) != Some(&item) {
                    self.inbound_items.insert(service.clone(), item);
                    dirty.inbound.insert(service);
                }
            }
            Item::Peer(item) => self.upsert_peer(item, dirty),
        }
    }

    fn upsert_peer(&mut self, item: PeerItem, dirty: &mut Dirty) {
        let former = self.peers.get(&item.name).filter(|p| p.trust_domain == item.trust_domain);
        if let Some(stranger) = self.peers.get(&item.name).filter(|p| p.trust_domain != item.trust_domain) {
            // A new cluster reuses the name of a removed one.
            stranger.gone.cancel();
        }
        let bundle = item.bundle.as_ref().and_then(bundle);
        let same_bundle = former.is_some_and(|f| f.bundle == bundle);
        let gone = former.map_or_else(CancellationToken::new, |f| f.gone.clone());
        if !same_bundle {
            self.dials.retain(|(of, ..), _| *of != item.name);
        }
        let peer = Peer {
            name: item.name.clone(),
            trust_domain: item.trust_domain,
            bundle,
            bundle_sequence: item.bundle.map_or(0, |b| b.sequence),
            exports_to_us: item.exports_to_us,
            imports_from_us: item.imports_from_us,
            own: item.own,
            probes: item.probes,
            gone,
        };
        self.peers.insert(item.name, Arc::new(peer));
        dirty.peers = true;
    }

    fn rebuild(&mut self, dirty: &Dirty) {
        if dirty.peers {
            let by_domain = self.peers.values().map(|p| (p.trust_domain.clone(), Arc::clone(p)));
            self.domains = Arc::new(by_domain.collect());
        }
        let outbound: Vec<OutboundItem> = if std::mem::take(&mut self.moved) || dirty.peers {
            self.outbound_items.values().cloned().collect()
        } else {
            dirty.outbound.iter().filter_map(|s| self.outbound_items.get(s)).cloned().collect()
        };
        for item in outbound {
            let built = Arc::new(self.outbound(&item));
            self.set_outbound(&item.import.service, Some(built));
        }
        let inbound: Vec<InboundItem> = if dirty.peers {
            self.inbound_items.values().cloned().collect()
        } else {
            dirty.inbound.iter().filter_map(|s| self.inbound_items.get(s)).cloned().collect()
        };
        for item in inbound {
            let built = Arc::new(self.inbound(&item));
            self.inbound.insert(item.service, built);
        }
        if dirty.peers || self.probe_tls.is_none() {
            let admits = Admits::Known;
            self.probe_tls = Some(tls::server::config(&self.identity, Arc::clone(&self.domains), admits));
        }
        self.sweep();
    }

    /// Drops unused cache entries, once they could be as many as the used ones.
    fn sweep(&mut self) {
        let remembered = |b: &Builder| {
            let places = b.health.len().max(b.loads.len()).max(b.strangers.len());
            places.max(b.dials.len()).max(b.shelves.len())
        };
        if remembered(self) < self.sweep_at {
            return;
        }
        self.health.retain(|_, health| health.strong_count() > 0);
        self.loads.retain(|_, load| load.strong_count() > 0);
        self.strangers.retain(|_, strangers| strangers.strong_count() > 0);
        self.dials.retain(|_, dial| dial.strong_count() > 0);
        self.shelves.retain(|_, (shelf, _)| shelf.strong_count() > 0);
        self.sweep_at = SWEEP + 2 * remembered(self);
    }

    fn set_outbound(&mut self, service: &ServiceKey, outbound: Option<Arc<Outbound>>) {
        let sockets = outbound.as_ref().map(|o| o.sockets()).unwrap_or_default();
        let doors = outbound.as_ref().map(|o| o.doors.clone()).unwrap_or_default();
        let former = match outbound {
            Some(outbound) => self.outbound.insert(service.clone(), outbound),
            None => self.outbound.remove(service),
        };
        self.doors.replace(former.as_ref().map(|o| &o.doors), &doors);
        let former = former.map(|o| o.sockets()).unwrap_or_default();
        for socket in former.symmetric_difference(&sockets) {
            let claims = self.claims.entry(*socket).or_default();
            if sockets.contains(socket) {
                claims.insert(service.clone())
            } else {
                claims.remove(service)
            };
            match claims.first() {
                Some(first) if self.by_socket.get(socket) == Some(first) => {}
                Some(first) => drop(self.by_socket.insert(*socket, first.clone())),
                None => {
                    self.by_socket.remove(socket);
                    self.claims.remove(socket);
                }
            }
        }
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            version: self.version,
            revision: self.revision,
            cluster: self.cluster.clone(),
            on_kubernetes: self.on_kubernetes,
            by_socket: self.by_socket.clone(),
            doors: self.doors.open(),
            outbound: self.outbound.clone(),
            inbound: self.inbound.clone(),
            peers: self.peers.clone(),
            probe_tls: self.probe_tls.clone(),
            mtls: self.mtls,
            gateway_drain: self.gateway_drain,
        }
    }

    fn inbound(&mut self, item: &InboundItem) -> Inbound {
        let cluster = self.cluster.clone();
        let mut ports = BTreeMap::new();
        for (port, targets) in &item.ports {
            let places = targets.iter().map(|t| self.place(cluster.as_ref(), &item.service, *port, t));
            ports.insert(*port, places.collect());
        }
        let admits = Admits::Importers(item.importers.clone());
        let admission = Admission::new(Arc::clone(&self.domains), admits);
        Inbound {
            service: item.service.clone(),
            importers: item.importers.clone(),
            ports,
            tls: tls::server::admitting(&self.identity, admission.clone(), item.carries),
            admission,
            carries: item.carries,
        }
    }

    fn place(
        &mut self,
        own: Option<&ClusterName>,
        service: &ServiceKey,
        port: u16,
        target: &TargetItem,
    ) -> Arc<Place> {
        let TargetItem { endpoint, address, app_port, inbound_port, ready, access } = target.clone();
        let dialled = SocketAddr::new(address, inbound_port.unwrap_or(app_port));
        let health = match own {
            Some(own) => self.health(dialled.to_string(), own, service, port),
            None => Arc::default(),
        };
        let kept = self.loads.get(&dialled).and_then(Weak::upgrade);
        let load = kept.unwrap_or_default();
        self.loads.insert(dialled, Arc::downgrade(&load));
        let application = SocketAddr::new(address, app_port);
        let kept = self.strangers.get(&application).and_then(Weak::upgrade);
        let strangers = kept.unwrap_or_default();
        self.strangers.insert(application, Arc::downgrade(&strangers));
        Arc::new(Place { endpoint, address, app_port, inbound_port, ready, access, load, health, strangers })
    }

    fn outbound(&mut self, item: &OutboundItem) -> Outbound {
        let mut ports = BTreeMap::new();
        for port in item.import.ports.iter().filter(|p| p.protocol == Protocol::Tcp) {
            let mut choices = Vec::new();
            for candidate in &item.import.candidates {
                let kept = self.kept(item, port, candidate);
                // Pods that started while no server was reachable are behind the same gateway. If no known endpoint answers,
                // let the gateway choose.
                let rest = (!kept.is_empty()).then(|| Candidate { draining: true, ..candidate.clone() });
                choices.extend(kept);
                let candidate = rest.as_ref().unwrap_or(candidate);
                self.choices(&item.import.service, port, (candidate, item.traffic), &mut choices);
            }
            choices.sort_by_key(|c: &Arc<Choice>| (c.turn, c.tier));
            let endpoints = self.endpoints(item, port, &choices);
            ports
                .insert(port.port, OutboundPort { speaks: app_protocol::declared(port), choices, endpoints });
        }
        Outbound {
            service: item.import.service.clone(),
            addresses: item.addresses.clone(),
            ports,
            affinity: item.import.session_affinity,
            doors: item.doors.clone(),
        }
    }

    /// For each endpoint with its own gateway port for this service port, the choices that reach only that endpoint.
    fn endpoints(
        &mut self,
        item: &OutboundItem,
        port: &Port,
        choices: &[Arc<Choice>],
    ) -> BTreeMap<EndpointId, Vec<Arc<Choice>>> {
        let of_port = item.doors.values().filter(|door| door.port == port.port);
        let wanted: BTreeSet<&EndpointId> = of_port.filter_map(|door| door.endpoint.as_ref()).collect();
        let mut ends = BTreeMap::new();
        for endpoint in wanted {
            let leads = |choice: &&Arc<Choice>| choice.via.endpoint() == Some(endpoint);
            let mut ways: Vec<Arc<Choice>> = choices.iter().filter(leads).cloned().collect();
            for candidate in &item.import.candidates {
                let Path::Gateway { weights, endpoints, .. } = &candidate.path else { continue };
                if weights.contains_key(&port.name) && endpoints.iter().any(|(id, _)| id == endpoint) {
                    ways.extend(self.way_to(item, port, candidate, endpoint));
                }
            }
            ways.sort_by_key(|way| (way.turn, way.tier));
            ends.insert(endpoint.clone(), ways);
        }
        ends
    }

    /// With ClientIP affinity, returns one choice for each endpoint behind a gateway, since the gateway does not know the
    /// client. Returns none if the gateway picks the endpoint. That includes a gateway that terminates TLS for some
    /// endpoints, as only it knows which.
    fn kept(&mut self, item: &OutboundItem, port: &Port, candidate: &Candidate) -> Vec<Arc<Choice>> {
        let Path::Gateway { weights, answered, endpoints, .. } = &candidate.path else { return Vec::new() };
        let import = &item.import;
        let is_kept = import.session_affinity == SessionAffinity::ClientIp
            && import.service_type == ServiceType::ClusterSetIp;
        if !is_kept || answered.contains_key(&port.name) || !weights.contains_key(&port.name) {
            return Vec::new();
        }
        endpoints.iter().filter_map(|(id, _)| self.way_to(item, port, candidate, id)).collect()
    }

    /// The choice that reaches exactly one endpoint through a gateway.
    fn way_to(
        &mut self,
        item: &OutboundItem,
        port: &Port,
        candidate: &Candidate,
        endpoint: &EndpointId,
    ) -> Option<Arc<Choice>> {
        let Path::Gateway { address, identities, .. } = &candidate.path else { return None };
        let wanted = Wanted {
            via: Via::GatewayTo(endpoint.clone()),
            share: SHARE,
            place: Ok(address.clone()),
            identities: identities.clone(),
        };
        let turn = self.turn(candidate, item.traffic);
        Some(Arc::new(self.choice(&item.import.service, port.port, (candidate, turn), wanted)))
    }

    /// The priority of a candidate.
    fn turn(&self, candidate: &Candidate, traffic: Traffic) -> Turn {
        let turn = traffic.turn(candidate.tier, self.is_near(&candidate.path));
        if candidate.draining { turn.of_draining() } else { turn }
    }

    /// Adds the choices of a candidate for a port: none, one, or several gateways that terminate TLS for it.
    fn choices(
        &mut self,
        service: &ServiceKey,
        port: &Port,
        (candidate, traffic): (&Candidate, Traffic),
        into: &mut Vec<Arc<Choice>>,
    ) {
        let mut wanted = Vec::new();
        match &candidate.path {
            Path::Direct { id, address, ports, spiffe_id, inbound_port, stray, .. } => {
                if !ports.contains_key(&port.name) {
                    return;
                }
                let has_gateway = |peer: &Arc<Peer>| !peer.probes.is_empty();
                let stands_in = !stray && self.peers.get(&candidate.cluster).is_some_and(has_gateway);
                match reachability::door(*inbound_port, stands_in) {
                    Some(Door::Inbound(port)) => wanted.push(Wanted {
                        via: Via::Direct(id.clone()),
                        share: SHARE,
                        place: Ok(GatewayAddress { host: GatewayHost::Ip(*address), port }),
                        identities: spiffe_id.iter().cloned().collect(),
                    }),
                    Some(Door::StandIn) => self.stand_ins(candidate, id, &mut wanted),
                    None => wanted.push(Wanted {
                        via: Via::GatewayFor(id.clone()),
                        share: SHARE,
                        place: Err(Unusable::NoProxy),
                        identities: BTreeSet::new(),
                    }),
                }
            }
            Path::Gateway { address, weights, milli_weights, identities, answered, .. } => {
                let whole = || weights.get(&port.name).map_or(0, |weight| weight.saturating_mul(MILLI));
                let milli_weight = milli_weights.get(&port.name).copied().unwrap_or_else(whole);
                let by = answered.get(&port.name).copied();
                self.led(candidate, (address, identities), milli_weight, by, &mut wanted);
            }
        }
        let turn = self.turn(candidate, traffic);
        for wanted in wanted.into_iter().filter(|w| w.share > 0) {
            into.push(Arc::new(self.choice(service, port.port, (candidate, turn), wanted)));
        }
    }

    /// Whether a path ends in this proxy's zone.
    fn is_near(&self, path: &Path) -> bool {
        let (Path::Direct { locality, .. } | Path::Gateway { locality, .. }) = path;
        locality.zone.is_some() && *locality == self.locality
    }

    /// Adds the choices for a gateway. If it terminates TLS for only some endpoints, its own identity is accepted only for
    /// their share of the calls.
    fn led(
        &self,
        candidate: &Candidate,
        (address, identities): (&GatewayAddress, &BTreeSet<SpiffeId>),
        milli_weight: u32,
        by: Option<Answered>,
        into: &mut Vec<Wanted>,
    ) {
        let mut add = |via, share, identities| {
            into.push(Wanted { via, share, place: Ok(address.clone()), identities });
        };
        let Some(Answered { by_proxies, by_gateway }) = by else {
            return add(Via::Gateway, share(milli_weight, 1, MILLI), identities.clone());
        };
        let all = by_proxies.saturating_add(by_gateway).saturating_mul(MILLI);
        let gateway = self.peers.get(&candidate.cluster).map(|peer| gateway_identity(peer));
        let proxies = identities.iter().filter(|id| gateway.as_ref() != Some(*id)).cloned().collect();
        add(Via::Gateway, share(milli_weight, by_proxies, all), proxies);
        add(Via::GatewayItself, share(milli_weight, by_gateway, all), identities.clone());
    }

    /// Adds the choices for an endpoint without an inbound proxy: its cluster's gateways, which terminate TLS for it.
    fn stand_ins(&self, candidate: &Candidate, endpoint: &EndpointId, into: &mut Vec<Wanted>) {
        let Some(peer) = self.peers.get(&candidate.cluster) else { return };
        let gateways = &peer.probes[..peer.probes.len().min(MAX_PROBES)];
        let several = u32::try_from(gateways.len()).unwrap_or(u32::MAX);
        into.extend(gateways.iter().map(|address| Wanted {
            via: Via::GatewayFor(endpoint.clone()),
            share: share(1, 1, several),
            place: Ok(address.clone()),
            identities: BTreeSet::from([gateway_identity(peer)]),
        }));
    }

    /// Builds one choice of a candidate.
    fn choice(
        &mut self,
        service: &ServiceKey,
        port: u16,
        (candidate, turn): (&Candidate, Turn),
        wanted: Wanted,
    ) -> Choice {
        let Wanted { via, share, place, identities } = wanted;
        let cluster = candidate.cluster.clone();
        let named = match &place {
            Ok(address) => format!("{via} {address}"),
            Err(_) => via.to_string(),
        };
        let wanted = via.endpoint().cloned().map_or(sni::Wanted::Any, sni::Wanted::Endpoint);
        let target = Target { wanted, port, service: service.clone() };
        // Several gateways can reach one endpoint. Leave the gateway out of the hash, so that affinity holds through any of
        // them.
        let kept = if matches!(via, Via::GatewayTo(_)) { via.to_string() } else { named.clone() };
        let mark = picker::mark(format!("{cluster} {kept}").as_bytes());
        let health = self.health(named, &cluster, service, port);
        let dial = place.and_then(|address| self.dial(&cluster, address, target, identities, &via));
        Choice { cluster, tier: candidate.tier, turn, share, via, dial, health, mark }
    }

    fn dial(
        &mut self,
        cluster: &ClusterName,
        address: GatewayAddress,
        target: Target,
        identities: BTreeSet<SpiffeId>,
        via: &Via,
    ) -> Result<Dial, Unusable> {
        let peer = self.peers.get(cluster).ok_or(Unusable::UnknownCluster)?;
        let bundle = peer.bundle.clone().ok_or(Unusable::NoBundle)?;
        let ours = |id: &SpiffeId| id.trust_domain() == &peer.trust_domain;
        let accepted: BTreeSet<SpiffeId> = identities.into_iter().filter(ours).collect();
        if accepted.is_empty() {
            return Err(Unusable::NoIdentity);
        }
        let server_name = tls_name(&ServerName::Service(target.clone())).ok_or(Unusable::Name)?;
        let gone = peer.gone.clone();
        let answerer = match via {
            Via::Gateway | Via::GatewayTo(_) if !accepted.contains(&gateway_identity(peer)) => {
                Answerer::Proxy
            }
            Via::GatewayItself => Answerer::Gateway,
            Via::Gateway | Via::GatewayTo(_) | Via::GatewayFor(_) | Via::Direct(_) => Answerer::Anyone,
        };
        let made = |accepted| tls::client::config(&self.identity, bundle, accepted, answerer);
        let key = (cluster.clone(), accepted.clone(), answerer);
        let kept = self.dials.get(&key).and_then(Weak::upgrade);
        let tls = kept.unwrap_or_else(|| made(accepted.clone()));
        self.dials.insert(key, Arc::downgrade(&tls));
        let shelf = self.shelf((address.clone(), target.clone(), accepted.clone(), answerer), &tls);
        Ok(Dial { address, target, server_name, accepted, tls, gone, shelf })
    }

    /// The session pool for this key and TLS configuration.
    fn shelf(&mut self, key: ShelfKey, tls: &Arc<rustls::ClientConfig>) -> Arc<Shelf> {
        let (shelf, by) = self.shelves.get(&key).cloned().unwrap_or_default();
        let is_same = by.upgrade().is_some_and(|by| Arc::ptr_eq(&by, tls));
        let shelf = shelf.upgrade().filter(|_| is_same).unwrap_or_default();
        self.shelves.insert(key, (Arc::downgrade(&shelf), Arc::downgrade(tls)));
        shelf
    }

    fn health(
        &mut self,
        place: String,
        cluster: &ClusterName,
        service: &ServiceKey,
        port: u16,
    ) -> Arc<Health> {
        let key = (place, cluster.clone(), service.clone(), port);
        let kept = self.health.get(&key).and_then(Weak::upgrade);
        let health = kept.unwrap_or_default();
        self.health.insert(key, Arc::downgrade(&health));
        health
    }
}

#[derive(Debug, Default)]
struct Dirty {
    outbound: BTreeSet<ServiceKey>,
    inbound: BTreeSet<ServiceKey>,
    peers: bool,
}

struct Wanted {
    via: Via,
    share: u32,
    place: Result<GatewayAddress, Unusable>,
    identities: BTreeSet<SpiffeId>,
}

/// Converts a bundle for the verifier. An invalid bundle is logged and treated as missing.
fn bundle(published: &sealane_core::model::trust_bundle::Bundle) -> Option<Bundle> {
    let roots = published.roots.iter().map(|r| CertificateDer::from(r.clone())).collect();
    Bundle::new(published.trust_domain.clone(), roots)
        .inspect_err(|error| tracing::warn!(trust_domain = %published.trust_domain, %error, "cannot use the root \
                                                                                             certificates of a cluster"))
        .ok()
}

#[cfg(test)]
mod tests;
