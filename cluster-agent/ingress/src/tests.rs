//! Translates objects written in YAML, and compares summaries of the results.

mod gateways;
mod routes;
mod tls;

use crate::inputs::{
    ClusterFacts, CrossNamespaceRef, IngressKind, IngressNamespaces, IngressOptions, ObjectName,
};
use crate::output::{ObjectStatus, TranslatedGateway, Translation};
use crate::{IngressObject, IngressObjects, Translator};
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::{Namespace, PortName};
use sealane_core::time::Millis;
use sealane_route::compile::RouteCondition;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, ObjectMetadata, RoutingObject, Target};
use sealane_route::rule_policy::RulePolicy;
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

const HTTP: &str = "{name: web, port: 80, protocol: HTTP}";
const TO_CART: &str = "rules: [{backendRefs: [{name: cart, port: 80}]}]";

/// Every backend whose name begins with `cart` exists.
#[derive(Default)]
struct Facts {
    routes: BTreeMap<ObjectKey, Arc<RoutingObject>>,
    /// Each as `KIND NAMESPACE to KIND NAMESPACE/NAME`.
    grants: Vec<&'static str>,
    ports: Vec<Port>,
    port_lookups: Cell<usize>,
}

impl ClusterFacts for Facts {
    fn rule_policies(&self, _: &ObjectKey) -> Vec<(Option<String>, RulePolicy)> {
        Vec::new()
    }

    fn routes(&self) -> Vec<Arc<RoutingObject>> {
        self.routes.values().cloned().collect()
    }

    fn namespace_labels(&self, namespace: &str) -> BTreeMap<String, String> {
        [("team".to_owned(), namespace.to_owned())].into()
    }

    fn is_granted(&self, reference: CrossNamespaceRef<'_>) -> bool {
        let CrossNamespaceRef { from_kind, from_namespace, to_kind, to, .. } = reference;
        self.grants.contains(&format!("{from_kind} {from_namespace} to {to_kind} {to}").as_str())
    }

    fn ports(&self, backend: &Target) -> Option<&[Port]> {
        self.port_lookups.set(self.port_lookups.get() + 1);
        backend.service.name.as_str().starts_with("cart").then_some(self.ports.as_slice())
    }
}

/// A manifest cluster with the Gateway `shop/public`. Each added object is newer than those before it.
struct Cluster {
    objects: IngressObjects,
    facts: Facts,
    options: IngressOptions,
    translator: Translator,
    clock: u64,
}

fn name(text: &str) -> ObjectName {
    let (namespace, name) = text.split_once('/').unwrap_or(("shop", text));
    ObjectName { namespace: namespace.to_owned(), name: name.to_owned() }
}

fn fields(yaml: &str) -> Value {
    serde_saphyr::from_str(&format!("{{{yaml}}}")).unwrap()
}

/// The conditions that are not plainly true, as `Type:Reason`, with `!` before a false one.
fn summary(conditions: &[RouteCondition]) -> String {
    let notable = conditions.iter().filter(|c| !c.is_true || c.reason != c.kind);
    Vec::from_iter(notable.map(|c| format!("{}{}:{}", if c.is_true { "" } else { "!" }, c.kind, c.reason)))
        .join(" ")
}

impl Cluster {
    fn new(listeners: &str, rest: &str) -> Self {
        let port = |name, port| Port {
            name: PortName::parse(name).unwrap(),
            protocol: Protocol::Tcp,
            port,
            app_protocol: None,
        };
        let mut cluster = Cluster {
            objects: IngressObjects::default(),
            facts: Facts { ports: vec![port("http", 80), port("https", 443)], ..Facts::default() },
            options: IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None },
            translator: Translator::default(),
            clock: 0,
        };
        cluster.set_gateway(listeners, rest);
        cluster
    }

    fn set(&mut self, kind: IngressKind, object_name: &str, mut object: Value) {
        let ObjectName { namespace, name } = name(object_name);
        self.clock += 1;
        let created = format!("2026-01-01T00:00:{:02}Z", self.clock);
        object["metadata"] = json!({"namespace": namespace, "name": name, "creationTimestamp": created});
        self.objects.set(IngressObject::parse(kind, &object));
    }

    fn set_spec(&mut self, kind: IngressKind, name: &str, spec: &str) {
        self.set(kind, name, json!({"spec": fields(spec)}));
    }

    fn set_gateway(&mut self, listeners: &str, rest: &str) {
        let spec = format!("gatewayClassName: sealane, listeners: [{listeners}], {rest}");
        self.set_spec(IngressKind::Gateway, "public", &spec);
    }

    fn set_config_map(&mut self, name: &str, key: &str, text: &str) {
        self.set(IngressKind::ConfigMap, name, json!({"data": {key: text}}));
    }

    /// The parent is the Gateway, unless `spec` names others.
    fn set_route(&mut self, kind: ObjectKind, route_name: &str, spec: &str) -> ObjectKey {
        let (ObjectName { namespace, name }, mut spec) = (name(route_name), fields(spec));
        if spec["parentRefs"].is_null() {
            spec["parentRefs"] = json!([{"name": "public", "namespace": "shop"}]);
        }
        self.clock += 1;
        let key = ObjectKey { kind, namespace: Namespace::parse(&namespace).unwrap(), name };
        let meta =
            ObjectMetadata { key: key.clone(), generation: 1, created: Millis(self.clock), scope: None };
        self.facts.routes.insert(key.clone(), Arc::new(RoutingObject::parse(meta, &spec)));
        key
    }

    fn translate(&mut self) -> Translation {
        self.translator.translate(&self.objects, &self.facts, &self.options)
    }

    fn translate_route(&mut self, key: &ObjectKey) -> Translation {
        let changes = [(key.clone(), self.facts.routes.get(key).cloned())].into();
        self.translator.translate_routes(&self.objects, &self.facts, &self.options, &changes)
    }

    fn gateway(&mut self) -> Arc<TranslatedGateway> {
        self.translate().gateways[&name("public")].clone()
    }

    fn status_of(&mut self, kind: IngressKind, object_name: &str) -> Arc<ObjectStatus> {
        self.translate().statuses[&(kind, name(object_name))].clone()
    }

    fn status(&mut self) -> Arc<ObjectStatus> {
        self.status_of(IngressKind::Gateway, "public")
    }

    fn listener_summary(&mut self, at: usize) -> String {
        summary(&self.status().listeners[at].conditions)
    }

    fn route_summary(&mut self, key: &ObjectKey) -> Vec<String> {
        self.translate().routes[key].parents.iter().map(|parent| summary(&parent.conditions)).collect()
    }

    /// Each virtual host as `LISTENER HOST: ROUTES`.
    fn hosts(&mut self) -> Vec<String> {
        let gateway = self.gateway();
        let lines = gateway.virtual_hosts.iter().map(|(key, host)| {
            let routes = host.tables.iter().flat_map(|table| &table.rules).map(|rule| rule.route.as_str());
            format!("{} {}: {}", key.listener, key.hostname, Vec::from_iter(routes).join(" "))
        });
        lines.collect()
    }
}
