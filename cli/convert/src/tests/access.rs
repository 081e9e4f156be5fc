//! AccessPolicies admit the same callers, or fewer.

use super::*;

const NOBODY: &str = "[{identities: ['spiffe://nobody.invalid/nobody']}]";
pub(super) const SERVER: &str = "linkerd:Server cart {podSelector: {matchLabels: {app: cart}}, port: 8080}";
pub(super) const ALLOW_WEB: &str =
    "AuthorizationPolicy all {rules: [{from: [{source: {namespaces: [web]}}]}]}";

pub(super) fn istio(fields: &str) -> String {
    format!("AuthorizationPolicy cart {{selector: {{matchLabels: {{app: cart}}}}, {fields}}}")
}

pub(super) fn linkerd_policy(name: &str, (kind, target): (&str, &str), authentication: &str) -> String {
    format!(
        "linkerd:AuthorizationPolicy {name} {{targetRef: {{kind: {kind}, name: {target}}}, requiredAuthenticationRefs: [{authentication}]}}"
    )
}

pub(super) fn linkerd_route(name: &str, matched: &str) -> String {
    format!(
        "linkerd:HTTPRoute {name} {{parentRefs: [{{kind: Server, name: cart}}], rules: [{{matches: [{matched}]}}]}}"
    )
}

#[track_caller]
fn assert_rules(objects: &[&str], rules: &str) {
    let expected =
        yaml(&format!("{{mtls: Strict, podSelector: {{matchLabels: {{app: cart}}}}, rules: {rules}}}"));
    assert_eq!(*converted(objects).assert_findings(&[]).spec("AccessPolicy", "cart"), expected);
}

/// Asserts an error at this field, and that no policy admits anybody.
#[track_caller]
pub(super) fn assert_fails_closed(objects: &[&str], field: &str) {
    let conversion = converted(objects);
    let is_reported = conversion
        .findings
        .iter()
        .any(|it| it.severity == Severity::Error && it.field.as_deref() == Some(field));
    assert!(is_reported && !conversion.objects.is_empty(), "{conversion:#?}");
    for object in &conversion.objects {
        assert_eq!(
            (&object["spec"]["rules"], &object["spec"]["mtls"]),
            (&yaml(NOBODY), &yaml("Strict")),
            "{objects:?}"
        );
    }
}

#[test]
fn istio_rules_keep_their_callers_and_operations() {
    assert_rules(&[&istio("rules: []")], NOBODY);
    let rules = "rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/web]}}, {source: {namespaces: ['prod-*']}}],
        to: [{operation: {methods: [GET], paths: [/health, '/public/*']}}]}, {from: [{source: {namespaces: [bank]}}], to: [{operation: {ports: ['9090']}}]}]";
    let http = "ports: [8080], methods: [GET], paths: [/health, '/public/*']";
    let expected = format!(
        "[{{http: {{identities: ['*/ns/shop/sa/web'], {http}}}}}, {{http: {{identities: ['*/ns/prod-*/sa/*'], {http}}}}}, {{namespaces: [bank], ports: [9090]}}]"
    );
    assert_rules(&[&istio(rules)], &expected);
}

#[test]
fn an_istio_restriction_without_a_counterpart_admits_nobody() {
    for (rule, field) in [
        ("{when: [{key: source.ip, values: [10.0.0.1]}]}", "when[0].values"),
        ("{form: [{source: {namespaces: [a]}}]}", "form"),
        ("{from: {source: {namespaces: [a]}}}", "from"),
        ("{from: [{source: {notIpBlocks: [10.0.0.1]}}]}", "from[0].source.notIpBlocks"),
        ("{from: [{source: {principals: [other.example/ns/a/sa/b]}}]}", "from[0].source.principals[0]"),
        ("{from: [{source: {principals: ['cluster.local/ns/*/sa/b']}}]}", "from[0].source.principals[0]"),
        ("{to: [{operation: {paths: ['/a/*/info']}}]}", "to[0].operation.paths[0]"),
        ("{to: [{operation: {ports: [http]}}]}", "to[0].operation.ports[0]"),
    ] {
        assert_fails_closed(&[&istio(&format!("rules: [{rule}]"))], &format!("spec.rules[0].{field}"));
    }
    let without_service = "AuthorizationPolicy a {selector: {matchLabels: {app: till}}, rules: [{to: [{operation: {methods: [GET]}}]}]}";
    assert_fails_closed(&[without_service], "spec");
}

#[test]
fn an_unconverted_denial_closes_every_policy_that_may_select_its_pods() {
    let denial = istio("action: DENY, rules: [{to: [{operation: {hosts: [admin.example]}}]}]");
    assert_fails_closed(&[&denial, ALLOW_WEB], "spec.rules[0].to[0].operation.hosts");
    let elsewhere = converted(&[&denial, &ALLOW_WEB.replace(" all ", " bank/all ")]);
    assert_eq!(elsewhere.spec("AccessPolicy", "all")["rules"], yaml("[{namespaces: [web]}]"));
}

#[test]
fn peer_authentication_opens_no_way_around_the_rules() {
    let strict = converted(&["PeerAuthentication istio-system/default {mtls: {mode: STRICT}}"]);
    assert_eq!(
        strict.assert_findings(&[]).objects[0]["metadata"],
        yaml("{name: default, namespace: sealane-system}")
    );
    assert_eq!(*strict.spec("AccessPolicy", "default"), yaml("mtls: Strict"));
    let permissive =
        "PeerAuthentication cart {selector: {matchLabels: {app: cart}}, mtls: {mode: PERMISSIVE}}";
    assert_eq!(converted(&[permissive]).spec("AccessPolicy", "cart")["mtls"], "Permissive");
    assert_eq!(converted(&[permissive, ALLOW_WEB]).assert_findings(&["spec"]).objects.len(), 1);
    let one_port = converted(&[&permissive.replace("mtls:", "portLevelMtls: {8080: {mode: STRICT}}, mtls:")]);
    assert_eq!(
        one_port.assert_findings(&["!spec.portLevelMtls.8080"]).spec("AccessPolicy", "cart")["mtls"],
        "Strict"
    );
}

#[test]
fn a_linkerd_server_gets_the_callers_of_its_authorizations() {
    assert_rules(&[SERVER], NOBODY);
    let identities = "linkerd:MeshTLSAuthentication web {identities: ['*.web.serviceaccount.identity.linkerd.cluster.local']}";
    let older = "linkerd:ServerAuthorization b {server: {name: cart}, client: {meshTLS: {serviceAccounts: [{name: till}]}}}";
    let policy = linkerd_policy("a", ("Server", "cart"), "{kind: MeshTLSAuthentication, name: web}");
    let named_port = "Deployment cart {template: {metadata: {labels: {app: cart}}, spec: {containers: [{ports: [{name: api, containerPort: 8080}]}]}}}";
    let rules = "[{identities: ['*/ns/web/sa/*'], ports: [8080]}, {identities: ['*/ns/shop/sa/till'], ports: [8080]}]";
    assert_rules(&[&SERVER.replace("8080", "api"), named_port, identities, older, &policy], rules);
    assert_fails_closed(&[SERVER, older, &policy], "spec.requiredAuthenticationRefs[0]");
    let office = "linkerd:NetworkAuthentication office {networks: [{cidr: 10.1.0.0/16}]}";
    assert_fails_closed(
        &[
            SERVER,
            office,
            &linkerd_policy("a", ("Server", "cart"), "{kind: NetworkAuthentication, name: office}"),
        ],
        "spec.networks",
    );
}

#[test]
fn a_linkerd_route_does_not_open_a_more_specific_one() {
    let (read, policy) = (
        linkerd_route("read", "{method: GET, path: {value: /items}}"),
        linkerd_policy("a", ("HTTPRoute", "read"), "{kind: ServiceAccount, name: web}"),
    );
    let rules = "[{http: {identities: ['*/ns/shop/sa/web'], ports: [8080], methods: [GET], paths: [/items, '/items/*']}}]";
    assert_rules(
        &[SERVER, &read, &policy, &linkerd_route("write", "{method: PUT, path: {value: /items}}")],
        rules,
    );
    assert_fails_closed(
        &[SERVER, &read, &policy, &linkerd_route("secret", "{path: {value: /items/secret}}")],
        "spec.rules[0].matches[0]",
    );
}

#[test]
fn a_traffic_target_selects_the_pods_of_its_service_account() {
    let pods =
        "Deployment a {selector: {matchLabels: {app: cart}}, template: {spec: {serviceAccountName: server}}}";
    let target = "TrafficTarget cart {destination: {kind: ServiceAccount, name: server}, sources: [{kind: ServiceAccount, name: web}],
        rules: [{kind: HTTPRouteGroup, name: api, matches: [read]}]}";
    let group = "HTTPRouteGroup api {matches: [{name: read, pathRegex: '/items/.*', methods: [GET]}, {name: all, pathRegex: '.*'}]}";
    let rules =
        "[{http: {identities: ['*/ns/shop/sa/web'], ports: [8080], methods: [GET], paths: ['/items/*']}}]";
    assert_rules(&[pods, target, group], rules);
    let first_version =
        "{apiVersion: specs.smi-spec.io/v1alpha1, kind: HTTPRouteGroup, metadata: {name: api},
        matches: [{name: read, pathRegex: '/items/.*', methods: [GET]}]}";
    assert_rules(&[pods, target, first_version], rules);
    assert_fails_closed(&[pods, target, &group.replace("/items/.*", "/items/[0-9]+")], "spec.rules[0]");
}

#[test]
fn consul_intentions_can_except_only_whole_services() {
    let intentions = |sources: &str| {
        format!("consul:ServiceIntentions cart {{destination: {{name: cart}}, sources: [{sources}]}}")
    };
    let permissions = "{name: web, namespace: web, permissions: [{action: deny, http: {pathPrefix: /admin}}, {action: allow, http: {pathPrefix: /items/}}]}";
    let rules = "[{http: {identities: ['*/ns/web/sa/web'], ports: [8080], paths: ['/items/*']}}]";
    assert_rules(
        &[&intentions(&format!("{permissions}, {{name: '*', namespace: '*', action: deny}}"))],
        rules,
    );
    assert_fails_closed(
        &[&intentions(&permissions.replace("/items/", "/"))],
        "spec.sources[0].permissions[1]",
    );
    let deny = "{deny: {identities: ['*/ns/*/sa/web']}}";
    let excepted = converted(&[&intentions("{name: web, action: deny}, {name: '*', action: allow}")]);
    assert_eq!(
        excepted.assert_findings(&["spec.sources[1]"]).spec("AccessPolicy", "cart")["rules"],
        yaml(
            "[{deny: {identities: ['*/ns/*/sa/web'], ports: [8080]}}, {identities: ['*/ns/*/sa/*'], ports: [8080]}]"
        )
    );
    let everywhere =
        "consul:ServiceIntentions all {destination: {name: '*'}, sources: [{name: web, action: allow}]}";
    let inherited = converted(&[&intentions("{name: web, action: deny}"), everywhere]);
    assert_eq!(inherited.spec("AccessPolicy", "cart")["rules"], yaml(&format!("[{deny}]")));
    assert_fails_closed(&[&intentions("{name: '*', action: deny}"), everywhere], "spec.sources[0]");
}

#[test]
fn policies_that_restrict_each_other_do_not_add_up() {
    let at_waypoint = "AuthorizationPolicy a {targetRefs: [{kind: Service, name: cart}], rules: [{to: [{operation: {methods: [GET]}}]}]}";
    assert_fails_closed(&[at_waypoint, ALLOW_WEB], "spec");
    let both = "linkerd:HTTPRoute a {parentRefs: [{kind: Server, name: cart}, {kind: Service, name: cart}],
        rules: [{matches: [{headers: [{name: token, value: a}]}]}]}";
    assert_fails_closed(
        &[SERVER, both, &linkerd_policy("a", ("HTTPRoute", "a"), "{kind: ServiceAccount, name: web}")],
        "spec",
    );
    let admin =
        "Deployment admin {template: {metadata: {labels: {app: cart}}, spec: {serviceAccountName: admin}}}";
    let target = "TrafficTarget a {destination: {name: cart}, sources: [{name: web}], rules: [{kind: TCPRoute, name: a}]}";
    assert_fails_closed(&[admin, target, "TCPRoute a {}"], "spec.destination");
}

#[test]
fn a_policy_keeps_to_its_own_pods_and_namespace() {
    let unquoted = converted(&["AuthorizationPolicy a {selector: {matchLabels: {version: 1.0}}}"]);
    assert_eq!(unquoted.spec("AccessPolicy", "a")["podSelector"]["matchLabels"]["version"], "1.0");
    let wildcard = "consul:ServiceIntentions cart {destination: {name: cart, namespace: shop}, sources: [{name: '*', action: allow}, {name: '*', namespace: '*', action: deny}]}";
    assert_rules(&[wildcard], "[{identities: ['*/ns/shop/sa/*'], ports: [8080]}]");
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: cart, labels: {app: cart},
        annotations: {config.linkerd.io/default-inbound-policy: deny}}}";
    assert_rules(&[pod], NOBODY);
    for (object, finding) in [
        (
            "PeerAuthentication istio-system/a {selector: {matchLabels: {a: b}}, mtls: {mode: PERMISSIVE}}",
            "spec",
        ),
        ("AuthorizationPolicy sealane-system/a {rules: [{}]}", "!spec"),
        ("RequestAuthentication a {}", "spec"),
    ] {
        assert!(converted(&[object]).assert_findings(&[finding]).objects.is_empty());
    }
}

fn deployment(name: &str, labels: &str) -> String {
    format!("Deployment {name} {{template: {{metadata: {{labels: {{{labels}}}}}}}}}")
}

#[test]
fn a_selector_with_a_label_of_the_other_mesh_closes_the_pods_of_its_other_labels() {
    let open_server = SERVER.replace("8080", "8080, accessPolicy: all-authenticated");
    let with_label =
        |object: &str, label: &str| object.replace("app: cart", &format!("app: cart, {label}: a"));
    let expression = "matchExpressions: [{key: linkerd.io/proxy-job, operator: DoesNotExist}], matchLabels";
    let service = "Service till {selector: {app: cart}}";
    for objects in [
        vec![with_label(&istio("rules: [{}]"), "service.istio.io/canonical-name")],
        vec![with_label(&istio("action: DENY, rules: [{}]"), "istio.io/rev")],
        vec![with_label(&open_server, "linkerd.io/proxy-deployment")],
        vec![open_server.replace("matchLabels", expression)],
        vec![
            with_label(service, "consul.hashicorp.com/connect-inject-status"),
            "consul:ServiceIntentions cart {destination: {name: till}, sources: [{name: cart, action: allow}]}".to_owned(),
        ],
        vec![
            with_label(service, "osm-proxy-uuid"),
            "TrafficTarget cart {destination: {name: till}, sources: [{name: web}], rules: [{kind: TCPRoute, name: a}]}".to_owned(),
            "TCPRoute a {}".to_owned(),
        ],
    ] {
        let conversion = converted(&objects.iter().map(String::as_str).collect::<Vec<_>>());
        let closed = format!("{{mtls: Strict, podSelector: {{matchLabels: {{app: cart}}}}, rules: {NOBODY}}}");
        assert_eq!(*conversion.spec("AccessPolicy", "cart"), yaml(&closed), "{objects:?}");
        assert!(conversion.findings.iter().any(|it| it.severity == Severity::Error), "{objects:?}");
    }
    let mtls = "PeerAuthentication a {selector: {matchLabels: {security.istio.io/tlsMode: istio}}, mtls: {mode: STRICT}}";
    assert_eq!(
        *converted(&[mtls]).assert_findings(&["!spec"]).spec("AccessPolicy", "a"),
        yaml("mtls: Strict")
    );
    let own_label =
        [istio("rules: []"), deployment("a", "app: cart")].map(|it| with_label(&it, "my-istio.io/a"));
    converted(&[&own_label[0], &own_label[1]]).assert_findings(&[]);
}

#[test]
fn a_selector_without_a_workload_gets_a_warning() {
    let (policy, cart) = (istio("rules: []"), deployment("cart", "app: cart"));
    converted(&[&policy, &cart]).assert_findings(&[]);
    converted(&[&policy, &deployment("till", "app: till")]).assert_findings(&["spec"]);
    converted(&[&policy.replace("app: cart", "app: crat")]).assert_findings(&["spec"]);
    for (requirement, findings) in [
        ("In, values: [cart]", &[][..]),
        ("Exists", &[]),
        ("NotIn, values: [cart]", &["spec"]),
        ("DoesNotExist", &["spec"]),
    ] {
        let selector = format!("matchExpressions: [{{key: app, operator: {requirement}}}]");
        converted(&[&SERVER.replace("matchLabels: {app: cart}", &selector), &cart]).assert_findings(findings);
    }
}

#[test]
fn only_the_oldest_linkerd_server_of_a_port_admits_callers() {
    let server = |name: &str, created: &str, labels: &str| {
        format!(
            "{{apiVersion: policy.linkerd.io/v1beta3, kind: Server, metadata: {{name: {name}, creationTimestamp: {created}}},
              spec: {{podSelector: {{matchLabels: {{{labels}}}}}, port: 8080, accessPolicy: all-authenticated}}}}"
        )
    };
    let admitting = |objects: &[&str]| {
        let conversion = converted(objects);
        let names = ["old", "new"].into_iter();
        names
            .filter(|name| conversion.spec("AccessPolicy", name)["rules"] != yaml(NOBODY))
            .collect::<Vec<_>>()
    };
    let old = server("old", "'2024-05-01T00:00:00Z'", "app: cart");
    let new = |labels| server("new", "'2024-06-01T00:00:00Z'", labels);
    assert_eq!(admitting(&[&new(""), &old]), ["old"]);
    assert_eq!(admitting(&[&server("new", "null", ""), &old]), ["old"]);
    assert_eq!(admitting(&[&new("app: till"), &old]), ["old", "new"]);
    assert_eq!(admitting(&[&new("").replace("8080", "9090"), &old]), ["old", "new"]);

    // Only the workloads show whether selectors with different keys share a pod.
    let (by_tier, cart) = (new("tier: db"), deployment("cart", "app: cart"));
    assert_eq!(admitting(&[&by_tier, &old]), ["old"]);
    assert_eq!(admitting(&[&by_tier, &old, &cart, &deployment("db", "tier: db")]), ["old", "new"]);
    assert_eq!(admitting(&[&by_tier, &old, &deployment("db", "app: cart, tier: db")]), ["old"]);

    assert_fails_closed(&[&server("old", "null", "app: cart"), &server("new", "null", "")], "spec.port");
    assert_fails_closed(&[&new(""), &old.replace("8080", "unknown-name")], "spec.port");
}

#[test]
fn an_empty_list_of_istio_does_not_mean_any() {
    for empty in ["[]", "null"] {
        for (rule, field) in [
            ("from: EMPTY", "from"),
            ("to: EMPTY", "to"),
            ("from: [{source: {principals: EMPTY}}]", "from[0].source.principals"),
            ("from: [{source: {namespaces: EMPTY}}]", "from[0].source.namespaces"),
            ("from: [{source: {namespaces: [a], serviceAccounts: EMPTY}}]", "from[0].source.serviceAccounts"),
            ("from: [{source: {namespaces: [a], ipBlocks: EMPTY}}]", "from[0].source.ipBlocks"),
            ("from: [{source: {notNamespaces: EMPTY}}]", "from[0].source"),
            ("from: [{}]", "from[0].source"),
            ("to: [{operation: {}}]", "to[0].operation"),
            ("to: [{operation: {ports: EMPTY}}]", "to[0].operation.ports"),
            ("to: [{operation: {methods: [GET], paths: EMPTY}}]", "to[0].operation.paths"),
        ] {
            let policy = istio(&format!("rules: [{{{}}}]", rule.replace("EMPTY", empty)));
            assert_fails_closed(&[&policy], &format!("spec.rules[0].{field}"));
        }
        assert_fails_closed(
            &[&format!("AuthorizationPolicy a {{targetRefs: {empty}, rules: [{{}}]}}")],
            "spec.targetRefs",
        );
    }
    assert_fails_closed(&[&istio("rules: [null]")], "spec.rules[0]");
    let no_exceptions = istio("rules: [{from: [{source: {namespaces: [a], notPrincipals: []}}], when: []}]");
    assert_rules(&[&no_exceptions], "[{namespaces: [a]}]");
}

#[test]
fn an_empty_list_of_linkerd_smi_or_consul_does_not_mean_any() {
    let to_route = linkerd_policy("a", ("HTTPRoute", "a"), "{kind: ServiceAccount, name: web}");
    let target = |rule: &str| {
        format!(
            "TrafficTarget a {{destination: {{name: cart}}, sources: [{{name: web}}], rules: [{{name: a, {rule}}}]}}"
        )
    };
    let permission = |http: &str| {
        format!(
            "consul:ServiceIntentions a {{destination: {{name: cart}}, sources: [{{name: web, permissions: [{{action: allow, http: {http}}}]}}]}}"
        )
    };
    let (tcp, http) = (target("kind: TCPRoute"), target("kind: HTTPRouteGroup"));
    for empty in ["[]", "null"] {
        let route = linkerd_route("a", "").replace("[]", empty);
        assert_fails_closed(&[SERVER, &route, &to_route], "spec.rules[0].matches");
        let networks = format!(
            "linkerd:ServerAuthorization a {{server: {{name: cart}}, client: {{unauthenticated: true, networks: {empty}}}}}"
        );
        assert_fails_closed(&[SERVER, &networks], "spec.client.networks");
        let no_names = target(&format!("kind: HTTPRouteGroup, matches: {empty}"));
        assert_fails_closed(
            &[&no_names, "HTTPRouteGroup a {matches: [{name: all}]}"],
            "spec.rules[0].matches",
        );
        assert_fails_closed(
            &[&http, &format!("HTTPRouteGroup a {{matches: [{{methods: {empty}}}]}}")],
            "spec.matches[0].methods",
        );
        assert_fails_closed(&[&tcp, &format!("TCPRoute a {{matches: {empty}}}")], "spec.matches");
        assert_fails_closed(
            &[&tcp, &format!("TCPRoute a {{matches: {{ports: {empty}}}}}")],
            "spec.matches.ports",
        );
        assert_fails_closed(
            &[&permission(&format!("{{methods: {empty}}}"))],
            "spec.sources[0].permissions[0].http.methods",
        );
    }
    assert_fails_closed(&[&tcp, "TCPRoute a {matches: {ports: [null]}}"], "spec.matches.ports[0]");
    assert_fails_closed(&[&permission("{}")], "spec.sources[0].permissions[0].http");

    let unauthenticated = linkerd_policy("a", ("Server", "cart"), "");
    assert_fails_closed(&[SERVER, &unauthenticated.replace("[]", "null")], "spec.requiredAuthenticationRefs");
    assert_eq!(
        converted(&[SERVER, &unauthenticated]).spec("AccessPolicy", "cart")["rules"],
        yaml("[{identities: ['*'], ports: [8080]}]")
    );
}
