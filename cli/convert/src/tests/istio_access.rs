//! Istio's DENY, negated fields, tokens and CUSTOM: the printed rules and the findings.

use super::access::{ALLOW_WEB, assert_fails_closed, istio};
use super::*;

pub(super) const LOGIN: &str = "RequestAuthentication login {jwtRules: [{issuer: 'https://a.example', audiences: [cart], forwardOriginalToken: true}]}";
const REQUIRE_TOKEN: &str = "action: DENY, rules: [{from: [{source: {notRequestPrincipals: ['*']}}], to: [{operation: {ports: ['8080'], notPaths: [/health]}}]}]";
pub(super) const CUSTOM: &str =
    "action: CUSTOM, provider: {name: login}, rules: [{to: [{operation: {notPaths: [/health]}}]}]";
const AUTHORIZER: &str = "service: login, namespace: auth, port: 80, protocol: HTTP";

fn mesh_config(fields: &str) -> String {
    format!(
        "{{extensionProviders: [{{name: login, envoyExtAuthzHttp: {{service: login.auth.svc.cluster.local, port: '80', {fields}}}}}]}}"
    )
}

pub(super) fn operator(fields: &str) -> String {
    format!("IstioOperator mesh {{meshConfig: {}}}", mesh_config(fields))
}

impl Conversion {
    #[track_caller]
    fn assert_reason(&self, text: &str) -> &Self {
        assert!(self.findings.iter().any(|it| it.reason.contains(text)), "{:#?}", self.findings);
        self
    }

    fn rules(&self, name: &str) -> Value {
        self.spec("AccessPolicy", name)["rules"].clone()
    }
}

#[test]
fn a_deny_in_the_root_namespace_is_cluster_wide_and_a_dry_run_is_audited() {
    let deny = manifest(
        "AuthorizationPolicy istio-system/a {action: DENY, rules: [{from: [{source: {notNamespaces: [ops]}}]}]}",
    );
    let rules = "rules: [{deny: {identities: ['*'], except: {namespaces: [ops]}}}]";
    let enforced = converted(&[&deny]);
    assert_eq!(enforced.assert_findings(&[]).objects[0]["metadata"]["namespace"], "sealane-system");
    assert_eq!(enforced.objects[0]["spec"], yaml(rules));
    let dry_run = deny.replace("name: a,", "name: a, annotations: {istio.io/dry-run: 'True'},");
    let audited = converted(&[&dry_run, ALLOW_WEB]);
    assert_eq!(
        *audited.assert_findings(&[]).spec("AccessPolicy", "a"),
        yaml(&format!("{{mode: Audit, {rules}}}"))
    );
    let failed = converted(&[&dry_run.replace("notNamespaces", "ipBlocks"), ALLOW_WEB]);
    assert_eq!(failed.assert_reason("not audited").rules("all"), yaml("[{namespaces: [web]}]"));
    converted(&[&deny.replace("notNamespaces", "namespaces")]).assert_reason("also refuses plaintext");
    converted(&["IstioOperator mesh {meshConfig: {rootNamespace: mesh}}"])
        .assert_reason("--istio-root-namespace mesh");
}

#[test]
fn a_deny_for_requests_without_ports_also_denies_the_other_ports() {
    let conversion =
        converted(&[&istio("action: DENY, rules: [{to: [{operation: {paths: ['/admin/*']}}]}]")]);
    assert_eq!(
        conversion.assert_reason("refuses its callers on all others").rules("cart"),
        yaml(
            "[{deny: {http: {ports: [8080], paths: ['/admin/*']}}}, {deny: {identities: ['*'], except: {ports: [8080]}}}]"
        )
    );
}

#[test]
fn a_deny_with_any_error_closes_the_allow_policies() {
    for (fields, field) in [
        ("rules: [{to: [{operation: {paths: ['/ad*min']}}]}]", "spec.rules[0].to[0].operation.paths[0]"),
        (
            "rules: [{from: [{source: {requestPrincipals: ['*']}}]}]",
            "spec.rules[0].from[0].source.requestPrincipals",
        ),
        ("rules: [{from: [{source: {namespaces: [Not_A_Name]}}]}]", "spec"),
        ("rule: [{}]", "spec.rule"),
        ("targetRefs: [{kind: Gateway, name: waypoint}], rules: [{}]", "spec.targetRefs[0]"),
    ] {
        assert_fails_closed(
            &[&format!("AuthorizationPolicy a {{action: DENY, {fields}}}"), LOGIN, ALLOW_WEB],
            field,
        );
    }
}

#[test]
fn a_negated_field_of_an_allow_rule_spares_the_calls_of_other_allow_rules() {
    let policy = istio(
        "rules: [{from: [{source: {principals: ['*']}}], to: [{operation: {notPaths: ['/admin/*']}}]}]",
    );
    let rules = "[{deny: {http: {identities: ['*'], ports: [8080], paths: ['/admin/*']}, except: {namespaces: [web]}}},
        {http: {identities: ['*'], ports: [8080], paths: ['/*']}}]";
    assert_eq!(converted(&[&policy, ALLOW_WEB]).assert_findings(&["spec"]).rules("cart"), yaml(rules));
}

#[test]
fn conditions_on_tokens_get_the_issuers_of_the_request_authentication() {
    assert!(converted(&[LOGIN]).assert_reason("even with an invalid token").objects.is_empty());
    converted(&[&LOGIN.replace("true", "false")]).assert_reason("the application gets it");
    let token = "issuer: 'https://a.example', audiences: [cart]";
    assert_eq!(
        converted(&[LOGIN, &istio(REQUIRE_TOKEN)]).assert_findings(&["spec"]).rules("cart"),
        yaml(&format!(
            "[{{deny: {{http: {{ports: [8080]}}, exceptAny: [{{token: {{{token}}}}}, {{paths: [/health]}}]}}}}]"
        ))
    );
    let allow = istio("rules: [{from: [{source: {namespaces: [web], requestPrincipals: ['https://a.example/ada']}}],
        when: [{key: 'request.auth.claims[realm][roles]', values: [admin]}, {key: request.auth.audiences, values: [cart]}]}]");
    let (keys, claims) = ("jwksUri: 'https://a.example/keys'", "claims: {sub: [ada], realm.roles: [admin]}");
    assert_eq!(
        converted(&[&LOGIN.replace("audiences: [cart]", keys), &allow])
            .assert_findings(&["spec", "spec.rules[0].when[0].values"])
            .rules("cart"),
        yaml(&format!(
            "[{{http: {{namespaces: [web], ports: [8080], token: {{{token}, {keys}, {claims}}}}}}}]"
        ))
    );
}

#[test]
fn a_token_that_cannot_be_checked_as_in_istio_admits_nobody() {
    let deny = istio(REQUIRE_TOKEN);
    for (added, field) in
        [("fromHeaders: [{prefix: a}]", "fromHeaders[0].name"), ("jwksUri: 'http://keys.auth'", "jwksUri")]
    {
        let login = LOGIN.replace("true", &format!("true, {added}"));
        assert_fails_closed(&[&login, &deny, ALLOW_WEB], &format!("spec.jwtRules[0].{field}"));
    }
    let at_waypoint = LOGIN.replace("jwtRules", "targetRefs: [{kind: Service, name: cart}], jwtRules");
    assert_fails_closed(&[&at_waypoint, &deny], "spec.rules[0].from[0].source.notRequestPrincipals");
    let of_some_pods = LOGIN.replace("jwtRules", "selector: {matchLabels: {version: v1}}, jwtRules");
    assert_fails_closed(&[&of_some_pods, &deny], "spec.rules[0].from[0].source.notRequestPrincipals");
}

#[test]
fn an_allow_policy_gets_the_authorizer_only_at_the_pods_of_the_custom_policy() {
    let conversion = converted(&[&operator(""), &istio(CUSTOM), ALLOW_WEB]);
    let http = "namespaces: [web], ports: [8080]";
    let rules = format!(
        "[{{http: {{{http}, authorizer: {{{AUTHORIZER}, timeout: 10s}}}}}}, {{http: {{{http}, paths: [/health]}}}}]"
    );
    let expected = format!("[{{mtls: Strict, podSelector: {{matchLabels: {{app: cart}}}}, rules: {rules}}},
        {{mtls: Strict, podSelector: {{matchExpressions: [{{key: app, operator: NotIn, values: [cart]}}]}}, rules: [{{namespaces: [web]}}]}}]");
    assert_eq!(conversion.objects.iter().map(|it| it["spec"].clone()).collect::<Value>(), yaml(&expected));
    converted(&[&operator(""), &istio(&CUSTOM.replace("notPaths", "paths"))])
        .assert_reason("is also asked about");
}

#[test]
fn a_provider_of_the_config_map_keeps_its_settings() {
    let config = mesh_config(
        "timeout: 0.5s, failOpen: true, pathPrefix: /check, includeHeadersInCheck: [Authorization, Cookie], headersToUpstreamOnAllow: [X-User]",
    );
    let map = format!(
        "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio}}, data: {{mesh: \"{config}\"}}}}"
    );
    assert_eq!(
        converted(&[&map, &istio(CUSTOM)]).assert_reason("failOpen: is left out").rules("cart")[0]["http"]["authorizer"],
        yaml(&format!(
            "{{{AUTHORIZER}, timeout: 500ms, pathPrefix: /check, requestHeaders: [cookie], responseHeaders: [x-user]}}"
        ))
    );
}

#[test]
fn a_custom_policy_without_a_usable_provider_closes_the_allow_policies() {
    for operator in [
        operator("").replace("name: login", "name: other"),
        operator("").replace("auth.svc.cluster.local", "local"),
        operator("includeRequestBodyInCheck: {maxRequestBytes: 1}"),
        operator("headersToUpstreamOnAllow: ['x-auth-*']"),
    ] {
        assert_fails_closed(&[&operator, &istio(CUSTOM), ALLOW_WEB], "spec.provider.name");
    }
}

fn waypoint_policy(service: &str, fields: &str) -> String {
    format!("AuthorizationPolicy {service} {{targetRefs: [{{kind: Service, name: {service}}}], {fields}}}")
}

#[test]
fn a_policy_for_a_waypoint_applies_to_the_services_that_use_it() {
    let namespace =
        "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/use-waypoint: w}}}";
    let fields = "rules: [{to: [{operation: {methods: [GET]}}]}]";
    let policy = format!("AuthorizationPolicy cart {{targetRef: {{kind: Gateway, name: w}}, {fields}}}");
    let expected = converted(&[&waypoint_policy("cart", fields)]).rules("cart");
    assert_eq!(converted(&[namespace, &policy]).rules("cart"), expected);
}

#[test]
fn an_issuer_inside_the_cluster_is_discovered_in_plaintext() {
    let login = LOGIN.replace("https://a.example", "http://dex.auth.svc.cluster.local:5556/dex");
    let rules = converted(&[&login, &istio(REQUIRE_TOKEN)]).objects[0].to_string();
    assert!(rules.contains(r#""allowPlaintextJwks":true"#) && !rules.contains("jwksUri"), "{rules}");
}

#[test]
fn the_ports_of_a_waypoint_policy_become_target_ports() {
    for action in ["ALLOW", "DENY", "CUSTOM, provider: {name: login}"] {
        for rule in [
            "to: [{operation: {ports: ['80'], paths: ['/admin/*']}}]",
            "to: [{operation: {notPorts: ['80']}}]",
            "when: [{key: destination.port, values: ['80']}]",
        ] {
            let fields = format!("action: {action}, rules: [{{{rule}}}]");
            let rules = converted(&[&operator(""), &waypoint_policy("cart", &fields)]).rules("cart");
            assert!(rules.to_string().contains("[8080]"), "{fields}: {rules}");
            assert_eq!(
                rules,
                converted(&[&operator(""), &istio(&fields.replace("80", "8080"))]).rules("cart")
            );
        }
    }
}

#[test]
fn a_waypoint_port_without_a_target_port_of_its_own_admits_nobody() {
    let deny = waypoint_policy("admin", "action: DENY, rules: [{to: [{operation: {ports: ['90']}}]}]");
    for ports in [
        "{port: 91, targetPort: 90}",
        "{port: 90, targetPort: web}",
        "{port: 90}, {port: 91, targetPort: 90}",
    ] {
        let service = format!("Service admin {{selector: {{app: cart}}, ports: [{ports}]}}");
        assert_fails_closed(&[&service, &deny, ALLOW_WEB], "spec.rules[0].to[0].operation.ports[0]");
    }
}

#[test]
fn waypoint_policies_for_two_services_of_the_same_pods_do_not_add_up() {
    let service = "Service admin {selector: {app: cart}, ports: [{name: http, port: 9090}]}";
    let admin = waypoint_policy(
        "admin",
        "rules: [{from: [{source: {namespaces: [ops]}}], to: [{operation: {ports: ['9090']}}]}]",
    );
    let cart = waypoint_policy("cart", "rules: [{from: [{source: {namespaces: [web]}}]}]");
    assert_fails_closed(&[service, &admin, &cart], "spec");
    converted(&[&service.replace("cart", "admin"), &admin, &cart]).assert_findings(&[]);
    let on_own_port = cart.replace("from:", "to: [{operation: {ports: ['80']}}], from:");
    assert_eq!(
        converted(&[service, &admin, &on_own_port]).assert_findings(&[]).rules("cart"),
        yaml("[{namespaces: [web], ports: [8080]}]")
    );
}

#[test]
fn a_tcp_port_skips_the_authorizer_only_if_no_service_leaves_it_undeclared() {
    let conversion = converted(&[
        &operator(""),
        "Service db {selector: {app: db}, ports: [{name: tcp, port: 9000}, {name: mysql, port: 3306}]}",
        "Service web {selector: {app: web}, ports: [{name: http, port: 8080}, {name: admin, port: 9000}]}",
        "AuthorizationPolicy a {action: CUSTOM, provider: {name: login}, rules: [{}]}",
    ]);
    let rules = conversion.rules("a");
    assert_eq!(rules[1]["ports"], yaml("[3306]"));
    assert!(!rules.to_string().contains("9000"), "{rules}");
}

#[test]
fn https_ports_without_the_authorizer_are_named() {
    let service = "Service edge {selector: {app: cart}, ports: [{name: https, port: 443, targetPort: 8443}, {name: tcp, port: 22}]}";
    converted(&[&operator(""), service, &istio(CUSTOM)]).assert_reason("HTTPS ports [8443] stay open");
}
