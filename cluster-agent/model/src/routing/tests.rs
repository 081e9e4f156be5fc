//! A cluster `east` for the tests of routing, from its objects to the messages for its proxies.

mod failover;
mod federated;
mod federation;
mod findings;
mod ingress;
mod local;
mod protocols;
mod proxies;
mod simulation;
mod status;

use super::*;
use crate::catalog::LocalCatalog;
use crate::index::{
    FieldErrors, IndexChange, IndexedObject, IndexedObjectKey, MeshChanges, ReferenceGrant, SERVICE_LABEL,
    ServiceExport, SliceInfo, service,
};
use crate::proxy_config::SharedProxyConfig;
use crate::proxy_config::testing::{ConfigTestState, gateway_candidate, held, import, name, own, peer};
use sealane_core::model::routing::{FederatedObject, FederatedRouting};
use sealane_core::model::service::Tier;
use sealane_core::time::Millis;
use sealane_core::view::{Import, ViewItem, ViewKey};
use sealane_route::kind::ObjectKind;
use serde_json::{Value, from_value, json};

struct Cluster {
    index: ClusterIndex,
    catalog: LocalCatalog,
    state: ConfigTestState,
    common: Arc<SharedProxyConfig>,
}

fn metadata(key: &str) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    json!({"namespace": namespace, "name": name})
}

/// A reference to `Service NAMESPACE/NAME` or `ServiceImport NAMESPACE/NAME`, with port 80.
fn reference(text: &str) -> Value {
    let (kind, key) = text.split_once(' ').unwrap();
    let mut reference = metadata(key);
    reference["group"] = json!(if kind == "Service" { "" } else { "multicluster.x-k8s.io" });
    (reference["kind"], reference["port"]) = (json!(kind), json!(80));
    reference
}

fn target(text: &str) -> Target {
    let (kind, key) = text.split_once(' ').unwrap();
    if kind == "Service" { service_target(&name(key)) } else { import_target(&name(key)) }
}

fn route_spec(parent: &str, backends: &[&str]) -> Value {
    let backends: Vec<Value> = backends.iter().map(|backend| reference(backend)).collect();
    json!({"parentRefs": [reference(parent)], "rules": [{"backendRefs": backends}]})
}

fn policy_spec(target: &str, mut settings: Value) -> Value {
    settings["targetRef"] = reference(target);
    settings["targetRef"]["port"].take();
    settings
}

fn object(key: &str, spec: &Value, scope: &str) -> IndexedRoute {
    let kind =
        if spec.get("targetRef").is_some() { ObjectKind::TrafficPolicy } else { ObjectKind::HttpRoute };
    let mut metadata = metadata(key);
    metadata["annotations"] = json!({"sealane.dev/scope": scope});
    IndexedRoute::reduce(kind, &from_value(metadata).unwrap(), spec, None).unwrap().unwrap()
}

/// The backends and mirrors of a table, as text.
fn backends(routing: Option<&Routing>) -> String {
    routing.into_iter().flat_map(Routing::backends).map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl Cluster {
    fn new() -> Self {
        let state = ConfigTestState::new(held(1, vec![peer("west")]), Arc::default());
        Cluster {
            index: ClusterIndex::default(),
            catalog: LocalCatalog::default(),
            state,
            common: Arc::default(),
        }
    }

    /// Builds the next configuration, and checks that it equals one built from nothing.
    fn build(&mut self) {
        self.common = Arc::new(self.state.build(&self.common));
        assert_eq!(
            self.common.routes.parents,
            self.state.build(&SharedProxyConfig::default()).routes.parents
        );
    }

    fn apply(&mut self, change: IndexChange) {
        let mut changes = MeshChanges::default();
        let affected = self.index.apply_tracked(change, &mut changes);
        self.index.track_route_backends(&changes);
        if self.catalog.update(&self.index, &own(), &affected) {
            self.state.catalog = Arc::new(self.catalog.clone());
        }
        self.build();
    }

    fn put(&mut self, object: IndexedObject) {
        self.apply(IndexChange::Put(object));
    }

    fn put_object(&mut self, key: &str, spec: &Value, scope: &str) -> ObjectKey {
        let route = object(key, spec, scope);
        let key = route.object.meta.key.clone();
        self.put(IndexedObject::Route(route));
        key
    }

    fn route(&mut self, key: &str, parent: &str, backends: &[&str]) -> ObjectKey {
        self.put_object(key, &route_spec(parent, backends), "cluster")
    }

    fn remove(&mut self, key: &ObjectKey) {
        self.apply(IndexChange::Remove(IndexedObjectKey::Route(key.clone())));
    }

    fn service(&mut self, key: &str, cluster_ip: &str) {
        self.service_of_type(key, "ClusterIP", cluster_ip);
    }

    fn service_of_type(&mut self, key: &str, type_: &str, cluster_ip: &str) {
        let spec = json!({"type": type_, "clusterIP": cluster_ip, "ports": [{"name": "http", "port": 80}]});
        let object = from_value(json!({"metadata": metadata(key), "spec": spec})).unwrap();
        let (key, service) = service::reduce(object, &mut FieldErrors::new()).unwrap();
        self.put(IndexedObject::Service(key, service));
    }

    fn endpoints(&mut self, key: &str, endpoints: Value) {
        let mut metadata = metadata(key);
        metadata["labels"] = json!({SERVICE_LABEL: metadata["name"]});
        let ports = json!([{"name": "http", "port": 8080}]);
        let object =
            json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
        let (key, slice) =
            SliceInfo::reduce(from_value(object).unwrap(), &mut FieldErrors::new()).unwrap().unwrap();
        self.put(IndexedObject::Slice(key, slice));
    }

    fn export(&mut self, key: &str) {
        self.put(IndexedObject::Export(name(key), ServiceExport::default()));
    }

    fn grant(&mut self, key: &str, spec: &Value) {
        let (key, grant) =
            ReferenceGrant::reduce(&from_value(metadata(key)).unwrap(), spec, &mut Vec::new()).unwrap();
        self.put(IndexedObject::Grant(key, grant));
    }

    fn view(&mut self, item: ViewItem) {
        self.state.held.items.extend(held(1, vec![item]).items);
        self.build();
    }

    fn import(&mut self, key: &str, clusters: &[&str]) {
        let candidates = clusters.iter().map(|cluster| gateway_candidate(cluster, Tier::Remote));
        self.view(ViewItem::Import(import(key, candidates.collect())));
    }

    fn remove_import(&mut self, key: &str) {
        self.state.held.items.remove(&ViewKey::Import(name(key)));
        self.build();
    }

    /// Lets `west` send objects with an existing import.
    fn receive(&mut self, key: &str, specs: &[Value]) {
        let object = |(at, spec): (usize, &Value)| FederatedObject {
            parent_subsets: Default::default(),
            kind: if spec.get("targetRef").is_some() { "TrafficPolicy" } else { "HTTPRoute" }.to_owned(),
            name: format!("sent-{at}"),
            generation: 1,
            created: Millis(0),
            spec: spec.to_string().into(),
            summary: String::new(),
        };
        let objects = specs.iter().enumerate().map(object).collect();
        let routing = FederatedRouting {
            cluster: name("west"),
            objects,
            senders: Vec::new(),
            unready: [(name("west"), 3)].into(),
        };
        let import = Import::clone(self.state.held.import(&name(key)).unwrap());
        self.view(ViewItem::Import(Arc::new(Import { routing: Some(Arc::new(routing)), ..import })));
    }

    fn routing(&self, parent: &str, caller: &str) -> Option<&Routing> {
        self.common.routes.routing_for(&target(parent), Some(&name(caller)))
    }

    fn backends(&self, parent: &str, caller: &str) -> String {
        backends(self.routing(parent, caller))
    }

    /// The reasons of an object's conditions that report a problem.
    fn problems(&self, key: &ObjectKey) -> Vec<&'static str> {
        let statuses = self.common.routes.statuses(key);
        assert!(!statuses.is_empty());
        statuses.iter().flat_map(|s| &s.conditions).filter(|c| c.is_problem()).map(|c| c.reason).collect()
    }
}
