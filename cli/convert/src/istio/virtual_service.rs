//! A VirtualService becomes HTTPRoutes and TCPRoutes, and its faults and gRPC retries a TrafficPolicy.

use crate::field::{Field, InputObject};
use crate::matches::{RequestMatch, TextMatch};
use crate::output::Output;
use crate::routes::{
    RouteParent, Rule, header_filters, retry_attempts, retry_conditions, set_weights_if_several,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const STRING_MATCH: [&str; 3] = ["exact", "prefix", "regex"];
const HTTP_RULE_FIELDS: [&str; 16] = [
    "name",
    "match",
    "route",
    "redirect",
    "directResponse",
    "delegate",
    "rewrite",
    "timeout",
    "retries",
    "fault",
    "mirror",
    "mirrors",
    "mirrorPercent",
    "mirrorPercentage",
    "corsPolicy",
    "headers",
];
/// Istio's conditions if `retryOn` is missing.
const DEFAULT_RETRY_ON: &str = "connect-failure,refused-stream,unavailable,cancelled";

pub(super) fn convert<'a>(output: &mut Output<'a>, object: &'a InputObject) {
    let spec = object.traffic_spec();
    let gateways = spec.get("gateways");
    if !is_for_mesh(&gateways) || !spec.get("hosts").is_set() {
        spec.accept();
        return spec.warn("is not converted: it has no hosts, or spec.gateways lacks mesh");
    }
    if gateways.texts().len() > 1 {
        gateways.warn("only the calls in the mesh are converted: ingress gateways need their own routes");
    }
    let export_to = spec.get("exportTo");
    let scopes = export_to.texts();
    let mut services = BTreeSet::new();
    for host in spec.get("hosts").items() {
        let Some(service) =
            host.required_text().and_then(|host| output.inventory.resolve_host(host, &object.namespace))
        else {
            host.warn("is not a Service of the cluster, and gets no route");
            continue;
        };
        let is_private = scopes == ["."] && service.namespace != object.namespace;
        if !is_private && !scopes.is_empty() && !scopes.contains(&"*") {
            export_to.warn("has no counterpart: the route holds for the callers of all namespaces");
        }
        if services.insert(service.clone()) {
            let namespace = if is_private { &object.namespace } else { &service.namespace };
            let has_http = !spec.get("http").items().is_empty();
            let parents = if has_http { output.http_parents(&host, &service, namespace) } else { Vec::new() };
            convert_http(output, &spec.get("http"), &parents);
            if !spec.get("tcp").items().is_empty() {
                let mut parents = output.parents(&host, &service, namespace, false);
                if parents.is_empty() && !has_http {
                    parents = output.parents(&host, &service, namespace, true);
                }
                parents.iter().for_each(|parent| convert_tcp(output, &spec.get("tcp"), parent));
            }
        }
    }
    if services.is_empty() {
        spec.accept();
    }
}

fn is_for_mesh(gateways: &Field<'_>) -> bool {
    let names = gateways.texts();
    names.is_empty() || names.contains(&"mesh")
}

/// Whether an alternative of a rule is about calls in the mesh to this port.
fn applies(alternative: &Field<'_>, parent: &RouteParent) -> bool {
    alternative.get("name").accept();
    let port = alternative.get("port").integer::<u16>().filter(|port| *port > 0);
    if port.is_some() && parent.port.is_none() {
        alternative.get("port").fail(format!("needs the ports of {}: add it to the input", parent.service));
    }
    is_for_mesh(&alternative.get("gateways")) && port.is_none_or(|port| Some(port) == parent.port)
}

fn restricts_access(rule: &Field<'_>) -> bool {
    rule.get("directResponse").is_set()
        || matches!(rule.peek()["fault"]["abort"]["httpStatus"].as_u64(), Some(401 | 403))
}

/// Whether all conditions of an alternative were read. Without one of them it would match too much.
fn is_complete(alternative: &Field<'_>, rule: &Field<'_>) -> bool {
    let is_complete = alternative.unread().is_empty();
    match (is_complete, restricts_access(rule)) {
        (true, _) => {}
        (false, true) => {
            alternative.fail("has a condition without a counterpart, and its rule restricts access")
        }
        (false, false) => alternative.warn("is left out whole, so its requests go to the later rules"),
    }
    is_complete
}

fn convert_tcp<'a>(output: &mut Output<'a>, rules: &Field<'a>, parent: &RouteParent) {
    let mut backends = None;
    for rule in rules.items() {
        rule.allow_only(&["match", "route"]);
        let (alternatives, found) = (rule.get("match").items(), destinations(output, &rule, parent));
        let is_met =
            |alternative: &&Field<'_>| applies(alternative, parent) && is_complete(alternative, &rule);
        if alternatives.iter().filter(is_met).count() > 0 || alternatives.is_empty() {
            backends = backends.or(Some((rule, found)));
        }
    }
    if let Some((rule, backends)) = backends {
        output.add_tcp_route(&rule, parent, &backends);
    }
}

fn convert_http<'a>(output: &mut Output<'a>, http: &Field<'a>, parents: &[RouteParent]) {
    let (mut first_fault, mut faulty_rules) = (None, BTreeSet::new());
    for parent in parents {
        let mut rules = Vec::new();
        for source in http.items() {
            let (field, fault) = (source.get("fault"), read_fault(&source.get("fault")));
            let mut converted = http_rule(output, &source, parent);
            converted.retain(|rule| !rule.matches.is_empty());
            let fault = fault.filter(|_| !converted.is_empty());
            let has_fault = fault
                .clone()
                .is_some_and(|fault| first_fault.get_or_insert((field.clone(), fault.clone())).1 == fault);
            match (fault.is_some() && !has_fault, restricts_access(&source)) {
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
    if let Some(((field, [delay, abort]), parent)) = first_fault.zip(parents.first()) {
        for (name, value) in [("delay", delay), ("abort", abort), ("rules", json!(faulty_rules))] {
            if !output.set_policy(&field, &parent.service, ["faults", name], value) {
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
    let abort = percent(&abort)
        .map(|percent| json!({"percent": percent, "status": status.unwrap_or(503), "grpcCode": grpc_code}));
    if fault.is_set() && delay.is_none() && abort.is_none() {
        fault.warn("is left out: without a percentage it affects no request");
    }
    (delay.is_some() || abort.is_some()).then(|| [json!(delay), json!(abort)])
}

fn http_rule<'a>(output: &mut Output<'a>, source: &Field<'a>, parent: &RouteParent) -> Vec<Rule<'a>> {
    source.allow_only(&HTTP_RULE_FIELDS);
    source.get("name").accept();
    let alternatives = source.get("match").items();
    let mut matches = if alternatives.is_empty() { vec![RequestMatch::default()] } else { Vec::new() };
    for alternative in &alternatives {
        let found = read_match(alternative);
        if applies(alternative, parent) && is_complete(alternative, source) {
            matches.extend(found);
        }
    }
    let mut rule = Rule::new(source, matches, destinations(output, source, parent));
    let headers = source.get("headers");
    rule.filters = header_filters(&headers.get("request"), &headers.get("response"));
    rule.filters.extend(redirect(&source.get("redirect")).into_iter().chain(cors(&source.get("corsPolicy"))));
    rule.filters.extend(mirrors(output, source, parent));
    if source.get("delegate").is_set() {
        source.get("delegate").reject("has no counterpart: copy the delegate's rules into this object");
    } else if source.get("directResponse").is_set() {
        source.get("directResponse").accept();
        source.get("directResponse").warn("has no counterpart: these requests get 500, and reach no backend");
    } else if !source.get("redirect").is_set() && source.get("route").items().is_empty() {
        source.fail("needs route, redirect or directResponse");
    }
    add_timeouts_and_retries(output, &mut rule, parent);
    let rewrite = source.get("rewrite");
    rule.rewrite(&rewrite.get("uri"), rewrite.get("authority").text())
}

fn read_match(alternative: &Field<'_>) -> Vec<RequestMatch> {
    let uri = alternative.get("uri");
    let mut path = TextMatch::read(&uri, STRING_MATCH);
    if alternative.get("ignoreUriCase").flag() && !uri.get("regex").is_set() {
        path = path.and_then(|path| path.ignoring_case(&uri));
    }
    // A condition without a value asks only that the header is present.
    let value = |field: &Field<'_>| {
        let empty = || (field.get("exact").peek() == "").then(|| TextMatch::regex(field, "^$"))?;
        TextMatch::read(field, STRING_MATCH).or_else(empty).unwrap_or(TextMatch::Prefix(String::new()))
    };
    let named = |field: Field<'_>, normalize: fn(&str) -> String| -> BTreeMap<String, TextMatch> {
        // Names such as `@request.auth.claims.group` are no headers, and stay unread.
        let entries = field.entries().into_iter().filter(|(name, _)| !name.starts_with(['@', ':']));
        entries.map(|(name, field)| (normalize(name), value(&field))).collect()
    };
    let mut found = RequestMatch {
        headers: named(alternative.get("headers"), str::to_ascii_lowercase),
        query: named(alternative.get("queryParams"), str::to_owned),
        ..RequestMatch::of_path(path)
    };
    found.headers.extend(
        TextMatch::read(&alternative.get("authority"), STRING_MATCH).map(|host| ("host".to_owned(), host)),
    );
    match TextMatch::read(&alternative.get("method"), STRING_MATCH).map(|method| method.methods()) {
        Some(methods) if methods.is_empty() => {
            alternative.get("method").fail("matches none of the methods that an HTTPRoute can name");
            Vec::new()
        }
        methods => found.for_methods(&methods.unwrap_or_default()),
    }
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
    let service = output.subset(&field.get("subset"), service, "DestinationRule");
    output.backend(field, parent, &service, field.get("port").get("number").integer())
}

fn redirect(field: &Field<'_>) -> Option<Value> {
    let path =
        field.get("uri").text().map(|path| json!({"type": "ReplaceFullPath", "replaceFullPath": path}));
    let redirect = json!({
        "path": path,
        "hostname": field.get("authority").text(),
        "scheme": field.get("scheme").text(),
        "port": field.get("port").integer::<u16>(),
        "statusCode": field.get("redirectCode").integer::<u16>().unwrap_or(301),
    });
    field.is_set().then(|| json!({"type": "RequestRedirect", "requestRedirect": redirect}))
}

fn cors(field: &Field<'_>) -> Option<Value> {
    let mut origins = field.get("allowOrigin").texts();
    for origin in field.get("allowOrigins").items() {
        origins.extend(origin.get("exact").text().or(origin.get("regex").accept_if(&[".*"]).then_some("*")));
    }
    let cors = json!({
        "allowOrigins": origins,
        "allowMethods": field.get("allowMethods").texts(),
        "allowHeaders": field.get("allowHeaders").texts(),
        "exposeHeaders": field.get("exposeHeaders").texts(),
        "maxAge": field.get("maxAge").millis().map(|millis| (millis / 1000).max(1)),
        "allowCredentials": field.get("allowCredentials").flag(),
    });
    field.is_set().then(|| json!({"type": "CORS", "cors": cors}))
}

fn mirrors<'a>(output: &mut Output<'a>, rule: &Field<'a>, parent: &RouteParent) -> Vec<Value> {
    let percent =
        rule.get("mirrorPercentage").get("value").number().or_else(|| rule.get("mirrorPercent").number());
    let listed = rule
        .get("mirrors")
        .items()
        .into_iter()
        .map(|it| (it.get("destination"), it.get("percentage").get("value").number()));
    let all =
        Some((rule.get("mirror"), percent)).filter(|(field, _)| field.is_set()).into_iter().chain(listed);
    let filter = |(field, percent): (Field<'a>, Option<f64>)| {
        let mut mirror = json!({"backendRef": destination(output, &field, parent)});
        match percent.filter(|percent| *percent != 100.0) {
            Some(percent) if percent.fract() == 0.0 => mirror["percent"] = json!(percent as u64),
            Some(percent) => {
                mirror["fraction"] =
                    json!({"numerator": (percent * 1e4).round() as u64, "denominator": 1_000_000})
            }
            None => {}
        }
        json!({"type": "RequestMirror", "requestMirror": mirror})
    };
    all.map(filter).collect()
}

fn add_timeouts_and_retries<'a>(output: &mut Output<'a>, rule: &mut Rule<'a>, parent: &RouteParent) {
    let (timeout, retries) = (rule.source.get("timeout"), rule.source.get("retries"));
    rule.fields["timeouts"] = json!({"request": timeout.duration()});
    let Some(attempts) = retry_attempts(&retries.get("attempts")).filter(|attempts| *attempts > 0) else {
        return;
    };
    let (per_try, retry_on) = (retries.get("perTryTimeout"), retries.get("retryOn"));
    if per_try.millis() < timeout.millis().filter(|millis| *millis > 0).or(Some(u64::MAX)) {
        rule.fields["timeouts"]["backendRequest"] = json!(per_try.duration());
    }
    let (codes, grpc_codes) =
        retry_conditions(&retry_on, retry_on.text().unwrap_or(DEFAULT_RETRY_ON).split(','));
    rule.fields["retry"] =
        json!({"attempts": attempts, "codes": codes, "backoff": retries.get("backoff").duration()});
    if !grpc_codes.is_empty() {
        if rule.matches != [RequestMatch::default()] {
            retry_on.warn(format!(
                "gRPC statuses are retried for all calls to {}, not only for this rule",
                parent.service
            ));
        }
        output.retry_grpc(&retry_on, &parent.service, &grpc_codes, Some(attempts));
    }
}
