//! The routes whose parent is an EgressNetwork. In a network that denies, they are the exceptions.

use super::KIND;
use crate::egress::{read_host, read_port};
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, list};
use crate::linkerd::annotations::has_annotations;
use crate::linkerd::routes::take_spec;
use crate::linkerd::{POLICY, ROUTE_KINDS};
use sealane_route::hostname::HostPattern;
use sealane_route::object::GATEWAY_GROUP;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// At each port, Linkerd uses only the routes of the first kind that has any.
const KIND_PRECEDENCE: [&str; 4] = ["GRPCRoute", "HTTPRoute", "TLSRoute", "TCPRoute"];

/// A route at one of its parents.
pub(super) struct EgressRoute<'a> {
    pub(super) spec: Field<'a>,
    pub(super) port: u16,
    /// Empty for every address of the network.
    pub(super) hosts: Vec<HostPattern>,
    network: &'a InputObject,
    /// The rules that send traffic to its original destination.
    forwarding_rules: Vec<Field<'a>>,
}

pub(super) fn read_all<'a>(inventory: &Inventory<'a>) -> Vec<EgressRoute<'a>> {
    let kinds = ROUTE_KINDS.into_iter().chain([(GATEWAY_GROUP, "TLSRoute"), (GATEWAY_GROUP, "TCPRoute")]);
    let mut routes = Vec::new();
    for object in kinds.flat_map(|(group, kind)| inventory.all(group, kind)) {
        if list(&object.value["spec"]["parentRefs"]).any(|parent| parent["kind"] == KIND) {
            let spec = take_spec(object);
            // Without a misspelt `hostnames`, the route would allow every host.
            spec.allow_only(&["parentRefs", "hostnames", "rules"]);
            if has_annotations(object) {
                object.annotations().warn("retries and timeouts do not apply to outside hosts");
            }
            let parents = spec.get("parentRefs").items().into_iter().filter(|it| it.peek()["kind"] == KIND);
            routes.extend(parents.filter_map(|parent| EgressRoute::read(inventory, &spec, &parent)));
        }
    }
    routes
}

/// The routes of a network that allow something to the pods of `namespace`.
pub(super) fn active<'r, 'a>(
    routes: &'r [EgressRoute<'a>],
    network: &InputObject,
    namespace: Option<&str>,
) -> Vec<&'r EgressRoute<'a>> {
    let applies = |route: &&EgressRoute<'a>| {
        let own = route.spec.object.namespace.as_str();
        std::ptr::eq(route.network, network) && (own == network.namespace || Some(own) == namespace)
    };
    let mut active: Vec<_> = routes.iter().filter(applies).collect();
    active.sort_by_key(|route| KIND_PRECEDENCE.iter().position(|kind| *kind == route.spec.object.kind));
    let mut first_by_port = BTreeMap::new();
    active.retain(|route| {
        let object = route.spec.object;
        let first = *first_by_port.entry(route.port).or_insert(object);
        if first.kind != object.kind {
            route.spec.warn(format!("is left out at port {}: Linkerd prefers {first}", route.port));
        }
        first.kind == object.kind && !object.has_errors() && !route.forwarding_rules.is_empty()
    });
    active
}

impl<'a> EgressRoute<'a> {
    fn read(inventory: &Inventory<'a>, spec: &Field<'a>, parent: &Field<'a>) -> Option<Self> {
        if !parent.get("group").accept_if(&[POLICY]) {
            parent.get("group").reject(format!("must be {POLICY}"));
        }
        let hosts = spec.alternatives("hostnames").items().iter().filter_map(read_host).collect();
        let rules = spec.get("rules");
        let namespace = parent.get("namespace").text().unwrap_or(&spec.object.namespace);
        let network =
            inventory.require(parent, (POLICY, KIND), namespace, parent.get("name").required_text()?)?;
        // An HTTPRoute without rules has one that matches every request.
        let has_default_rule = spec.object.kind == "HTTPRoute" && !rules.is_set();
        let mut forwarding_rules = if has_default_rule { vec![rules] } else { rules.items() };
        forwarding_rules.retain(|rule| check_forwarding(rule, network));
        Some(EgressRoute {
            spec: spec.clone(),
            port: read_port(&parent.get("port"))?,
            hosts,
            network,
            forwarding_rules,
        })
    }

    pub(super) fn report_lost_conditions(&self) {
        let matches: Vec<_> = self.forwarding_rules.iter().map(|rule| rule.get("matches")).collect();
        if !matches.iter().any(|it| matches_everything(it.peek())) {
            for field in matches {
                field.widens("is left out: an EgressPolicy allows all requests to a destination");
            }
        }
        if self.hosts.is_empty() && self.spec.object.kind != "TCPRoute" {
            self.spec.widens(format!(
                "has no hostnames, so every protocol is allowed at port {} of {}",
                self.port, self.network
            ));
        }
    }
}

/// Returns whether a rule sends traffic to its original destination, and reports what else it does.
fn check_forwarding(rule: &Field<'_>, network: &InputObject) -> bool {
    rule.allow_only(&[
        "name",
        "matches",
        "backendRefs",
        "filters",
        "timeouts",
        "retry",
        "sessionPersistence",
    ]);
    let is_original = |backend: &Value| {
        backend["kind"] == KIND
            && backend["name"] == network.name
            && backend["namespace"].as_str().unwrap_or(&rule.object.namespace) == network.namespace
            && backend["weight"] != 0
    };
    let backends = rule.get("backendRefs").items();
    let redirects = list(rule.get("filters").peek()).any(|filter| filter["type"] == "RequestRedirect");
    if redirects || !backends.iter().all(|it| is_original(it.peek())) {
        rule.widens(
            "cannot send traffic elsewhere: it reaches the outside host if the EgressPolicy allows that",
        );
    }
    let settings = ["filters", "timeouts", "retry", "sessionPersistence"].map(|name| rule.get(name));
    for field in settings.into_iter().chain(backends.iter().map(|it| it.get("filters"))).filter(Field::is_set)
    {
        field.warn("does not apply to outside hosts");
    }
    !redirects && (backends.is_empty() || backends.iter().any(|it| is_original(it.peek())))
}

fn matches_everything(matches: &Value) -> bool {
    let all =
        [json!({}), json!({"path": {"value": "/"}}), json!({"path": {"type": "PathPrefix", "value": "/"}})];
    matches.is_null() || *matches == json!([]) || list(matches).any(|it| all.contains(it))
}
