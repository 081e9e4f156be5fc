//! ServiceEntries and EgressNetworks.

use super::*;
use sealane_core::net::cidr::Cidr;

const STRICT: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
    data: {mesh: 'outboundTrafficPolicy: {mode: REGISTRY_ONLY}'}}";
const DENY: &str = "linkerd:EgressNetwork all {trafficPolicy: Deny}";
const GLOBAL_DENY: &str = "linkerd:EgressNetwork linkerd-egress/all {trafficPolicy: Deny}";

/// A ServiceEntry `NAMESPACE/NAME` for `NAME.example:443`.
fn entry(name: &str, fields: &str) -> String {
    let (_, host) = name.split_once('/').unwrap();
    format!(
        "ServiceEntry {name} {{hosts: [{host}.example], ports: [{{number: 443, protocol: TLS}}], {fields}}}"
    )
}

/// A route in `shop`, whose parent is an EgressNetwork named `all`.
fn route(kind: &str, parent: &str, fields: &str) -> String {
    format!(
        "{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{name: out}}, spec: \
         {{parentRefs: [{{group: policy.linkerd.io, kind: EgressNetwork, name: all, {parent}}}], {fields}}}}}"
    )
}

impl Conversion {
    /// Asserts all objects, each as `NAMESPACE: SPEC`.
    #[track_caller]
    fn assert_egress(&self, expected: &[&str]) -> &Self {
        let found =
            self.objects.iter().map(|it| yaml(&format!("{}: {}", it["metadata"]["namespace"], it["spec"])));
        let expected: Vec<_> = expected.iter().map(|it| yaml(it)).collect();
        assert_eq!(found.collect::<Vec<_>>(), expected, "{:#?}", self.findings);
        self
    }

    #[track_caller]
    fn assert_widenings(&self, expected: &[&str]) -> &Self {
        let found = self.findings.iter().filter(|it| it.severity == Severity::Widening);
        assert_eq!(found.map(|it| it.field.as_ref().unwrap_or(&it.object)).collect::<Vec<_>>(), expected);
        self
    }
}

#[test]
fn service_entries_become_one_list_that_is_enforced_only_with_registry_only() {
    let entries = [
        &entry("shop/pay", ""),
        "ServiceEntry files {hosts: ['*.Files.example.'], ports: [{name: a, number: 443, protocol: https}]}",
        "ServiceEntry db {hosts: [db.example], resolution: DNS, ports: [{number: 5432, protocol: TCP}]}",
        "ServiceEntry ssh {hosts: [unused.example], addresses: [192.0.2.0/24, '2001:db8::1'], ports: [{number: 22}]}",
    ];
    let rules = "[{addresses: [192.0.2.0/24, '2001:db8::1/128'], ports: [22]}, \
        {hosts: ['*.files.example', pay.example], ports: [443]}, {hosts: [db.example], ports: [5432], protocol: TCP}]";
    converted(&entries)
        .assert_egress(&[&format!("shop: {{mode: Audit, rules: {rules}}}")])
        .assert_findings(&[""]);
    converted(&[&entries[..], &[STRICT]].concat())
        .assert_egress(&[&format!("sealane-system: {{mode: Enforce, rules: {rules}}}")])
        .assert_widenings(&[]);
}

#[test]
fn a_private_entry_is_allowed_only_in_its_namespace() {
    let private_by_default =
        STRICT.replace("'out", "'{defaultServiceExportTo: [\".\"], out").replace("}'", "}}'");
    for (config, export) in [(STRICT, "exportTo: ['.']"), (&private_by_default, "")] {
        converted(&[config, &entry("ops/pay", "exportTo: ['*']"), &entry("ops/bank", export)])
            .assert_egress(&[
                "ops: {mode: Enforce, rules: [{hosts: [bank.example, pay.example], ports: [443]}]}",
                "shop: {mode: Enforce, rules: [{hosts: [pay.example], ports: [443]}]}",
            ])
            .assert_widenings(&["ConfigMap istio-system/istio"]);
    }
}

#[test]
fn each_pod_gets_the_hosts_of_only_one_sidecar() {
    converted(&[
        STRICT,
        &entry("shop/pay", ""),
        &entry("ops/bank", ""),
        "Sidecar default {egress: [{hosts: ['./*']}, {port: {number: 80}, hosts: ['*/*']}]}",
        "Sidecar cart {workloadSelector: {labels: {app: cart}}, egress: [{hosts: ['*/bank.example']}]}",
    ])
    .assert_egress(&[
        "sealane-system: {mode: Enforce, rules: [{hosts: [bank.example, pay.example], ports: [443]}]}",
        "shop: {podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [cart]}]}, \
         mode: Enforce, rules: [{hosts: [pay.example], ports: [443]}]}",
        "shop: {podSelector: {matchLabels: {app: cart}}, mode: Enforce, rules: [{hosts: [bank.example], ports: [443]}]}",
    ]);
}

#[test]
fn a_sidecar_overrides_the_mode_of_the_mesh() {
    let pay = entry("shop/pay", "");
    converted(&[&pay, "Sidecar default {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}"])
        .assert_egress(&["shop: {mode: Enforce, rules: [{hosts: [pay.example], ports: [443]}]}"]);
    converted(&[STRICT, &pay, "Sidecar default {outboundTrafficPolicy: {mode: ALLOW_ANY}}"])
        .assert_egress(&["shop: {mode: Audit, rules: [{hosts: [pay.example], ports: [443]}]}"]);
}

#[test]
fn an_input_without_service_entries_blocks_nothing() {
    converted(&[STRICT]).assert_egress(&[]).assert_findings(&[""]).assert_widenings(&[]);
}

#[test]
fn wildcard_tcp_hosts_and_udp_addresses_become_rules_that_need_new_agents() {
    for (fields, rules, finding) in [
        (
            "hosts: ['*.db.example', db.example], ports: [{number: 5432, protocol: TCP}]",
            "{hosts: ['*.db.example', db.example], ports: [5432], protocol: TCP}",
            "spec.hosts",
        ),
        (
            "hosts: [ntp.example], addresses: [192.0.2.1], ports: [{number: 22}, {number: 123, protocol: UDP}]",
            "{addresses: [192.0.2.1/32], ports: [22]}, {addresses: [192.0.2.1/32], ports: [123], protocol: UDP}",
            "spec.ports[1]",
        ),
    ] {
        let conversion = converted(&[STRICT, &format!("ServiceEntry a {{{fields}}}")]);
        conversion
            .assert_egress(&[&format!("sealane-system: {{mode: Enforce, rules: [{rules}]}}")])
            .assert_findings(&["", finding]);
        assert!(conversion.findings[1].reason.contains("needs agents and proxies of 0.5"));
    }
}

#[test]
fn an_entry_that_cannot_be_converted_allows_nothing() {
    for (fields, finding) in [
        ("hosts: [a.example, 'a b'], ports: [{number: 80, protocol: HTTP}]", "!spec.hosts[1]"),
        ("hosts: [a.example], ports: [{number: 0}]", "!spec.ports[0].number"),
        ("hosts: [a.example], ports: [{number: 123, protocol: UDP}]", "spec.ports[0]"),
        ("hosts: [a.example], location: MESH_INTERNAL, ports: [{number: 22}]", "spec"),
        ("hosts: [a.example], addresses: [192.0.2.1]", "spec"),
    ] {
        converted(&[STRICT, &format!("ServiceEntry a {{{fields}}}")])
            .assert_egress(&["sealane-system: {mode: Enforce, rules: []}"])
            .assert_findings(&["", finding]);
    }
}

#[test]
fn lost_endpoints_gateways_and_tls_origination_are_widenings() {
    let objects = [
        STRICT,
        &entry("shop/pay", "resolution: STATIC, addresses: [240.0.0.1], endpoints: [{address: 192.0.2.1}]"),
        "VirtualService pay {hosts: [pay.example]}",
        "DestinationRule pay {host: pay.example, trafficPolicy: {portLevelSettings: [{tls: {mode: SIMPLE}}]}}",
    ];
    converted(&objects)
        .assert_egress(&["sealane-system: {mode: Enforce, rules: [{hosts: [pay.example], ports: [443]}]}"])
        .assert_widenings(&["spec.endpoints", "VirtualService shop/pay", "DestinationRule shop/pay"]);
    converted(&objects[1..]).assert_widenings(&["DestinationRule shop/pay"]);
}

#[test]
fn a_long_list_is_split_into_valid_policies() {
    let hosts = (0..5000).map(|at| format!("h{at}.example")).collect::<Vec<_>>().join(", ");
    let conversion = converted(&[&format!(
        "ServiceEntry a {{hosts: [{hosts}], ports: [{{number: 80, protocol: HTTP}}]}}"
    )]);
    assert_eq!(Value::from(conversion.objects).to_string().matches(".example").count(), 5000);
}

#[test]
fn routes_are_the_exceptions_of_a_network_that_denies() {
    let tls = route(
        "TLSRoute",
        "port: 443",
        "hostnames: [pay.example], rules: [{backendRefs: [{kind: EgressNetwork, name: all}]}]",
    );
    converted(&[DENY, &tls, &route("TCPRoute", "port: 22", "rules: [{}]")])
        .assert_egress(&["shop: {mode: Enforce, rules: [{addresses: [0.0.0.0/0, '::/0'], ports: [22]}, {hosts: [pay.example], ports: [443]}]}"])
        .assert_findings(&["spec.trafficPolicy"]);
    // Linkerd ignores a TCPRoute at the port of a TLSRoute.
    converted(&[DENY, &tls, &route("TCPRoute", "port: 443", "rules: [{}]")])
        .assert_egress(&["shop: {mode: Enforce, rules: [{hosts: [pay.example], ports: [443]}]}"]);
    converted(&[&DENY.replace("Deny", "Allow"), &tls]).assert_egress(&[]).assert_findings(&[""]);
}

#[test]
fn lost_conditions_and_backends_of_a_route_are_widenings() {
    let http = |fields| converted(&[DENY, &route("HTTPRoute", "port: 80", fields)]);
    http("hostnames: [a.example], rules: [{matches: [{path: {type: PathPrefix, value: /}}]}]")
        .assert_widenings(&[]);
    http("rules: [{matches: [{path: {value: /get}}]}]").assert_widenings(&["spec", "spec.rules[0].matches"]);
    http("rules: [{backendRefs: [{name: cart, port: 80}]}]")
        .assert_egress(&["shop: {mode: Enforce, rules: []}"])
        .assert_widenings(&["spec.rules[0]"]);
}

#[test]
fn an_invalid_network_or_route_allows_nothing() {
    for object in [
        "linkerd:EgressNetwork a {trafficPolicy: allow}",
        "linkerd:EgressNetwork a {trafficPolicy: Allow, network: [{cidr: 192.0.2.0/24}]}",
        "linkerd:EgressNetwork a {trafficPolicy: Allow, networks: [{cidr: 192.0.2.0/24, except: [x]}]}",
        &route("HTTPRoute", "", ""),
        &route("HTTPRoute", "port: 80", "hostname: a.example"),
        &route("HTTPRoute", "port: 80", "hostnames: ['a b']"),
        &route("HTTPRoute", "port: 80, namespace: other", ""),
    ] {
        let conversion = converted(&[DENY, object]);
        conversion.assert_egress(&["shop: {mode: Enforce, rules: []}"]);
        assert!(conversion.findings.iter().any(|it| it.severity == Severity::Error), "{object}");
    }
}

#[test]
fn the_smallest_network_decides_and_other_addresses_are_allowed() {
    let conversion = converted(&[
        "linkerd:EgressNetwork a {trafficPolicy: Deny, networks: [{cidr: 192.0.0.0/8, except: [192.9.9.9]}, {cidr: 192.0.2.7}, {cidr: '2001:db8::/32'}]}",
        "linkerd:EgressNetwork b {trafficPolicy: Allow, networks: [{cidr: 192.0.2.1/24}]}",
    ]);
    let rules = conversion.spec("EgressPolicy", "linkerd-egress")["rules"].as_array().unwrap();
    let ranges = rules.iter().flat_map(|rule| rule["addresses"].as_array().unwrap());
    let ranges: Vec<Cidr> = ranges.map(|it| it.as_str().unwrap().parse().unwrap()).collect();
    let is_allowed = |address: &str| ranges.iter().any(|range| range.contains(address.parse().unwrap()));
    assert_eq!(
        ["191.255.255.255", "192.0.2.0", "192.0.2.6", "192.9.9.9", "2001:db9::"].map(is_allowed),
        [true; 5]
    );
    assert_eq!(["192.0.1.255", "192.0.2.7", "192.9.9.8", "2001:db8::1"].map(is_allowed), [false; 4]);
}

#[test]
fn a_global_network_is_a_ceiling_unless_a_namespace_allows_more() {
    converted(&[GLOBAL_DENY])
        .assert_egress(&["sealane-system: {mode: Enforce, rules: []}"])
        .assert_widenings(&[]);
    converted(&[GLOBAL_DENY, "linkerd:EgressNetwork ops/all {trafficPolicy: Allow}"])
        .assert_egress(&["shop: {mode: Enforce, rules: []}"])
        .assert_widenings(&["EgressNetwork linkerd-egress/all"]);
    let own = route("HTTPRoute", "port: 80, namespace: linkerd-egress", "hostnames: [a.example]");
    converted(&[GLOBAL_DENY, &own, "Service ops/backup {}"]).assert_egress(&[
        "shop: {mode: Enforce, rules: [{hosts: [a.example], ports: [80]}]}",
        "ops: {mode: Enforce, rules: []}",
    ]);
}

#[test]
fn without_the_option_egress_objects_only_give_warnings() {
    let objects = [STRICT, "ServiceEntry a {hosts: ['a b']}", "Sidecar default {}", GLOBAL_DENY];
    let conversion = converted_with(&objects, &Options { converts_egress: false, ..options() });
    conversion.assert_egress(&[]).assert_findings(&["", "", ""]).assert_widenings(&[]);
    assert!(conversion.findings.iter().all(|it| it.reason.contains("--egress")));
}
