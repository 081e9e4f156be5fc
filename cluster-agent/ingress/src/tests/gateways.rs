use super::*;
use crate::workload_name;

const PARAMETERS: &str = "infrastructure: {parametersRef: {kind: ConfigMap, name: own}}";

#[test]
fn an_invalid_listener_affects_only_itself() {
    for (listener, expected) in [
        ("protocol: UDP", "!Accepted:UnsupportedProtocol"),
        ("protocol: HTTPS", "!Accepted:UnsupportedValue"),
        ("protocol: HTTP, tls: {}", "!Accepted:UnsupportedValue"),
        ("protocol: HTTP, hostname: 'a:80'", "!Accepted:UnsupportedValue"),
        ("protocol: TCP, hostname: a.test", "!Accepted:UnsupportedValue"),
        ("protocol: HTTP, filters: {requests: []}", "!Accepted:UnsupportedValue"),
        ("protocol: HTTP, allowedRoutes: {namespaces: {from: Selector}}", "!Accepted:UnsupportedValue"),
        ("protocol: HTTP, allowedRoutes: {kinds: [{kind: TCPRoute}]}", "!ResolvedRefs:InvalidRouteKinds"),
        ("protocol: HTTPS, tls: {certificateRefs: [{name: x}]}", "!ResolvedRefs:InvalidCertificateRef"),
        ("protocol: TLS, tls: {certificateRefs: [{name: x, namespace: b}]}", "!ResolvedRefs:RefNotPermitted"),
    ] {
        let mut cluster = Cluster::new(&format!("{HTTP}, {{name: bad, port: 81, {listener}}}"), "");
        let found = cluster.listener_summary(1);
        assert!(found.starts_with(&format!("{expected} !Programmed")), "{listener}: {found}");
        assert_eq!(cluster.listener_summary(0), "", "{listener}");
        assert_eq!(summary(&cluster.status().conditions[..2]), "Accepted:ListenersNotValid", "{listener}");
        assert_eq!(cluster.gateway().config.listeners[0].name, "web");
    }
}

#[test]
fn a_refused_gateway_gets_no_proxies_but_keeps_those_that_run() {
    for (listeners, rest, reason, field) in [
        ("", "", "Invalid", "spec.listeners"),
        ("{name: a, port: 0, protocol: HTTP}", "", "Invalid", "spec.listeners[0].port"),
        ("{name: a, port: 1, protocol: HTTP, hostName: a}", "", "Invalid", "spec.listeners[0].hostName"),
        ("{name: a/b, port: 1, protocol: HTTP}", "", "Invalid", "spec.listeners[0].name"),
        (HTTP, "addresses: [{type: Hostname, value: a}]", "UnsupportedAddress", "spec.addresses[0].type"),
        (HTTP, PARAMETERS, "InvalidParameters", "ConfigMap shop/own"),
    ] {
        let mut cluster = Cluster::new(listeners, rest);
        let status = cluster.status();
        assert_eq!(summary(&status.conditions), format!("!Accepted:{reason} !Programmed:Invalid"));
        assert!(status.conditions[0].message.starts_with(field), "{status:?}");
        assert!(cluster.translate().gateways.is_empty());

        cluster.set_gateway(HTTP, "addresses: [{value: 192.0.2.1}, {type: IPAddress}]");
        let valid = cluster.gateway();
        assert_eq!(valid.infrastructure.addresses.len(), 1);
        cluster.set_gateway(listeners, rest);
        assert_eq!(summary(&cluster.status().conditions), format!("!Accepted:{reason}"));
        assert_eq!(cluster.gateway(), valid);
    }
}

#[test]
fn on_kubernetes_a_gateway_needs_our_class_and_an_enabled_namespace() {
    let mut cluster = Cluster::new("{name: health, port: 15021, protocol: HTTP}", "");
    cluster.set_route(ObjectKind::HttpRoute, "cart", TO_CART);
    cluster.options.own_namespace = Namespace::parse("sealane").ok();
    assert!(cluster.translate().gateways.is_empty());
    assert_eq!(
        cluster.status().conditions[0].message,
        "spec.gatewayClassName: GatewayClass sealane does not exist"
    );
    cluster.set_spec(IngressKind::GatewayClass, "sealane", "controllerName: example.com/other");
    assert_eq!(cluster.translate(), Translation::default());
    cluster.set_spec(IngressKind::GatewayClass, "sealane", "controllerName: sealane.dev/ingress");
    assert_eq!(cluster.listener_summary(0), "!Accepted:PortUnavailable !Programmed:PortUnavailable");
    assert_eq!(summary(&cluster.status().conditions), "!Accepted:ListenersNotValid !Programmed:Invalid");
    cluster.set_gateway(HTTP, "");
    assert_eq!(cluster.hosts(), ["web *: shop/cart"]);
    for (namespaces, own) in
        [(IngressNamespaces::All, "shop"), (IngressNamespaces::Listed([].into()), "sealane")]
    {
        cluster.options = IngressOptions { namespaces, own_namespace: Namespace::parse(own).ok() };
        assert_eq!(cluster.status().conditions[0].reason, "NotAllowed");
        assert!(cluster.translate().gateways.is_empty());
    }
}

#[test]
fn parameters_override_those_of_the_class_field_by_field() {
    let mut cluster = Cluster::new(HTTP, PARAMETERS);
    cluster.options.namespaces = IngressNamespaces::Listed([Namespace::parse("shop").unwrap()].into());
    cluster.options.own_namespace = Namespace::parse("infra").ok();
    let class = "controllerName: sealane.dev/ingress, parametersRef: {name: defaults, namespace: infra}";
    cluster.set_spec(IngressKind::GatewayClass, "sealane", class);
    let defaults = "{replicas: 3, proxy: {maxStreams: 7, maxConnections: 8}}";
    cluster.set_config_map("infra/defaults", "parameters.yaml", defaults);
    cluster.set_config_map(
        "own",
        "parameters.yaml",
        "{proxy: {maxStreams: 9}, resources: {limits: {cpu: 0.5}}}",
    );
    let valid = cluster.gateway();
    let (settings, infrastructure) = (&valid.config.settings, &valid.infrastructure);
    assert_eq!((infrastructure.replicas, settings.max_streams, settings.max_connections), (Some(3), 9, 8));
    assert_eq!(json!(infrastructure.resources), json!({"limits": {"cpu": "0.5"}}));
    for (text, field) in [
        ("replica: 2", "parameters.replica"),
        ("{", "parameters.yaml"),
        ("resources: {limits: {memory: 1GB}}", "parameters.resources"),
        ("service: {type: Headless}", "service.type"),
        ("proxy: {maxStreams: 0}", "proxy.maxStreams"),
        ("proxy: {streamWindowBytes: 1024}", "proxy.streamWindowBytes"),
        ("proxy: {proxyProtocol: true}", "proxy.proxyProtocol"),
        ("proxy: {trustedProxies: [all]}", "trustedProxies[0]"),
    ] {
        cluster.set_config_map("own", "parameters.yaml", text);
        let accepted = cluster.status().conditions[0].clone();
        assert!(accepted.reason == "InvalidParameters" && accepted.message.contains(field), "{accepted:?}");
        assert_eq!(cluster.gateway(), valid);
    }
    cluster.set_config_map("own", "parameters.yaml", "");
    assert_eq!(cluster.gateway().config.settings.max_streams, 7);
}

#[test]
fn conflicting_listeners_of_one_object_have_no_winner() {
    for (protocol, reason) in [("HTTP", "HostnameConflict"), ("TCP", "ProtocolConflict")] {
        let mut cluster = Cluster::new(&format!("{HTTP}, {{name: b, port: 80, protocol: {protocol}}}"), "");
        for at in 0..2 {
            let expected = format!("!Accepted:{reason} !Programmed:{reason} Conflicted:{reason}");
            assert_eq!(cluster.listener_summary(at), expected);
        }
    }
}

#[test]
fn the_gateway_and_then_the_oldest_listener_set_win() {
    let mut cluster = Cluster::new(HTTP, "");
    let spec = "parentRef: {name: public, namespace: shop}, listeners: [
        {name: a, port: 80, protocol: HTTP, hostname: a.test}, {name: tcp, port: 80, protocol: TCP}]";
    for set in ["other/oldest", "old", "new"] {
        cluster.set_spec(IngressKind::ListenerSet, set, spec);
    }
    assert_eq!(cluster.status_of(IngressKind::ListenerSet, "old").conditions[0].reason, "NotAllowed");
    cluster.set_gateway(HTTP, "allowedListeners: {namespaces: {from: Same}}");
    for (set, expected) in [
        ("other/oldest", "!Accepted:NotAllowed !Programmed:NotAllowed"),
        ("old", "Accepted:ListenersNotValid"),
        ("new", "!Accepted:ListenersNotValid !Programmed:ListenersNotValid"),
    ] {
        assert_eq!(summary(&cluster.status_of(IngressKind::ListenerSet, set).conditions), expected);
    }
    assert_eq!(cluster.status().attached_listener_sets, 1);
    let parents = "parentRefs: [{name: public, sectionName: a}, {kind: ListenerSet, name: old}]";
    let route = cluster.set_route(ObjectKind::HttpRoute, "cart", parents);
    assert_eq!(cluster.route_summary(&route), ["!Accepted:NoMatchingParent", ""]);
    assert_eq!(cluster.hosts(), ["shop/old/a *: shop/cart"]);
}

#[test]
fn a_refused_listener_keeps_its_host_name() {
    let admin = |name: &str, rest: &str| {
        format!(
            "{{name: {name}, port: 443, protocol: TLS, hostname: admin.test, tls: {{mode: Passthrough, {rest}}}}}"
        )
    };
    let any = "{name: any, port: 443, protocol: TLS, tls: {mode: Passthrough}}";
    let (invalid, valid) = (admin("a", "options: {x: z}"), admin("b", ""));
    for (listeners, owner, routed) in [
        (invalid.clone(), "a", 1),
        (format!("{}, {valid}", admin("a", "")), "a", 1),
        (format!("{invalid}, {valid}"), "b", 2),
    ] {
        let mut cluster =
            Cluster::new(&format!("{any}, {listeners}"), "allowedListeners: {namespaces: {from: Same}}");
        cluster.set_spec(
            IngressKind::ListenerSet,
            "set",
            &format!("parentRef: {{name: public}}, listeners: [{valid}]"),
        );
        cluster.set_route(ObjectKind::TlsRoute, "cart", &format!("hostnames: [admin.test], {TO_CART}"));
        let gateway = cluster.gateway();
        let names = Vec::from_iter(gateway.config.listeners.iter().map(|listener| listener.name.as_str()));
        assert_eq!((names, cluster.hosts().len()), (vec!["any", owner], routed), "{listeners}");
        let set = cluster.status_of(IngressKind::ListenerSet, "set");
        assert_eq!(set.listeners[0].conditions[0].reason, "HostnameConflict");
    }
}

#[test]
fn workload_names_are_distinct_dns_labels() {
    assert_eq!(workload_name("public-2"), "sealane-ingress-public-2");
    for gateway in ["a.b", &"a".repeat(48), &"a".repeat(253)] {
        let name = workload_name(gateway);
        assert!(Namespace::parse(&name).is_ok(), "{name}");
        assert_ne!(workload_name(name.strip_prefix("sealane-ingress-").unwrap()), name);
        assert_ne!(workload_name(&format!("{gateway}a")), name);
    }
}
