//! A VirtualService becomes routes, and its faults and gRPC retries a TrafficPolicy.

mod binding;
mod conditions;
mod connections;
mod delegate;
mod filters;

use super::gateway::{Gateways, ListenerKind};
use super::{NETWORKING, check_host};
use crate::field::{Field, InputObject};
use crate::inventory::ServiceRef;
use crate::output::Output;
use crate::protocol::PortProtocol;
use crate::retries::{GrpcRetries, retry_attempts, retry_conditions};
use crate::routes::{RouteParent, Rule, header_filters, set_weights_if_several, widened_timeout};
use binding::{GatewayBinder, is_refusal};
use conditions::{applies, is_complete, read_matches};
use delegate::{MergedRule, is_delegate, merged_rules};
use filters::{cors, mirrors, redirect};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Istio's conditions if `retryOn` is missing.
const DEFAULT_RETRY_ON: &str = "connect-failure,refused-stream,unavailable,cancelled";

pub(super) fn convert<'a>(output: &mut Output<'a>, gateways: Option<&Gateways<'a>>) {
    let mut binder = gateways.map(GatewayBinder::new);
    let all = output.inventory.all(NETWORKING, "VirtualService");
    all.iter().filter(|it| !is_delegate(it)).for_each(|it| convert_root(output, binder.as_mut(), it));
    for spec in all.iter().filter(|it| !it.is_converted()).map(|it| it.traffic_spec()) {
        spec.accept();
        spec.warn("is not converted: it has no hosts, and no converted VirtualService delegates to it");
    }
    all.iter().filter(|it| is_delegate(it)).for_each(|it| delegate::accept_ignored_rules(it));
}

fn convert_root<'a>(
    output: &mut Output<'a>,
    binder: Option<&mut GatewayBinder<'a, '_>>,
    object: &'a InputObject,
) {
    let spec = object.traffic_spec();
    let gateways = spec.get("gateways");
    let mut parents = Vec::new();
    if let Some(binder) = binder {
        parents.extend(gateways.items().iter().flat_map(|reference| binder.parents(reference)));
    } else if !is_for_mesh(&gateways) {
        spec.warn("is not converted: spec.gateways lacks mesh. Add --gateways for the routes of Gateways");
    } else if gateways.texts().len() > 1 {
        gateways.warn("only the traffic in the mesh is converted: add --gateways for the routes of Gateways");
    }
    for (kind, parent) in &parents {
        match kind {
            ListenerKind::Http | ListenerKind::Https => {
                convert_gateway_http(output, &spec.get("http"), parent)
            }
            ListenerKind::TlsPassthrough => {
                connections::convert_tls(output, &spec.get("tls").items(), parent)
            }
            ListenerKind::TlsTerminate | ListenerKind::Tcp => {
                connections::convert_tcp(output, &spec.get("tcp").items(), parent)
            }
            ListenerKind::Redirect => {}
        }
    }
    let has_services = is_for_mesh(&gateways) && convert_for_mesh(output, object, !parents.is_empty());
    if has_services || !parents.is_empty() {
        connections::report_unused(&spec.get("tcp"));
        connections::report_unused(&spec.get("tls"));
    } else {
        spec.accept();
    }
}

/// An ingress takes faults and gRPC retries from each backend's TrafficPolicy, so a Gateway's route cannot have its own.
fn convert_gateway_http<'a>(output: &mut Output<'a>, http: &Field<'a>, parent: &RouteParent) {
    let (sources, mut rules) = (merged_rules(output.inventory, http), Vec::new());
    for source in &sources {
        let (fault, has_fault) = (source.get("fault"), read_fault(&source.get("fault")).is_some());
        for rule in http_rule(output, source, parent).into_iter().filter(|rule| !rule.matches.is_empty()) {
            match has_fault {
                true if rule.restricts_access => {
                    fault.fail("restricts access, but a Gateway's route has no faults: use an AccessPolicy")
                }
                true => fault.warn("is left out at the Gateway, whose routes have no faults"),
                false => {}
            }
            if let Some(retries) = rule.grpc_retries.as_ref().filter(|retries| retries.source.is_set()) {
                retries.source.warn(
                    "at the Gateway, the backend's TrafficPolicy decides which gRPC statuses are retried",
                );
            }
            rules.push(Rule { root: Some(http.object), ..rule });
        }
    }
    output.add_http_routes(parent, rules);
    sources.iter().for_each(MergedRule::report_delegate_errors);
}

/// Returns whether any host is a Service.
fn convert_for_mesh<'a>(output: &mut Output<'a>, object: &'a InputObject, has_gateway: bool) -> bool {
    let spec = object.traffic_spec();
    let export_to = spec.get("exportTo");
    let scopes = export_to.texts();
    let mut services = BTreeSet::new();
    for host in spec.get("hosts").items() {
        let Some(service) =
            host.required_text().and_then(|host| output.inventory.resolve_host(host, &object.namespace))
        else {
            let place = if has_gateway { " inside the mesh" } else { "" };
            host.warn(format!("is not a Service of the cluster, and gets no route{place}"));
            continue;
        };
        let is_private = scopes == ["."] && service.namespace != object.namespace;
        if !is_private && !scopes.is_empty() && !scopes.contains(&"*") {
            export_to.warn("has no counterpart: the route holds for the callers of all namespaces");
        }
        if services.insert(service.clone()) {
            let namespace = if is_private { &object.namespace } else { &service.namespace };
            convert_host(output, &host, &service, namespace);
        }
    }
    !services.is_empty()
}

fn convert_host<'a>(output: &mut Output<'a>, host: &Field<'a>, service: &ServiceRef, namespace: &str) {
    check_host(host);
    let spec = host.object.traffic_spec();
    let is_tcp: fn(PortProtocol) -> bool = if spec.get("http").items().is_empty() {
        |protocol| protocol == PortProtocol::Tcp || protocol.is_detected()
    } else {
        let parents = output.http_parents(host, service, namespace);
        let rules = merged_rules(output.inventory, &spec.get("http"));
        convert_http(output, &rules, &parents);
        rules.iter().for_each(MergedRule::report_delegate_errors);
        |protocol| matches!(protocol, PortProtocol::Tcp | PortProtocol::Undeclared)
    };
    for parent in output.parents(host, service, namespace, is_tcp) {
        connections::convert_tcp(output, &spec.get("tcp").items(), &parent);
    }
    for parent in output.parents(host, service, namespace, |protocol| protocol == PortProtocol::Tls) {
        connections::convert_tls(output, &spec.get("tls").items(), &parent);
    }
}

/// Whether a field is set, and no part of it was read.
fn is_untouched(field: &Field<'_>) -> bool {
    field.unread().iter().any(|part| part.peek() == field.peek())
}

fn is_for_mesh(gateways: &Field<'_>) -> bool {
    let names = gateways.texts();
    names.is_empty() || names.contains(&"mesh")
}

fn restricts_access(rule: &MergedRule<'_>) -> bool {
    is_refusal(rule.get("directResponse").peek(), rule.get("fault").peek())
}

fn convert_http<'a>(output: &mut Output<'a>, sources: &[MergedRule<'a>], parents: &[RouteParent]) {
    let (mut first_fault, mut faulty_rules) = (None, BTreeSet::new());
    for parent in parents {
        let mut rules = Vec::new();
        for source in sources {
            let (field, fault) = (source.get("fault"), read_fault(&source.get("fault")));
            let mut converted = http_rule(output, source, parent);
            converted.retain(|rule| !rule.matches.is_empty());
            let fault = fault.filter(|_| !converted.is_empty());
            let has_fault = fault
                .clone()
                .is_some_and(|fault| first_fault.get_or_insert((field.clone(), fault.clone())).1 == fault);
            match (fault.is_some() && !has_fault, restricts_access(source)) {
                (true, true) => field.fail("restricts access, but a Service can have only one fault"),
                (true, false) => field.warn("is left out: a Service can have only one fault"),
                (false, _) => {}
            }
            for mut rule in converted {
                if has_fault {
                    let name = format!("fault-{}", rules.len() + 1);
                    rule.fields["name"] = json!(name);
                    faulty_rules.insert(name);
                }
                rules.push(rule);
            }
        }
        output.add_http_routes(parent, rules);
    }
    if let Some(((field, [delay, abort]), service)) =
        first_fault.zip(parents.first().and_then(RouteParent::service))
    {
        for (name, value) in [("delay", delay), ("abort", abort), ("rules", json!(faulty_rules))] {
            if !output.set_policy(&field, service, ["faults", name], value) {
                field.fail("another object has a fault for this Service, which can have only one");
            }
        }
    }
}

/// The delay and the abort of a TrafficPolicy; `None` if no request gets either.
fn read_fault(fault: &Field<'_>) -> Option<[Value; 2]> {
    let percent = |part: &Field<'_>| {
        let field = Some(part.get("percentage").get("value"))
            .filter(Field::is_set)
            .unwrap_or_else(|| part.get("percent"));
        let written = field.number().filter(|percent| *percent > 0.0)?;
        let whole = written.round().max(1.0);
        if whole != written {
            field.warn(format!("is rounded from {written} % to {whole} %"));
        }
        Some(whole as u64)
    };
    let (delay, abort) = (fault.get("delay"), fault.get("abort"));
    let delay = percent(&delay)
        .zip(delay.get("fixedDelay").duration())
        .map(|(percent, duration)| json!({"percent": percent, "duration": duration}));
    let (status, grpc_code) = (abort.get("httpStatus").integer::<u16>(), abort.get("grpcStatus").text());
    let grpc_code = grpc_code.or_else(|| grpc_code_of_status(status?));
    let abort = percent(&abort)
        .map(|percent| json!({"percent": percent, "status": status.unwrap_or(503), "grpcCode": grpc_code}));
    if fault.is_set() && delay.is_none() && abort.is_none() {
        fault.warn("is left out: without a percentage it affects no request");
    }
    (delay.is_some() || abort.is_some()).then(|| [json!(delay), json!(abort)])
}

/// The status that a gRPC client sees for an HTTP error; `None` for `UNAVAILABLE`, which is a fault's default.
fn grpc_code_of_status(status: u16) -> Option<&'static str> {
    match status {
        400 => Some("INTERNAL"),
        401 => Some("UNAUTHENTICATED"),
        403 => Some("PERMISSION_DENIED"),
        404 => Some("UNIMPLEMENTED"),
        429 | 502..=504 => None,
        _ => Some("UNKNOWN"),
    }
}

fn http_rule<'a>(output: &mut Output<'a>, source: &MergedRule<'a>, parent: &RouteParent) -> Vec<Rule<'a>> {
    let mut matches = Vec::new();
    for items in &source.alternatives {
        let found = read_matches(items);
        let met =
            items.iter().filter(|item| applies(item, parent) && is_complete(item, restricts_access(source)));
        if met.count() == items.len() {
            matches.extend(found);
        }
    }
    let mut rule = Rule::new(&source.own, matches, destinations(output, &source.own, parent));
    rule.restricts_access = restricts_access(source);
    let headers = source.get("headers");
    rule.filters = header_filters(&headers.get("request"), &headers.get("response"));
    rule.filters
        .extend(redirect(&source.get("redirect"), parent).into_iter().chain(cors(&source.get("corsPolicy"))));
    rule.filters.extend(mirrors(output, source, parent));
    if source.get("delegate").is_set() {
        source.get("delegate").reject("a delegate cannot delegate again");
    } else if source.get("directResponse").is_set() {
        source.get("directResponse").accept();
        source.get("directResponse").warn("has no counterpart: these requests get 500, and reach no backend");
    } else if !source.get("redirect").is_set() && source.get("route").items().is_empty() {
        source.own.fail("needs route, redirect or directResponse");
    }
    add_timeouts_and_retries(&mut rule, source);
    let rewrite = source.get("rewrite");
    rule.rewrite(&rewrite.get("uri"), rewrite.get("authority").text())
}

fn destinations<'a>(output: &mut Output<'a>, rule: &Field<'a>, parent: &RouteParent) -> Vec<Value> {
    let items = rule.get("route").items();
    let backends = items.iter().map(|item| {
        let mut backend = destination(output, &item.get("destination"), parent);
        backend["filters"] =
            json!(header_filters(&item.get("headers").get("request"), &item.get("headers").get("response")));
        (backend, item.get("weight").number().unwrap_or(0.0))
    });
    set_weights_if_several(backends.collect())
}

fn destination<'a>(output: &mut Output<'a>, field: &Field<'a>, parent: &RouteParent) -> Value {
    let host = field.get("host");
    let Some(service) =
        host.required_text().and_then(|host| output.inventory.resolve_host(host, &field.object.namespace))
    else {
        field.reject("is not a Service of the cluster");
        return json!({});
    };
    check_host(&host);
    let service = output.subset(&field.get("subset"), service, "DestinationRule");
    output.backend(field, parent, &service, field.get("port").get("number").integer())
}

fn add_timeouts_and_retries<'a>(rule: &mut Rule<'a>, source: &MergedRule<'a>) {
    let (timeout, retries) = (source.get("timeout"), source.get("retries"));
    rule.fields["timeouts"] = json!({"request": timeout.duration()});
    let Some(attempts) = retry_attempts(&retries.get("attempts")).filter(|attempts| *attempts > 0) else {
        rule.fields["retry"] = json!(retries.is_set().then(|| json!({"attempts": 0})));
        return;
    };
    let (per_try, retry_on) = (retries.get("perTryTimeout"), retries.get("retryOn"));
    if per_try.millis() < timeout.millis().filter(|millis| *millis > 0).or(Some(u64::MAX)) {
        rule.fields["timeouts"]["backendRequest"] = json!(widened_timeout(&per_try));
    }
    let (codes, grpc_codes) =
        retry_conditions(&retry_on, retry_on.text().unwrap_or(DEFAULT_RETRY_ON).split(','));
    rule.fields["retry"] =
        json!({"attempts": attempts, "codes": codes, "backoff": retries.get("backoff").duration()});
    rule.grpc_retries = GrpcRetries::new(&retry_on, grpc_codes, attempts);
}
