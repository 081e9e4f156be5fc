//! Tests from YAML to the decision, and their helpers. The parent is the Service `shop/cart`.

mod conditions;
mod filters;
mod findings;
mod matching;
mod policies;

use crate::compile::{CompiledRouting, RouteCondition, compile};
use crate::kind::ObjectKind;
use crate::matcher::RouteMatcher;
use crate::matches::DescribedRequest;
use crate::object::{ObjectKey, ObjectMetadata, RoutingObject, Target, TargetKind};
use crate::table::{Backend, Routing};
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::{Namespace, PortName, ServiceKey};
use sealane_core::time::Millis;

const PARENT: &str = "{group: '', kind: Service, name: cart}";

fn object(kind: ObjectKind, name: &str, created: u64, spec: &str) -> RoutingObject {
    let key = ObjectKey { kind, namespace: Namespace::parse("shop").unwrap(), name: name.to_owned() };
    let meta = ObjectMetadata { key, generation: 1, created: Millis(created), scope: None };
    RoutingObject::parse(meta, &serde_saphyr::from_str(spec).unwrap())
}

fn route(kind: ObjectKind, name: &str, created: u64, rules: &str) -> RoutingObject {
    object(kind, name, created, &format!("{{parentRefs: [{PARENT}], rules: [{rules}]}}"))
}

fn http(rules: &str) -> RoutingObject {
    route(ObjectKind::HttpRoute, "a", 0, rules)
}

/// Compiles for a Service with the ports `http` 80 and `db` 5432. Every backend exists, except `missing`.
fn compiled(objects: &[RoutingObject]) -> CompiledRouting {
    let port = |name, port| Port {
        name: PortName::parse(name).unwrap(),
        protocol: Protocol::Tcp,
        port,
        app_protocol: None,
    };
    let parent = Target { kind: TargetKind::Service, service: ServiceKey::parse("shop/cart").unwrap() };
    let resolve = |_: &RoutingObject, target: &Target, port| match target.service.name.as_str() {
        "missing" => Err(RouteCondition::unresolved("BackendNotFound", format!("{target} does not exist"))),
        _ => Ok(Backend::Import { service: target.service.clone(), port, cluster: None }),
    };
    let compiled = compile(&parent, Ok(&[port("http", 80), port("db", 5432)]), objects, resolve);
    assert_eq!(Routing::decode(&compiled.routing.encode()).unwrap(), compiled.routing);
    compiled
}

fn matcher(objects: &[RoutingObject]) -> RouteMatcher {
    RouteMatcher::new(compiled(objects).routing.ports.remove(&80).unwrap())
}

/// Each fault in the objects' conditions, as `name type reason: message`.
fn problems(objects: &[RoutingObject]) -> Vec<String> {
    let mut problems = Vec::new();
    for status in compiled(objects).statuses {
        for c in status.conditions.iter().filter(|condition| condition.is_problem()) {
            problems.push(format!("{} {} {}: {}", status.object.name, c.kind, c.reason, c.message));
        }
    }
    problems
}

/// Reads `METHOD TARGET name=value ...`.
fn request(text: &str) -> DescribedRequest {
    let mut words = text.split(' ').map(str::to_owned);
    let (method, target) = (words.next().unwrap(), words.next().unwrap());
    let header = |word: String| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    DescribedRequest { method, target, headers: words.map(|word| header(word).unwrap()).collect() }
}
