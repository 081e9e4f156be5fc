//! Prints a route of a Service again if Linkerd reads it differently than Sealane.

use super::annotations::{REQUEST_TIMEOUT, has_annotations, rule_fields, set_grpc_retries};
use super::service_profile::ActiveProfiles;
use super::{POLICY, ROUTE_KINDS};
use crate::field::{Field, InputObject};
use crate::inventory::{Service, ServiceRef, list};
use crate::manifest::{GATEWAY_VERSION, check_manifest, manifest, referenced_service};
use crate::output::Output;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The ports of each Service that have routes for all callers. `None` means all ports.
pub(super) type RoutedPorts = BTreeMap<ServiceRef, Vec<Option<u64>>>;

pub(super) fn convert(output: &mut Output<'_>, profiles: &ActiveProfiles<'_>) -> RoutedPorts {
    let inventory = output.inventory;
    let (mut routed, mut consumer_routes) = (RoutedPorts::new(), Vec::new());
    for route in ROUTE_KINDS.iter().flat_map(|(group, kind)| inventory.all(group, kind)) {
        let mut spec = route.value["spec"].clone();
        if service_parents(&spec).next().is_none() {
            continue;
        }
        remove_overridden_parents(route, &mut spec, profiles);
        for parent in service_parents(&spec) {
            let service = referenced_service(parent, &route.namespace);
            output.policy(&service).has_http_route = true;
            if service.namespace == route.namespace {
                grant_backends(output, route);
                routed.entry(service).or_default().push(parent["port"].as_u64());
            } else {
                consumer_routes.push((route, service));
            }
        }
        convert_route(output, route, spec);
    }
    for (route, service) in consumer_routes.iter().filter(|(_, service)| routed.contains_key(service)) {
        route.root().warn(format!(
            "replaces all routes in the namespace of {service}, for the callers in {}",
            route.namespace
        ));
    }
    routed
}

fn service_parents(spec: &Value) -> impl Iterator<Item = &Value> {
    list(&spec["parentRefs"]).filter(|parent| parent["kind"] == "Service")
}

fn remove_overridden_parents(route: &InputObject, spec: &mut Value, profiles: &ActiveProfiles<'_>) {
    let Some(parents) = spec["parentRefs"].as_array_mut() else { return };
    parents.retain(|parent| {
        let service = referenced_service(parent, &route.namespace);
        let Some(profile) = profiles.find(&service, &route.namespace).filter(|_| parent["kind"] == "Service")
        else {
            return true;
        };
        let effect = match route.group.as_str() {
            POLICY => "It is left out there",
            _ => "Sealane would follow it, so delete the route or this parent",
        };
        take_spec(route)
            .warn(format!("Linkerd ignores this route for {service}, because of {profile}. {effect}"));
        false
    });
}

/// Marks the whole `spec` as read. That would hide unread conditions of a route that also restricts access.
pub(super) fn take_spec(route: &InputObject) -> Field<'_> {
    let field = route.traffic_spec();
    if list(&field.accept()["parentRefs"]).any(|parent| parent["kind"] == "Server") {
        field.fail("has a Server and a Service or an EgressNetwork as parents: write a route for each");
    }
    field
}

fn grant_backends<'a>(output: &mut Output<'a>, route: &'a InputObject) {
    for backend in list(&route.value["spec"]["rules"]).flat_map(|rule| list(&rule["backendRefs"])) {
        let service = referenced_service(backend, &route.namespace);
        if service.namespace != route.namespace {
            route.root().warn(format!("gets a ReferenceGrant for {service}, because Linkerd needs none"));
            output.grant(route, &route.namespace, &service);
        }
    }
}

fn convert_route<'a>(output: &mut Output<'a>, route: &'a InputObject, mut spec: Value) {
    let inventory = output.inventory;
    let Some(first) = service_parents(&spec).next().cloned() else { return };
    let services: Vec<_> =
        service_parents(&spec).map(|it| referenced_service(it, &route.namespace)).collect();
    let found = services.iter().filter_map(|it| inventory.service(it));
    let annotated: Vec<_> = found.map(|it| it.object).filter(|it| has_annotations(it)).collect();
    let names_core = spec.to_string().contains(r#""group":"core""#);
    let written = route.root().get("spec");
    if !written.get("hostnames").items().is_empty() {
        written.get("hostnames").warn("is ignored: the route applies to every Host");
    }
    if route.group != POLICY && !names_core && !has_annotations(route) && annotated.is_empty() {
        // Nothing shows that the route is Linkerd's, and in other meshes such a rule refuses requests.
        if list(&spec["rules"]).any(lacks_backends) {
            written.warn("a rule without backends answers 500: if Linkerd sent its requests to the parent, name that as the backend");
        }
        return;
    }
    let field = take_spec(route);
    report_differences(&field);
    for (parent, service) in service_parents(&spec).zip(&services) {
        set_grpc_retries(output, &route.annotations(), service);
        inventory.service(service).inspect(|found| report_ports(&field, parent, found));
    }
    if !annotated.is_empty() && services.iter().any(|service| *service != services[0]) {
        field.warn("gets the annotations of one Service for all its parents: write a route for each");
    }
    let fields = if route.kind == "HTTPRoute" {
        rule_fields(&[&[route], &annotated[..]].concat())
    } else {
        for timeout in annotated.iter().map(|it| it.annotations().get(REQUEST_TIMEOUT)).filter(Field::is_set)
        {
            timeout.warn(format!("does not apply to {route}, which has no timeouts"));
        }
        Vec::new()
    };
    // Linkerd sends the requests of a rule without backends to the parent.
    let only_port =
        inventory.service(&services[0]).filter(|it| it.ports.len() == 1).map(|it| json!(it.ports[0].number));
    let own = json!([{"name": first["name"], "namespace": first["namespace"], "port": first.get("port").cloned().or(only_port)}]);
    let has_own_timeout = route.annotations().get(REQUEST_TIMEOUT).is_set();
    spec["rules"] = if spec["rules"].is_null() { json!([{}]) } else { spec["rules"].take() };
    for rule in spec["rules"].as_array_mut().into_iter().flatten().filter(|rule| rule.is_object()) {
        if lacks_backends(rule) {
            if services.len() > 1 {
                field.fail("a rule without backends needs a route for each parent");
            }
            rule["backendRefs"] = own.clone();
        }
        for (name, value) in &fields {
            if rule[name].is_null() || *name == "timeouts" && has_own_timeout {
                rule[name] = value.clone();
            } else {
                field.warn(format!("a rule with the field {name} keeps it, and gets none from annotations"));
            }
        }
    }
    rename_core_group(&mut spec);
    let converted = manifest(GATEWAY_VERSION, &route.kind, (&route.namespace, &route.name), spec);
    check_manifest(&field, &converted);
    output.add(vec![route], converted);
}

fn lacks_backends(rule: &Value) -> bool {
    list(&rule["backendRefs"]).next().is_none()
        && !list(&rule["filters"]).any(|it| it["type"] == "RequestRedirect")
}

fn report_differences(spec: &Field<'_>) {
    for rule in spec.get("rules").items() {
        let filters = rule.get("filters").items().into_iter();
        let unsupported = filters
            .filter(|it| matches!(it.peek()["type"].as_str(), Some("URLRewrite" | "RequestMirror" | "CORS")));
        for field in unsupported
            .chain([rule.get("retry"), rule.get("timeouts").get("backendRequest")])
            .filter(Field::is_set)
        {
            field.warn("takes effect, although Linkerd may ignore it or its route");
        }
    }
}

fn report_ports(spec: &Field<'_>, parent: &Value, service: &Service<'_>) {
    for (port, protocol) in service.protocols().into_iter().filter(|(_, protocol)| !protocol.is_http()) {
        let is_selected = parent["port"] == port || service.ports.len() == 1;
        if is_selected && !protocol.is_detected() {
            spec.warn(format!("port {port} of {} is not HTTP: remove this parent", service.object));
        } else if parent["port"].is_null() && protocol.is_detected() {
            spec.warn(format!(
                "does not apply to port {port} of {}: if it is HTTP, set its appProtocol",
                service.object
            ));
        }
    }
}

/// Linkerd calls the group of a Service `core`, or leaves it out.
fn rename_core_group(value: &mut Value) {
    if value["group"] == "core" || value["kind"] == "Service" && value["group"].is_null() {
        value["group"] = json!("");
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(rename_core_group),
        Value::Object(fields) => fields.values_mut().for_each(rename_core_group),
        _ => {}
    }
}
