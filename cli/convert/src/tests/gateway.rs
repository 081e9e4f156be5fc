//! Istio's Gateways, and the VirtualServices that bind to them.

use super::*;

const HTTP: &str = "{port: {number: 80, protocol: HTTP}, hosts: ['*']}";
const TO_CART: &str = "route: [{destination: {host: cart}}]";

fn gateway(servers: &str) -> String {
    format!("Gateway edge/public {{selector: {{istio: ingressgateway}}, servers: [{servers}]}}")
}

fn bound(fields: &str) -> String {
    format!("VirtualService web {{gateways: [edge/public], {fields}}}")
}

fn names(conversion: &Conversion) -> Vec<&str> {
    conversion.objects.iter().filter_map(|object| object["metadata"]["name"].as_str()).collect()
}

#[test]
fn routes_bind_to_the_listeners_of_their_hosts_and_never_to_a_redirecting_one() {
    let result = converted(&[
        &gateway(
            "{port: {number: 80, protocol: HTTP}, hosts: ['*'], tls: {httpsRedirect: true}}, \
             {port: {number: 443, protocol: HTTPS}, hosts: ['shop/*.a.test', ./b.test], tls: {mode: SIMPLE, credentialName: tls}}",
        ),
        &bound(&format!(
            "hosts: [www.a.test, b.test], http: [{{match: [{{gateways: [mesh]}}, {{port: 80}}], {TO_CART}}}, {{redirect: {{authority: c.test}}}}]"
        )),
    ]);
    result.assert_findings(&["spec.selector", "spec.servers[1].tls.credentialName"]);
    assert_eq!(names(&result), ["public", "public-https-redirect", "web-public-443"]);
    let listener = "{name: https-443, port: 443, protocol: HTTPS, hostname: '*.a.test', tls: {mode: Terminate, certificateRefs: [{name: tls}]}, \
        allowedRoutes: {namespaces: {from: Selector, selector: {matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [shop]}]}}}}";
    assert_eq!(result.spec("Gateway", "public")["listeners"][1], yaml(listener));
    let route = "{parentRefs: [{kind: Gateway, namespace: edge, name: public, sectionName: https-443}], hostnames: [www.a.test], \
        rules: [{filters: [{type: RequestRedirect, requestRedirect: {hostname: c.test, port: 443, statusCode: 301}}]}]}";
    assert_eq!(*result.spec("HTTPRoute", "web-public-443"), yaml(route));
}

#[test]
fn connections_get_tls_and_tcp_routes() {
    let result = converted(&[
        &gateway(
            "{port: {number: 1, protocol: TCP}, hosts: [a.test]}, {port: {number: 2, protocol: HTTPS}, hosts: ['*'], tls: {mode: PASSTHROUGH}}, \
             {port: {number: 3, protocol: TLS}, hosts: [c.test], tls: {mode: SIMPLE, credentialName: tls}}",
        ),
        &bound(&format!(
            "hosts: ['*'], tcp: [{{{TO_CART}}}], tls: [{{match: [{{sniHosts: [b.test]}}], {TO_CART}}}]"
        )),
    ]);
    assert_eq!(result.spec("TCPRoute", "web-public-1")["hostnames"], Value::Null);
    assert_eq!(result.spec("TLSRoute", "web-public-2")["hostnames"], yaml("[b.test]"));
    assert_eq!(result.spec("TLSRoute", "web-public-3")["hostnames"], yaml("[c.test]"));
}

#[test]
fn a_subset_behind_a_gateway_gets_its_own_policy() {
    let result = converted(&[
        &gateway(HTTP),
        &bound("hosts: ['*'], http: [{route: [{destination: {host: cart, subset: v2}}]}]"),
        "DestinationRule cart {host: cart, subsets: [{name: v2, labels: {v: two}}], trafficPolicy: {connectionPool: {http: {http2MaxRequests: 5}}}}",
    ]);
    result.assert_findings(&["spec.selector"]);
    assert_eq!(result.spec("TrafficPolicy", "cart-v2")["circuitBreaker"]["maxRequests"], 5);
}

#[test]
fn nothing_becomes_public_that_istio_restricts() {
    let open = bound(&format!("hosts: ['*'], http: [{{{TO_CART}}}]"));
    for restricted in [
        gateway(
            "{port: {number: 443, protocol: HTTPS}, hosts: ['*'], tls: {mode: MUTUAL, credentialName: tls, subjectAltNames: [a]}}",
        ),
        gateway(&HTTP.replace("hosts", "bind: 127.0.0.1, hosts")),
        gateway(HTTP).replace("ingress", "egress"),
    ] {
        assert!(converted(&[&restricted, &open]).objects.is_empty(), "{restricted}");
    }
    let refusing =
        open.replace("route:", "fault: {abort: {httpStatus: 403, percentage: {value: 100}}}, route:");
    assert_eq!(names(&converted(&[&gateway(HTTP), &refusing])), ["public"]);
    for (policy, widens) in [
        ("gateways/p {}", true),
        ("istio-system/p {}", false),
        ("shop/p {selector: {matchLabels: {app: cart}}}", false),
    ] {
        let result = converted(&[&gateway(HTTP), &format!("AuthorizationPolicy {policy}")]);
        let mut own = result.findings.iter().filter(|finding| finding.object == "Gateway edge/public");
        assert_eq!(own.any(|finding| finding.severity == Severity::Widening), widens, "{policy}");
    }
}

#[test]
fn policies_of_the_gateways_pods_move_to_the_gateway() {
    let login = "RequestAuthentication istio-system/login {jwtRules: [{issuer: 'https://a.example', fromHeaders: [{name: x-jwt}]}]}";
    let policy = "AuthorizationPolicy istio-system/p {selector: {matchLabels: {istio: ingressgateway}}, action: DENY,
        rules: [{from: [{source: {notRequestPrincipals: ['*']}}], to: [{operation: {hosts: [api.example.com]}}]}]}";
    let result = converted(&[&gateway(HTTP), login, policy]);
    let token = "issuer: 'https://a.example', anyAudience: true, from: [{header: x-jwt}]";
    let required = format!(
        "[{{deny: {{http: {{hosts: [api.example.com], paths: ['/*']}}, except: {{token: {{{token}}}}}}}}}]"
    );
    assert_eq!(result.spec("AccessPolicy", "p-public")["rules"], yaml(&required));
    assert_eq!(
        result.spec("AccessPolicy", "login-public")["rules"][0]["deny"]["except"]["token"]["optional"],
        true
    );
}

#[test]
fn a_port_of_the_gateways_pods_becomes_the_port_of_their_service() {
    let service = "Service istio-system/edge {selector: {istio: ingressgateway}, ports: [{port: 80, targetPort: 9090}]}";
    let policy =
        "AuthorizationPolicy istio-system/p {selector: {matchLabels: {istio: ingressgateway}}, action: DENY,
        rules: [{to: [{operation: {ports: ['9090'], hosts: [api.example.com]}}]}]}";
    let servers = format!("{HTTP}, {}", HTTP.replace("80", "81"));
    let has_finding = |services: &[&str], text: &str| {
        let findings =
            converted_with(&[&[&*gateway(&servers), policy], services].concat(), &options()).findings;
        findings.iter().any(|finding| finding.reason.contains(text))
    };
    assert!(has_finding(&[], "is no port of the Gateway"));
    assert!(!has_finding(&[service], "is no port") && !has_finding(&[service], "targetPort"));
    assert!(has_finding(&[service], "only a ClusterIP Service"));
    assert!(!has_finding(&[&service.replace("{selector", "{type: LoadBalancer, selector")], "ClusterIP"));
    let shared = service.replace("9090}", "9090}, {port: 81, targetPort: 9090}");
    assert!(has_finding(&[&shared], "is the targetPort of both 80 and 81"));
}

#[test]
fn without_the_option_a_gateway_changes_nothing_but_the_warnings() {
    let options = Options { converts_gateways: false, ..options() };
    let both = bound(&format!("hosts: [cart], http: [{{{TO_CART}}}]")).replace("public", "public, mesh");
    let policy = "AuthorizationPolicy istio-system/p {}";
    let mut result = converted_with(&[&gateway(HTTP), &both, policy], &options);
    result.resolve_widenings(false);
    assert_eq!(result.objects, converted(&[&both.replace("edge/public, ", ""), policy]).objects);
    assert!(result.findings.iter().all(|finding| finding.severity == Severity::Warning), "{result:#?}");
    assert_eq!(result.findings.iter().filter(|finding| finding.reason.contains("--gateways")).count(), 2);
}

fn https(port: u16, host: &str, mode: &str, secret: &str) -> String {
    format!(
        "{{port: {{number: {port}, protocol: HTTPS}}, hosts: ['{host}'], tls: {{mode: {mode}, credentialName: {secret}}}}}"
    )
}

#[test]
fn mutual_servers_validate_the_clients_of_their_port() {
    let servers = [
        https(8443, "a.test", "MUTUAL", "a"),
        https(8443, "b.test", "MUTUAL", "b, caCertCredentialName: a"),
        https(443, "*", "SIMPLE", "a"),
    ];
    let result = converted(&[&gateway(&servers.join(", "))]);
    let tls = "{frontend: {default: {}, perPort: [{port: 8443, tls: {validation: \
        {caCertificateRefs: [{group: '', kind: ConfigMap, name: public-client-ca-8443}]}}}]}}";
    assert_eq!(result.spec("Gateway", "public")["tls"], yaml(tls));
    assert_eq!(result.spec("Gateway", "public")["listeners"].as_array().unwrap().len(), 3);
}

#[test]
fn a_mutual_server_shares_no_port_with_other_roots_or_none() {
    for (host, mode, widens) in [
        ("b.test", "SIMPLE", false),
        ("*.test", "SIMPLE", true),
        ("b.test", "MUTUAL", false),
        ("*", "MUTUAL", true),
    ] {
        let result = converted(&[&gateway(
            &[https(443, host, mode, "b"), https(443, "shop/a.test", "MUTUAL", "a")].join(", "),
        )]);
        let spec = result.spec("Gateway", "public");
        assert_eq!(
            (spec["listeners"].as_array().unwrap().len(), spec["tls"].is_null()),
            (1, mode == "SIMPLE")
        );
        assert_eq!(
            result.findings.iter().any(|it| it.severity == Severity::Widening),
            widens,
            "{host} {mode}"
        );
    }
}

#[test]
fn a_left_out_server_that_overlaps_a_listener_is_a_widening() {
    let bound_to_loopback =
        https(443, "admin.test", "SIMPLE", "a").replace("hosts", "bind: 127.0.0.1, hosts");
    for left_out in
        [https(443, "admin.test", "MUTUAL", "a"), https(443, "*", "ISTIO_MUTUAL", "a"), bound_to_loopback]
    {
        let result = converted(&[&gateway(&format!("{left_out}, {}", https(443, "*.test", "SIMPLE", "b")))]);
        assert!(result.findings.iter().any(|it| it.severity == Severity::Widening), "{left_out}");
    }
}
