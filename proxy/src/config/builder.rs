//! Builds snapshots from config items. Only the parts that a change affects are rebuilt. Per-endpoint state (health, load)
//! survives the change.

mod access;
mod gateway_ports;
mod imports;
mod ingress;
mod local;
mod local_name;
mod outbound;
mod remote_endpoints;
mod routing;
mod upstreams;

use super::items::local::{LocalItem, LocalServiceItem, MeshItem};
use super::items::{ConfigDelta, ConfigItem, ConfigKey, InboundItem, OutboundItem, PeerItem, TargetItem};
use crate::authz::mtls::MtlsMode;
use crate::authz::peer::PeerCluster;
use crate::authz::pod_access::PodAccess;
use crate::authz::{CallerFilter, PeersByDomain};
use crate::balance::PreauthLimiter;
use crate::balance::client_affinity::AffinityTable;
use crate::balance::hello_limit::ClientHelloLimiter;
use crate::config::advised_ports::AdvisedPorts;
use crate::config::cluster_addresses::ClusterAddresses;
use crate::config::snapshot::address_index::AddressIndex;
use crate::config::snapshot::imports::{FormerEndpoints, ImportEntry, ImportTable};
use crate::config::snapshot::local::{AuthorizerService, LocalDestination, MeshConfig};
use crate::config::snapshot::{Backend, ConfigSnapshot, ForeignInbound, InboundConfig};
use crate::tls;
use crate::tls::server::CallerVerifier;
use access::AccessRegistry;
use gateway_ports::GatewayPortTable;
use imbl::OrdMap;
use local_name::{ImportUser, ImportUsers};
use rustls::pki_types::CertificateDer;
use sealane_core::model::endpoint::Locality;
use sealane_core::model::foreign::ForeignRoots;
use sealane_core::name::{ClusterName, ServiceKey, TrustDomain};
use sealane_core::time::Revision;
use sealane_route::access::AccessTable;
use sealane_route::egress::{EgressTable, StrictCheck};
use sealane_trust::bundle::Bundle;
use sealane_trust::tls::TlsIdentity;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use upstreams::UpstreamBuilder;

/// The cache size below which unused entries are not swept.
const MIN_SWEEP_THRESHOLD: usize = 256;
/// How long lookups wait for the agent after the proxy started or its config stream ended.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Holds the config items, and builds snapshots from them.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    upstreams: UpstreamBuilder,
    on_kubernetes: bool,
    /// Whether this proxy's locality changed since the upstream choices of the imports were built.
    locality_changed: bool,
    version: u64,
    revision: Revision,
    mtls: MtlsMode,
    access: AccessRegistry,
    egress: Arc<EgressTable>,
    cluster_addresses: Arc<ClusterAddresses>,
    gateway_drain: Option<u32>,
    /// The imports that arrived decoded. They are built at once.
    outbound_items: BTreeMap<ServiceKey, OutboundItem>,
    inbound_items: BTreeMap<ServiceKey, InboundItem>,
    outbound: OrdMap<ServiceKey, Arc<ImportEntry>>,
    inbound: OrdMap<ServiceKey, Arc<InboundConfig>>,
    by_socket: OrdMap<SocketAddr, ServiceKey>,
    by_endpoint_address: AddressIndex,
    former_endpoints: FormerEndpoints,
    mesh_item: Option<MeshItem>,
    mesh: Option<Arc<MeshConfig>>,
    local_items: BTreeMap<IpAddr, LocalItem>,
    local: OrdMap<IpAddr, Arc<LocalDestination>>,
    local_names: ImportUsers,
    authorizer_items: Vec<LocalServiceItem>,
    authorizers: OrdMap<ServiceKey, Arc<AuthorizerService>>,
    ingress: Option<ingress::BuiltIngress>,
    can_look_up: bool,
    keeps_last_mesh: bool,
    reconnect_deadline: Instant,
    domains: Arc<PeersByDomain>,
    probe_tls: Option<Arc<rustls::ServerConfig>>,
    /// The imports that claim each address. An agent assigns an address to one import; on a conflict the first by name wins.
    claims: AddressIndex,
    gateway_ports: GatewayPortTable,
    client_affinity: AffinityTable,
    loads: BTreeMap<SocketAddr, Weak<AtomicU32>>,
    /// The pre-authentication connection limiters, keyed by application address.
    preauth: BTreeMap<SocketAddr, Weak<PreauthLimiter>>,
    /// Keyed by application address, like `preauth`.
    hello_limiters: BTreeMap<SocketAddr, Weak<ClientHelloLimiter>>,
    /// The cache size at which unused entries are next swept.
    sweep_at: usize,
}

/// The state that all backends with this address share, also across snapshots.
fn shared_state<T: Default>(cache: &mut BTreeMap<SocketAddr, Weak<T>>, address: SocketAddr) -> Arc<T> {
    let state = cache.get(&address).and_then(Weak::upgrade).unwrap_or_default();
    cache.insert(address, Arc::downgrade(&state));
    state
}

impl SnapshotBuilder {
    /// Creates a builder without items.
    pub(crate) fn new(identity: TlsIdentity) -> Self {
        SnapshotBuilder {
            upstreams: UpstreamBuilder::new(identity),
            on_kubernetes: false,
            locality_changed: false,
            version: 0,
            revision: Revision::default(),
            mtls: MtlsMode::default(),
            access: AccessRegistry::default(),
            egress: Arc::default(),
            cluster_addresses: Arc::default(),
            gateway_drain: None,
            outbound_items: BTreeMap::new(),
            inbound_items: BTreeMap::new(),
            outbound: OrdMap::new(),
            inbound: OrdMap::new(),
            by_socket: OrdMap::new(),
            by_endpoint_address: AddressIndex::default(),
            former_endpoints: FormerEndpoints::new(),
            mesh_item: None,
            mesh: None,
            local_items: BTreeMap::new(),
            local: OrdMap::new(),
            local_names: ImportUsers::default(),
            authorizer_items: Vec::new(),
            authorizers: OrdMap::new(),
            ingress: None,
            can_look_up: false,
            keeps_last_mesh: false,
            reconnect_deadline: Instant::now() + RECONNECT_GRACE_PERIOD,
            domains: Arc::default(),
            probe_tls: None,
            claims: AddressIndex::default(),
            gateway_ports: GatewayPortTable::default(),
            client_affinity: AffinityTable::default(),
            loads: BTreeMap::new(),
            preauth: BTreeMap::new(),
            hello_limiters: BTreeMap::new(),
            sweep_at: MIN_SWEEP_THRESHOLD,
        }
    }

    /// Sets this proxy's cluster.
    pub(crate) fn set_cluster(&mut self, cluster: ClusterName) {
        self.upstreams.cluster = Some(cluster);
    }

    /// Sets whether the cluster is a Kubernetes cluster.
    pub(crate) fn set_on_kubernetes(&mut self, on_kubernetes: bool) {
        self.on_kubernetes = on_kubernetes;
    }

    /// Sets this proxy's locality.
    pub(crate) fn set_locality(&mut self, locality: Locality) {
        self.locality_changed |= self.upstreams.locality != locality;
        self.upstreams.locality = locality;
    }

    /// Sets whether the proxy is connected to an agent that answers lookups.
    pub(crate) fn set_can_look_up(&mut self, can_look_up: bool) {
        self.can_look_up = can_look_up;
    }

    /// Lets lookups wait for the agent during the next [`RECONNECT_GRACE_PERIOD`].
    pub(crate) fn start_reconnect_grace_period(&mut self) {
        self.reconnect_deadline = Instant::now() + RECONNECT_GRACE_PERIOD;
    }

    /// Applies a delta atomically, and terminates the connections of removed clusters.
    pub(crate) fn apply(&mut self, change: ConfigDelta) -> ConfigSnapshot {
        (self.version, self.revision) = (change.version, change.revision);
        (self.mtls, self.gateway_drain) = (change.mtls, change.gateway_drain);
        self.keeps_last_mesh = change.keeps_last_mesh;
        let mut dirty = DirtySet::default();
        if let Some(egress) = &change.egress {
            dirty.endpoints =
                [&self.egress, egress].iter().any(|table| table.is_strict(StrictCheck::ServiceEndpoints));
            self.egress = Arc::clone(egress);
        }
        if let Some(addresses) = &change.cluster_addresses {
            self.cluster_addresses = Arc::clone(addresses);
        }
        if change.full {
            self.delete_missing(&change, &mut dirty);
        }
        dirty.mesh = self.mesh_item != change.mesh;
        dirty.all_outbound = self.mesh_item.is_some() != change.mesh.is_some();
        self.upstreams.is_meshed = change.mesh.is_some();
        self.mesh_item = change.mesh;
        if dirty.all_outbound {
            self.reindex_endpoints();
        }
        if let Some(items) = change.authorizers {
            (self.authorizer_items, dirty.authorizers) = (items, true);
        }
        for key in change.deletes {
            self.delete(&key, &mut dirty);
        }
        for key in change.rejected.into_iter().filter_map(|(key, _)| key) {
            match key {
                // Without an answer, calls to the address would be forwarded in plaintext.
                ConfigKey::Local(address) => {
                    self.upsert(ConfigItem::Local(address, LocalItem::Invalid), &mut dirty)
                }
                key => self.delete(&key, &mut dirty),
            }
        }
        for (_, item, _) in change.upserts {
            self.upsert(item, &mut dirty);
        }
        for (service, encoded) in change.imports {
            self.upsert_encoded_import(service, encoded, &mut dirty);
        }
        if change.ingress.is_some() {
            // Other workers still use the previous routes, which need the previous policies.
            self.access.unshare_own();
        }
        self.set_own_access(change.own_access.as_ref());
        if let Some(items) = change.ingress.or_else(|| self.ingress_items().filter(|_| dirty.peers).cloned())
        {
            self.ingress = self.build_ingress(items, dirty.peers);
            dirty.all_outbound |= self.upstreams.is_ingress != self.ingress.is_some();
            self.upstreams.is_ingress = self.ingress.is_some();
        }
        self.rebuild(&dirty);
        self.access.update_unlisted(&change.unlisted_access);
        self.snapshot()
    }

    /// The pods whose policies a gateway needs, although none of its exports lists them.
    pub(crate) fn unlisted_pods(&self) -> Vec<String> {
        self.access.unlisted_pods()
    }

    fn set_own_access(&mut self, own: Option<&AccessTable>) {
        let of_mesh = self.mesh_item.iter().filter(|mesh| mesh.error.is_none()).map(|mesh| &mesh.access);
        // All targets of a sidecar are its own pod.
        let targets = self.inbound_items.values().flat_map(|inbound| inbound.ports.values().flatten());
        self.access.set_own(own, of_mesh.chain(targets.map(|target| &target.access)).next());
    }

    fn delete_missing(&mut self, change: &ConfigDelta, dirty: &mut DirtySet) {
        let named: BTreeSet<&ConfigKey> = change.upserts.iter().map(|(key, ..)| key).collect();
        let outbound = self.outbound.keys().filter(|service| !change.imports.contains_key(*service));
        let outbound = outbound.cloned().map(ConfigKey::Outbound);
        let inbound = self.inbound_items.keys().cloned().map(ConfigKey::Inbound);
        let peers = self.upstreams.peers.keys().cloned().map(ConfigKey::Peer);
        let local =
            self.local_items.keys().filter(|_| !change.keeps_last_mesh).copied().map(ConfigKey::Local);
        let gone: Vec<ConfigKey> =
            outbound.chain(inbound).chain(peers).chain(local).filter(|k| !named.contains(k)).collect();
        for key in gone {
            self.delete(&key, dirty);
        }
    }

    fn delete(&mut self, key: &ConfigKey, dirty: &mut DirtySet) {
        match key {
            ConfigKey::Outbound(service) => {
                self.delete_import(service);
                dirty.outbound.insert(service.clone());
            }
            ConfigKey::Inbound(service) => {
                self.access.replace_export(self.inbound_items.remove(service).as_ref(), None);
                self.inbound.remove(service);
            }
            ConfigKey::Local(address) => {
                self.local_items.remove(address);
                self.local.remove(address);
                self.local_names.forget(&ImportUser::Local(*address));
            }
            ConfigKey::Peer(cluster) => {
                if let Some(peer) = self.upstreams.peers.remove(cluster) {
                    let what = if peer.is_foreign {
                        "foreign mesh that is no longer trusted"
                    } else {
                        "cluster that is no longer a member"
                    };
                    tracing::info!(%cluster, "closing the connections of a {what}");
                    peer.removed.cancel();
                    self.upstreams.forget_roots(cluster);
                    dirty.peers = true;
                }
            }
        }
    }

    fn upsert(&mut self, item: ConfigItem, dirty: &mut DirtySet) {
        match item {
            ConfigItem::Outbound(item) => self.upsert_decoded_import(item, dirty),
            ConfigItem::Inbound(item) => {
                let service = item.service.clone();
                if self.inbound_items.get(&service) != Some(&item) {
                    self.access.replace_export(self.inbound_items.get(&service), Some(&item));
                    self.inbound_items.insert(service.clone(), item);
                    dirty.inbound.insert(service);
                }
            }
            ConfigItem::Local(address, item) => {
                if self.local_items.get(&address) != Some(&item) {
                    self.local_items.insert(address, item);
                    dirty.local.insert(address);
                }
            }
            ConfigItem::Peer(item) => self.upsert_peer(item, dirty),
        }
    }

    fn upsert_peer(&mut self, item: PeerItem, dirty: &mut DirtySet) {
        let bundle = match &item.foreign {
            Some(foreign) => foreign_bundle(&item.trust_domain, foreign),
            None => item.bundle.as_ref().and_then(bundle),
        };
        let is_foreign = item.foreign.is_some();
        let known = self.upstreams.peers.get(&item.name);
        let previous = known.filter(|p| (&p.trust_domain, p.is_foreign) == (&item.trust_domain, is_foreign));
        let previous = previous.filter(|_| !is_foreign || bundle.is_some());
        if let Some(replaced) = known.filter(|_| previous.is_none()) {
            // A new peer has taken the name, or a foreign mesh has no roots left. Terminate the former connections.
            replaced.removed.cancel();
        }
        let same_bundle = previous.is_some_and(|f| f.bundle == bundle);
        let removed = previous.map_or_else(CancellationToken::new, |f| f.removed.clone());
        if !same_bundle {
            self.upstreams.forget_roots(&item.name);
        }
        let peer = PeerCluster {
            name: item.name.clone(),
            trust_domain: item.trust_domain,
            bundle,
            bundle_sequence: item.bundle.map_or(0, |b| b.sequence),
            exports_to_us: item.exports_to_us,
            imports_from_us: item.imports_from_us,
            own: item.own,
            is_foreign,
            identities: item.identities,
            probes: item.probes,
            removed,
        };
        self.upstreams.peers.insert(item.name, Arc::new(peer));
        dirty.peers = true;
    }

    fn rebuild(&mut self, dirty: &DirtySet) {
        if dirty.peers {
            // Members come last, so that they win a trust domain that a foreign mesh claims too.
            let (foreign, members): (Vec<_>, Vec<_>) =
                self.upstreams.peers.values().partition(|peer| peer.is_foreign);
            let by_domain =
                foreign.into_iter().chain(members).map(|p| (p.trust_domain.clone(), Arc::clone(p)));
            self.domains = Arc::new(by_domain.collect());
        }
        let mut outbound: BTreeSet<ServiceKey> = if std::mem::take(&mut self.locality_changed)
            || dirty.peers
            || dirty.all_outbound
            || dirty.endpoints
        {
            self.outbound.keys().chain(&dirty.outbound).cloned().collect()
        } else {
            dirty.outbound.clone()
        };
        self.refresh_ingress_backends(&outbound);
        let mut addresses = dirty.local.clone();
        for user in self.local_names.users_of(&outbound) {
            match user {
                ImportUser::Import(service) => outbound.insert(service),
                ImportUser::Local(address) => addresses.insert(address),
            };
        }
        for service in outbound {
            self.rebuild_import(service);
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
        if dirty.peers || dirty.mesh {
            self.mesh = self.mesh_item.clone().map(|item| Arc::new(self.mesh_config(&item)));
        }
        let local: Vec<(IpAddr, LocalItem)> = if dirty.peers || dirty.endpoints {
            self.local_items.clone().into_iter().collect()
        } else {
            addresses.iter().filter_map(|at| Some((*at, self.local_items.get(at)?.clone()))).collect()
        };
        for (address, item) in local {
            let built = Arc::new(self.local_destination(address, &item));
            self.local.insert(address, built);
            self.local_names.finish(ImportUser::Local(address));
        }
        if dirty.peers || dirty.authorizers {
            self.authorizers = self.authorizer_services();
        }
        if dirty.peers || self.probe_tls.is_none() {
            let admits = CallerFilter::AnyPeer;
            self.probe_tls =
                Some(tls::server::config(&self.upstreams.identity, Arc::clone(&self.domains), admits));
        }
        self.sweep();
    }

    /// The ports that share their health through the agent.
    pub(crate) fn advised_ports(&self) -> Arc<AdvisedPorts> {
        Arc::clone(&self.upstreams.advised_ports)
    }

    /// Drops unused cache entries once the largest cache reaches `sweep_at`, which is about twice its size after the last
    /// sweep.
    fn sweep(&mut self) {
        let cached =
            |b: &SnapshotBuilder| b.upstreams.largest_cache().max(b.loads.len()).max(b.preauth.len());
        if cached(self) < self.sweep_at {
            return;
        }
        self.upstreams.sweep();
        self.loads.retain(|_, load| load.strong_count() > 0);
        self.preauth.retain(|_, preauth| preauth.strong_count() > 0);
        self.hello_limiters.retain(|_, limiter| limiter.strong_count() > 0);
        self.sweep_at = MIN_SWEEP_THRESHOLD + 2 * cached(self);
    }

    /// The snapshot of the current items.
    pub(crate) fn snapshot(&self) -> ConfigSnapshot {
        ConfigSnapshot {
            version: self.version,
            revision: self.revision,
            cluster: self.upstreams.cluster.clone(),
            on_kubernetes: self.on_kubernetes,
            by_socket: self.by_socket.clone(),
            gateway_ports: self.gateway_ports.open(),
            outbound: ImportTable {
                entries: self.outbound.clone(),
                builder: Some(Arc::new(self.upstreams.clone())),
            },
            inbound: self.inbound.clone(),
            peers: self.upstreams.peers.clone(),
            probe_tls: self.probe_tls.clone(),
            mtls: self.mtls,
            own_access: Arc::clone(&self.access.own_pod),
            egress: Arc::clone(&self.egress),
            cluster_addresses: Arc::clone(&self.cluster_addresses),
            access_version: self.access.version,
            gateway_drain: self.gateway_drain,
            mesh: self.mesh.clone(),
            local: self.local.clone(),
            authorizers: self.authorizers.clone(),
            ingress: self.ingress.as_ref().map(|built| Arc::clone(&built.snapshot)),
            by_endpoint_address: self.by_endpoint_address.clone(),
            former_endpoints: self.former_endpoints.clone(),
            can_look_up: self.can_look_up && !self.keeps_last_mesh,
            reconnect_deadline: Some(self.reconnect_deadline),
        }
    }

    fn inbound(&mut self, item: &InboundItem) -> InboundConfig {
        let cluster = self.upstreams.cluster.clone();
        let mut ports = BTreeMap::new();
        for (port, targets) in &item.ports {
            let backends = targets.iter().map(|target| {
                let access = self.access.of_target(item, target);
                self.backend(cluster.as_ref(), &item.service, *port, target, access)
            });
            ports.insert(*port, backends.collect());
        }
        let admits = CallerFilter::Importers(item.importers.clone());
        let verifier = CallerVerifier::new(Arc::clone(&self.domains), admits);
        let foreign = (!item.foreign_callers.is_empty()).then(|| ForeignInbound {
            verifier: CallerVerifier::new(
                Arc::clone(&self.domains),
                CallerFilter::Foreign(item.foreign_callers.clone()),
            ),
            http2_ports: item.http2_ports.clone(),
        });
        InboundConfig {
            foreign,
            endpoint_lists: Default::default(),
            service: Some(item.service.clone()),
            is_local: false,
            is_headless: item.is_headless,
            missing_policy: item.missing_policy().map(Arc::from),
            importers: item.importers.clone(),
            ports,
            tls: tls::server::config_with_policy(
                &self.upstreams.identity,
                verifier.clone(),
                item.multiplex_mode,
            ),
            verifier,
            multiplex_mode: item.multiplex_mode,
        }
    }

    fn backend(
        &mut self,
        own: Option<&ClusterName>,
        service: &ServiceKey,
        port: u16,
        target: &TargetItem,
        access: Arc<PodAccess>,
    ) -> Arc<Backend> {
        let TargetItem { endpoint, address, app_port, inbound_port, ready, rate_limit, exit, .. } =
            target.clone();
        let dialled = SocketAddr::new(address, inbound_port.unwrap_or(app_port));
        let health = match own {
            Some(own) => self.upstreams.health(dialled.to_string(), own, service, port),
            None => Arc::default(),
        };
        let application = SocketAddr::new(address, app_port);
        Arc::new(Backend {
            endpoint,
            address,
            app_port,
            inbound_port,
            ready,
            access,
            exit,
            rate_limit,
            load: shared_state(&mut self.loads, dialled),
            health,
            preauth: shared_state(&mut self.preauth, application),
            hello_limiter: shared_state(&mut self.hello_limiters, application),
        })
    }
}

#[derive(Debug, Default)]
struct DirtySet {
    outbound: BTreeSet<ServiceKey>,
    inbound: BTreeSet<ServiceKey>,
    local: BTreeSet<IpAddr>,
    all_outbound: bool,
    /// The EgressPolicies may refuse other endpoints of local Services, which the routes of imports can name too.
    endpoints: bool,
    authorizers: bool,
    mesh: bool,
    peers: bool,
}

/// Converts a bundle for the verifier. An invalid bundle is logged and treated as missing.
fn bundle(published: &sealane_core::model::trust_bundle::Bundle) -> Option<Bundle> {
    let roots = published.roots.iter().map(|r| CertificateDer::from(r.clone())).collect();
    Bundle::new(published.trust_domain.clone(), roots)
        .inspect_err(|error| tracing::warn!(trust_domain = %published.trust_domain, %error, "cannot use the root \
                                                                                             certificates of a cluster"))
        .ok()
}

/// Converts the roots of a foreign mesh; `None` if there are none, or they are invalid.
fn foreign_bundle(trust_domain: &TrustDomain, foreign: &ForeignRoots) -> Option<Bundle> {
    Bundle::foreign(trust_domain.clone(), &foreign.roots, foreign.trusted_until)
        .inspect_err(|error| tracing::warn!(%trust_domain, %error, "cannot use the root certificates of a foreign mesh"))
        .ok()
        .filter(|bundle| !bundle.roots().is_empty())
}

#[cfg(test)]
mod tests;
