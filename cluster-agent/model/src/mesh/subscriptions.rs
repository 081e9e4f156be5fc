//! One sidecar's subscriptions, and the deltas that keep it up to date. Pure.

use super::pod_config::{add_rate_limits, config_of};
use super::{Caller, local_destination, mesh_config};
use crate::catalog::LocalCluster;
use crate::import_index::ImportIndex;
use crate::index::ClusterIndex;
use crate::proxy_config::SharedProxyConfig;
use crate::routing::RouteTables;
use prost::Message;
use sealane_core::name::{PodKey, ServiceKey};
use sealane_proto::agent::v1 as wire;
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::has_feature;
use sealane_proto::hello::{
    FEATURE_HAS_MESH_CONFIG, FEATURE_NODE_WORKER, FEATURE_REQUEST_POLICIES, FEATURE_REQUIRES_MESH,
    FEATURE_ROUTES,
};
use sealane_route::object::{Target, TargetKind};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

/// The maximum number of addresses that one sidecar subscribes to.
pub const MAX_SUBSCRIPTIONS: usize = 4_096;
/// A delta takes no more destinations after this many bytes. A proxy accepts messages up to 4 MiB.
const MAX_DELTA_BYTES: usize = 1 << 20;
/// A proxy makes at most this many test calls at a time.
const MAX_TEST_CALL_IMPORTS: usize = 4;

/// What one sidecar has subscribed to and received.
#[derive(Debug)]
pub struct LocalCallsState {
    pod: PodKey,
    refuse_unknown: bool,
    mesh_flag: MeshFlag,
    supports_routes: bool,
    supports_rate_limits: bool,
    routes: Arc<RouteTables>,
    caller: Option<Caller>,
    config: Option<wire::MeshConfig>,
    is_config_stale: bool,
    subscriptions: BTreeMap<IpAddr, Subscription>,
    /// The subscribed addresses to recompute.
    stale: BTreeSet<IpAddr>,
    /// The answered addresses that are no longer subscribed.
    removed: BTreeSet<IpAddr>,
    /// Set if the proxy looks imports up.
    import_lookups: Option<wire::ImportLookups>,
    /// The imports of the latest test calls.
    test_call_imports: VecDeque<ServiceKey>,
}

/// Whether the sidecar runs with `--mesh`. Such a sidecar never drops a mesh configuration or its cached destinations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MeshFlag {
    Unset,
    /// The sidecar waits for its first mesh configuration.
    Waiting,
    /// The sidecar has a mesh configuration.
    Configured,
    /// A worker of the node proxy, which serves its pod before that counts as meshed, and after.
    Worker,
}

#[derive(Debug, Default)]
struct Subscription {
    answered: bool,
    /// The SHA-256 of the last answer; `None` if the sidecar waits for an answer.
    digest: Option<[u8; 32]>,
}

/// The part of a `ProxyDelta` that concerns local calls.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LocalCallsDelta {
    /// Whether [`LocalCallsState::config`] changed.
    pub config_changed: bool,
    /// The new and changed destinations.
    pub upserts: Vec<wire::LocalDestination>,
    /// The addresses that are no longer subscribed.
    pub deletes: Vec<IpAddr>,
}

impl LocalCallsDelta {
    /// Whether the sidecar is up to date without this delta.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.config_changed && self.upserts.is_empty() && self.deletes.is_empty()
    }
}

impl LocalCallsState {
    /// The state of a sidecar that has received nothing.
    #[must_use]
    pub fn new(pod: PodKey, refuse_unknown: bool) -> Self {
        LocalCallsState {
            pod,
            refuse_unknown,
            mesh_flag: MeshFlag::Unset,
            supports_routes: false,
            supports_rate_limits: false,
            routes: Arc::default(),
            caller: None,
            config: None,
            is_config_stale: true,
            subscriptions: BTreeMap::new(),
            stale: BTreeSet::new(),
            removed: BTreeSet::new(),
            import_lookups: None,
            test_call_imports: VecDeque::new(),
        }
    }

    /// Records what the sidecar's hello says about its features and its flag `--mesh`.
    #[must_use]
    pub fn with_hello(self, hello: &Hello) -> Self {
        let mesh_flag =
            match [FEATURE_REQUIRES_MESH, FEATURE_HAS_MESH_CONFIG].map(|name| has_feature(hello, name)) {
                _ if has_feature(hello, FEATURE_NODE_WORKER) => MeshFlag::Worker,
                [false, _] => MeshFlag::Unset,
                [true, false] => MeshFlag::Waiting,
                [true, true] => MeshFlag::Configured,
            };
        let [supports_routes, supports_rate_limits] =
            [FEATURE_ROUTES, FEATURE_REQUEST_POLICIES].map(|name| has_feature(hello, name));
        LocalCallsState { mesh_flag, supports_routes, supports_rate_limits, ..self }
    }

    /// Takes the current routes, and invalidates what they change.
    pub fn set_routes(&mut self, index: &ClusterIndex, routes: &Arc<RouteTables>) {
        if Arc::ptr_eq(&self.routes, routes) {
            return;
        }
        let before = std::mem::replace(&mut self.routes, routes.clone());
        for parent in routes.changed_parents(&before) {
            self.is_config_stale |= parent.service.namespace == self.pod.namespace
                && before.rate_limit_policy(&parent) != routes.rate_limit_policy(&parent);
            if self.supports_routes && parent.kind == TargetKind::Service {
                let addresses =
                    index.services.get(&parent.service).into_iter().flat_map(|service| &service.cluster_ips);
                addresses.for_each(|address| self.invalidate(*address));
            }
        }
    }

    /// The configuration of a proxy that looks imports up. Call it before [`LocalCallsState::next_delta`], so that an import
    /// arrives with the answer for its address.
    pub fn select_imports(
        &mut self,
        index: &ClusterIndex,
        imports: &ImportIndex,
        of_policies: &BTreeSet<ServiceKey>,
    ) -> SharedProxyConfig {
        if self.import_lookups.as_ref() != Some(imports.lookups()) {
            self.import_lookups = Some(imports.lookups().clone());
            self.is_config_stale = true;
        }
        let services = self.addresses().filter_map(|address| Some(index.service_at(address)?.0));
        let of_local_names = services.filter(|service| index.uses_clusterset_name(service));
        imports
            .select(self.addresses(), self.test_call_imports.iter().chain(of_policies).chain(of_local_names))
    }

    /// Adds an import that a test call needs to the selected ones.
    pub fn add_test_call_import(&mut self, service: ServiceKey) {
        self.test_call_imports.push_front(service);
        self.test_call_imports.truncate(MAX_TEST_CALL_IMPORTS);
    }

    /// Subscribes to an address. The next delta answers it, also if it was subscribed already. Returns `false` at the limit.
    pub fn subscribe(&mut self, address: IpAddr) -> bool {
        if self.subscriptions.len() >= MAX_SUBSCRIPTIONS && !self.subscriptions.contains_key(&address) {
            return false;
        }
        let subscription = self.subscriptions.entry(address).or_default();
        subscription.answered |= self.removed.remove(&address);
        subscription.digest = None;
        self.stale.insert(address);
        true
    }

    /// Ends a subscription.
    pub fn unsubscribe(&mut self, address: IpAddr) {
        self.stale.remove(&address);
        if self.subscriptions.remove(&address).is_some_and(|subscription| subscription.answered) {
            self.removed.insert(address);
        }
    }

    /// The subscribed addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.subscriptions.keys().copied()
    }

    /// Notes that the destination of an address may have changed.
    pub fn invalidate(&mut self, address: IpAddr) {
        if self.subscriptions.contains_key(&address) {
            self.stale.insert(address);
        }
    }

    /// Notes that the pod or its configuration may have changed.
    pub fn invalidate_config(&mut self) {
        self.is_config_stale = true;
    }

    /// The pod's configuration as of the last delta; `None` while the sidecar makes no local calls.
    #[must_use]
    pub fn config(&self) -> Option<&wire::MeshConfig> {
        self.config.as_ref()
    }

    /// Whether destinations remain that did not fit into the last delta.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Recomputes what was invalidated, and returns what differs. `index` must have finished its initial sync. A sidecar
    /// without a configuration gets negative answers.
    pub fn next_delta(&mut self, index: &ClusterIndex, own: &LocalCluster) -> LocalCallsDelta {
        let config_changed = std::mem::take(&mut self.is_config_stale) && self.refresh_config(index, own);
        let deletes = std::mem::take(&mut self.removed).into_iter().collect();
        let (mut upserts, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_DELTA_BYTES
            && let Some(address) = self.stale.pop_first()
        {
            let destination = self.destination(index, own, address);
            let Some(subscription) = self.subscriptions.get_mut(&address) else { continue };
            let encoded = destination.encode_to_vec();
            let digest = Some(sealane_trust::sha256(&encoded));
            if subscription.digest != digest {
                *subscription = Subscription { answered: true, digest };
                bytes += encoded.len();
                upserts.push(destination);
            }
        }
        LocalCallsDelta { config_changed, upserts, deletes }
    }

    fn destination(
        &self,
        index: &ClusterIndex,
        own: &LocalCluster,
        address: IpAddr,
    ) -> wire::LocalDestination {
        let Some(caller) = &self.caller else { return super::destination::negative_answer(index, address) };
        let mut destination = local_destination(index, own, caller, address);
        if self.supports_routes
            && let Some(wire::local_destination::Kind::Service(service)) = &mut destination.kind
            && let Some((key, _)) = index.service_at(address)
        {
            let parent = Target { kind: TargetKind::Service, service: key.clone() };
            service.routing = super::sidecar_routes(&self.routes, index, own, caller, &parent);
        }
        destination
    }

    /// Recomputes the pod's configuration. Returns whether it changed.
    fn refresh_config(&mut self, index: &ClusterIndex, own: &LocalCluster) -> bool {
        let config = if let Some(pod) = index.pods.get(&self.pod) {
            let mut caller = Caller::of(index, own, &self.pod);
            let mut config = mesh_config(index, own, &self.pod, self.refuse_unknown);
            // The pod has left the mesh, but its sidecar keeps using cached destinations, so they must stay current. It accepts
            // no local calls. On Kubernetes, a running pod never leaves the mesh.
            let has_left = self.mesh_flag == MeshFlag::Configured && !own.on_kubernetes;
            if config.is_none() && (has_left || self.mesh_flag == MeshFlag::Worker) {
                caller = Some(Caller::new(index, own, &self.pod, pod));
                let meshed = config.insert(config_of(index, &self.pod, pod, self.refuse_unknown));
                if has_left {
                    meshed.addresses.clear();
                }
            }
            if let Some(config) = config.as_mut().filter(|_| self.supports_rate_limits) {
                add_rate_limits(config, index, &self.routes, &self.pod);
            }
            if caller != self.caller {
                self.caller = caller;
                self.stale = self.addresses().collect();
            }
            config
        } else {
            // The application of a deleted pod may still run. Its calls stay encrypted. It accepts no local calls, because its
            // policies are no longer known.
            self.config.clone().map(|config| wire::MeshConfig { addresses: Vec::new(), ..config })
        };
        let config =
            config.map(|config| wire::MeshConfig { import_lookups: self.import_lookups.clone(), ..config });
        if config.is_some() && self.mesh_flag == MeshFlag::Waiting {
            self.mesh_flag = MeshFlag::Configured;
        }
        std::mem::replace(&mut self.config, config) != self.config
    }
}
