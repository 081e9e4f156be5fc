//! A federation in virtual time: the real `apply` and `compute`, and the agents' real catalogs, routes and drains.
//!
//! All clusters are in one network. Each has the Services `cart` and `db`, and `v1` and `other` as backends. `v1` selects pods of
//! `cart`, and `db` is plain TCP.

use super::*;
use crate::catalog::LocalCluster;
use crate::config_inputs::ProxyConfigInputs;
use crate::lanes::LaneVerdicts;
use crate::proxy_config::{AssignedAddresses, ProxyConfigChanges};
use sealane_core::command::CatalogChange;
use sealane_core::compute::ViewComputation;
use sealane_core::name::ClusterName;
use sealane_core::state::{LaneVerdict, Lease};
use sealane_core::testing::{TestFederation, key, put, put_endpoints};
use sealane_route::priority::base_priority;
use sealane_route::table::Backend;

pub(super) const CLUSTERS: [&str; 4] = ["west", "north", "east", "edge"];
pub(super) const SERVICES: [&str; 4] = ["shop/cart", "shop/v1", "shop/other", "shop/db"];
pub(super) const CART: &str = "ServiceImport shop/cart";

const TICK_MS: u64 = 1_000;
/// When probes notice the loss of a cluster, and when its lease expires.
const PROBE_TIMEOUT_MS: u64 = 2_000;
const LEASE_TTL_MS: u64 = 3_000;
/// The time in which any change reaches every agent.
const SETTLE_MS: u64 = 5_000;

pub(super) struct Agent {
    own: LocalCluster,
    index: ClusterIndex,
    catalog: Arc<LocalCatalog>,
    view: crate::view::CachedView,
    verdicts: Arc<LaneVerdicts>,
    pub(super) config: SharedProxyConfig,
    /// When the cluster lost its power.
    pub(super) lost_at: Option<u64>,
}

impl Agent {
    fn new(cluster: &str) -> Self {
        let own = LocalCluster {
            cluster: name(cluster),
            network: name("flat"),
            trust_domain: name(&format!("{cluster}.fed")),
            ..own()
        };
        let (index, catalog, verdicts, config) = Default::default();
        let mut agent =
            Agent { own, index, catalog, view: held(0, Vec::new()), verdicts, config, lost_at: None };
        agent.apply(IndexChange::Put(IndexedObject::Namespace(name("shop"), Default::default())));
        let selectors = [
            json!({"app": "cart"}),
            json!({"app": "cart", "version": "1"}),
            json!({"app": "other"}),
            json!({"app": "db"}),
        ];
        for (at, (service, selector)) in SERVICES.iter().zip(selectors).enumerate() {
            let ports = json!([{"name": port_name(service), "port": 80}]);
            let spec =
                json!({"clusterIP": format!("10.96.0.{}", at + 1), "selector": selector, "ports": ports});
            let object = from_value(json!({"metadata": metadata(service), "spec": spec})).unwrap();
            let (key, service) = service::reduce(object, &mut FieldErrors::new()).unwrap();
            agent.apply(IndexChange::Put(IndexedObject::Service(key, service)));
        }
        agent.set_ready(true);
        agent
    }

    fn apply(&mut self, change: IndexChange) {
        let affected = self.index.apply_tracked(change, &mut MeshChanges::default());
        Arc::make_mut(&mut self.catalog).update(&self.index, &self.own, &affected);
    }

    pub(super) fn set_ready(&mut self, ready: bool) {
        for service in SERVICES {
            let mut metadata = metadata(service);
            metadata["labels"] = json!({SERVICE_LABEL: metadata["name"]});
            let endpoints = json!([{"addresses": ["10.1.0.1"], "conditions": {"ready": ready}}]);
            let ports = json!([{"name": port_name(service), "port": 8080}]);
            let object =
                json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
            let (key, slice) =
                SliceInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
            self.apply(IndexChange::Put(IndexedObject::Slice(key, slice)));
        }
    }

    pub(super) fn set_exported(&mut self, services: &[&str], is_exported: bool) {
        for service in services.iter().map(|service| key(service)) {
            self.apply(match is_exported {
                true => IndexChange::Put(IndexedObject::Export(service, ServiceExport::default())),
                false => IndexChange::Remove(IndexedObjectKey::Export(service)),
            });
        }
    }

    /// Lets the export of `cart` require a policy that the cluster lacks.
    pub(super) fn require_missing_policy(&mut self) {
        let export = ServiceExport { required_policy: Some("deny".to_owned()), ..ServiceExport::default() };
        self.apply(IndexChange::Put(IndexedObject::Export(key("shop/cart"), export)));
    }

    /// Applies a federation-wide object.
    pub(super) fn put(&mut self, name: &str, spec: &Value) -> ObjectKey {
        let route = object(name, spec, "federation");
        let key = route.object.meta.key.clone();
        self.apply(IndexChange::Put(IndexedObject::Route(route)));
        key
    }

    pub(super) fn delete(&mut self, key: &ObjectKey) {
        self.apply(IndexChange::Remove(IndexedObjectKey::Route(key.clone())));
    }

    /// Whether it exports `cart` with a ready pod, and has power.
    pub(super) fn serves(&self) -> bool {
        let shard = self.catalog.shards.get(&key("shop/cart"));
        self.lost_at.is_none() && shard.is_some_and(|shard| shard.endpoints().any(|endpoint| endpoint.ready))
    }

    pub(super) fn exports(&self) -> bool {
        self.catalog.shards.contains_key(&key("shop/cart"))
    }

    /// Builds the next configuration from the last one.
    fn configure(&mut self) {
        self.config = self.build(&self.config);
    }

    fn build(&self, before: &SharedProxyConfig) -> SharedProxyConfig {
        let Agent { own, catalog, view, verdicts, .. } = self;
        let inputs =
            ProxyConfigInputs { own, cached_view: view, catalog, verdicts, foreign: &Arc::default() };
        let changes = ProxyConfigChanges::since(before, &inputs);
        before.next(&inputs, &changes, |_| AssignedAddresses::default()).unwrap_or_else(|| before.clone())
    }

    fn catalog_changes(&self) -> Vec<CatalogChange> {
        let lanes =
            self.verdicts.iter().map(|(cluster, (verdict, _))| (cluster.clone(), *verdict, None)).collect();
        let mut changes = vec![
            CatalogChange::PutProfile {
                network: name("flat"),
                locality: Default::default(),
                probes: Vec::new(),
            },
            CatalogChange::PutLanes { lanes },
        ];
        for (service, shard) in &self.catalog.shards {
            let service = service.to_string();
            changes.extend([
                put(&service, shard.export.clone()),
                put_endpoints(&service, shard.endpoints().cloned().collect()),
            ]);
        }
        changes.push(CatalogChange::Synced { services: self.catalog.shards.keys().cloned().collect() });
        changes
    }

    /// The reasons of an own object's conditions that report a problem.
    pub(super) fn problems(&self, key: &ObjectKey) -> Vec<&'static str> {
        let statuses = self.config.routes.statuses(key);
        statuses
            .iter()
            .flat_map(|status| &status.conditions)
            .filter(|c| c.is_problem())
            .map(|c| c.reason)
            .collect()
    }

    /// The percentage of the calls to an import that each `SERVICE@CLUSTER` gets. What is missing from 100 gets 503.
    pub(super) fn shares(&self, service: &str) -> BTreeMap<String, u32> {
        let routing = self.config.routes.routing_for(&import_target(&key(service)), None);
        let whole = Backend::Import { service: key(service), port: 80, cluster: None };
        let backends = match routing.and_then(|routing| routing.ports.get(&80)) {
            Some(routes) => {
                routes.rules[0].backends.iter().map(|b| (&b.backend, f64::from(b.weight))).collect()
            }
            None => vec![(&whole, 1.0)],
        };
        let total: f64 = backends.iter().map(|(_, weight)| weight).sum();
        let mut shares = BTreeMap::<String, f64>::new();
        for (backend, weight) in backends {
            let Backend::Import { service, cluster, .. } = backend else {
                *shares.entry(backend.to_string()).or_default() += 100.0 * weight / total;
                continue;
            };
            for percentile in 0..100 {
                let chosen = self.first_priority(service, cluster.as_ref(), percentile);
                for cluster in &chosen {
                    *shares.entry(format!("{}@{cluster}", service.name)).or_default() +=
                        weight / total / chosen.len() as f64;
                }
            }
        }
        shares
            .into_iter()
            .map(|(place, share)| (place, share.round() as u32))
            .filter(|(_, share)| *share > 0)
            .collect()
    }

    /// The reachable clusters that a call with this percentile tries first.
    fn first_priority(
        &self,
        service: &ServiceKey,
        only: Option<&ClusterName>,
        percentile: u8,
    ) -> Vec<&ClusterName> {
        let Some(outbound) = self.config.outbound.get(service) else { return Vec::new() };
        let drain = outbound.drain.as_ref().and_then(|drain| drain.ports.get(&80)).filter(|_| only.is_none());
        let candidates = outbound
            .import
            .candidates
            .iter()
            .filter(|c| c.tier != Tier::Avoided && only.is_none_or(|only| *only == c.cluster));
        let ranked = candidates.map(|candidate| {
            let usual = base_priority(candidate, outbound.traffic, true);
            (
                drain.map_or(usual, |drain| drain.priority(&candidate.cluster, usual, percentile)),
                &candidate.cluster,
            )
        });
        let best = ranked.clone().map(|(priority, _)| priority).min();
        ranked.filter(|(priority, _)| Some(*priority) == best).map(|(_, cluster)| cluster).collect()
    }
}

fn port_name(service: &str) -> &'static str {
    if service == "shop/db" { "sql" } else { "http" }
}

pub(super) struct Federation {
    pub(super) store: TestFederation,
    /// The agents of [`CLUSTERS`].
    pub(super) agents: Vec<Agent>,
    /// The version to which the agents downgrade their catalogs.
    pub(super) command_version: u32,
    now: u64,
}

impl Federation {
    /// The first `exporters` of [`CLUSTERS`] export all services, in that order.
    pub(super) fn new(exporters: usize) -> Self {
        let mut world = Federation {
            store: TestFederation::of(&CLUSTERS),
            agents: CLUSTERS.map(Agent::new).into(),
            command_version: u32::MAX,
            now: 0,
        };
        for at in 0..exporters {
            world.agents[at].set_exported(&SERVICES, true);
            world.upload(at);
        }
        world.settle();
        world
    }

    pub(super) fn lose(&mut self, at: usize) {
        self.agents[at].lost_at.get_or_insert(self.now);
    }

    /// Removes a cluster, and lets an empty one join under its name.
    pub(super) fn replace(&mut self, at: usize) {
        self.store.remove(CLUSTERS[at]);
        self.store.member(CLUSTERS[at]);
        self.agents[at] = Agent::new(CLUSTERS[at]);
    }

    pub(super) fn upload(&mut self, at: usize) {
        let changes = self.agents[at].catalog_changes().into_iter();
        self.store
            .put(CLUSTERS[at], changes.map(|change| change.downgrade_to(self.command_version)).collect());
    }

    /// Advances the time by a tick. Every second agent talks to the servers, so changes arrive in different orders.
    pub(super) fn tick(&mut self) {
        self.now += TICK_MS;
        self.store.at += TICK_MS;
        let now = self.now;
        let is_lost_for = |agent: &Agent, ms| agent.lost_at.is_some_and(|at| now >= at + ms);
        let verdict = |agent: &Agent| {
            if is_lost_for(agent, PROBE_TIMEOUT_MS) { LaneVerdict::Down } else { LaneVerdict::Up }
        };
        let verdicts: LaneVerdicts =
            self.agents.iter().map(|agent| (agent.own.cluster.clone(), (verdict(agent), None))).collect();
        for (at, cluster) in CLUSTERS.into_iter().enumerate() {
            let is_live =
                matches!(self.store.state.clusters[&self.store.id(cluster)].lease, Lease::Live { .. });
            if self.agents[at].lost_at.is_some() {
                if is_live && is_lost_for(&self.agents[at], LEASE_TTL_MS) {
                    self.store.lapse(cluster);
                }
                continue;
            }
            if !is_live {
                self.store.revive(cluster);
            }
            let mut others = verdicts.clone();
            others.remove(&self.agents[at].own.cluster);
            self.agents[at].verdicts = Arc::new(others);
            if (now / TICK_MS) % 2 == at as u64 % 2 {
                self.upload(at);
                let view = ViewComputation::new(&self.store.state).view(self.store.id(cluster));
                self.agents[at].view = held(self.store.index, view.items.into_values().collect());
            }
            self.agents[at].configure();
        }
    }

    /// Waits until every agent is current, and checks that its configuration equals one built from nothing.
    pub(super) fn settle(&mut self) {
        (0..SETTLE_MS / TICK_MS).for_each(|_| self.tick());
        for agent in self.agents.iter().filter(|agent| agent.lost_at.is_none()) {
            let anew = agent.build(&SharedProxyConfig::default());
            assert_eq!(agent.config.outbound, anew.outbound);
            assert_eq!(agent.config.routes.parents, anew.routes.parents);
        }
    }

    /// [`Agent::shares`] of one cluster as text, once all agents are current.
    pub(super) fn shares(&mut self, caller: &str, service: &str) -> String {
        self.settle();
        let at = CLUSTERS.iter().position(|cluster| *cluster == caller).unwrap();
        let shares = self.agents[at].shares(service);
        shares.iter().map(|(place, share)| format!("{place} {share}")).collect::<Vec<_>>().join(", ")
    }
}
