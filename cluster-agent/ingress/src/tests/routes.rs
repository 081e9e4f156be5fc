use super::*;
use ObjectKind::{GrpcRoute, HttpRoute, TcpRoute, TlsRoute};

#[test]
fn each_route_gets_the_reason_that_the_standard_names() {
    let listener =
        "{name: web, port: 80, protocol: HTTP, hostname: '*.shop.test', allowedRoutes: {namespaces: {
        from: Selector, selector: {matchExpressions: [{key: team, operator: In, values: [shop, friend]}]}}}}";
    for (kind, name, spec, expected) in [
        (HttpRoute, "a", TO_CART, ""),
        (GrpcRoute, "friend/a", "hostnames: ['*.test']", ""),
        (HttpRoute, "stranger/a", "", "!Accepted:NotAllowedByListeners"),
        (TcpRoute, "a", TO_CART, "!Accepted:NotAllowedByListeners"),
        (HttpRoute, "a", "parentRefs: [{name: public, port: 81}]", "!Accepted:NoMatchingParent"),
        (HttpRoute, "a", "parentRefs: [{name: foreign}, {name: public}, {name: public}]", ""),
        (HttpRoute, "a", "parentRefs: [{name: foreign, port: web}, {name: public}]", ""),
        (HttpRoute, "a", "parentRefs: [{name: public, section: web}]", "!Accepted:UnsupportedValue"),
        (HttpRoute, "a", "hostnames: [shop.test]", "!Accepted:NoMatchingListenerHostname"),
        (HttpRoute, "a", "hostnames: ['a.shop.test:80']", "!Accepted:UnsupportedValue"),
        (HttpRoute, "a", "hostnames: a.shop.test", "!Accepted:UnsupportedValue"),
        (HttpRoute, "a", "rules: [{}, {match: []}]", "PartiallyInvalid:UnsupportedValue"),
        (HttpRoute, "a", "rules: [{backendRefs: [{name: x, port: 80}]}]", "!ResolvedRefs:BackendNotFound"),
        (HttpRoute, "a", "rules: [{backendRefs: [{name: cart, port: 1}]}]", "!ResolvedRefs:BackendNotFound"),
        (HttpRoute, "a", "rules: [{backendRefs: [{name: cart, kind: Pod}]}]", "!ResolvedRefs:InvalidKind"),
    ] {
        let mut cluster = Cluster::new(listener, "");
        let route = cluster.set_route(kind, name, spec);
        assert_eq!(cluster.route_summary(&route), [expected], "{name} {spec}");
        let attached = u32::from(!expected.starts_with("!Accepted"));
        assert_eq!(cluster.status().listeners[0].attached_routes, attached, "{name} {spec}");
        assert_eq!(cluster.hosts().len(), attached as usize, "{name} {spec}");
    }
}

#[test]
fn routes_are_merged_under_their_own_host_names_oldest_first() {
    let mut cluster = Cluster::new("{name: web, port: 80, protocol: HTTP, hostname: a.test}", "");
    cluster.set_route(HttpRoute, "old", "hostnames: ['*.test', a.test, A.test, b.test]");
    let twice = "hostnames: [a.test], parentRefs: [{name: public, port: 80}, {name: public}]";
    cluster.set_route(HttpRoute, "new", twice);
    assert_eq!(cluster.hosts(), ["web *.test: shop/old", "web a.test: shop/old shop/new"]);
    assert_eq!(cluster.status().listeners[0].attached_routes, 2);
}

#[test]
fn only_the_oldest_route_gets_connections() {
    for (kind, protocol) in [(TcpRoute, "TCP"), (TlsRoute, "TLS, tls: {mode: Passthrough}")] {
        let mut cluster = Cluster::new(&format!("{{name: db, port: 1, protocol: {protocol}}}"), "");
        let [old, new] = ["old", "new"].map(|name| cluster.set_route(kind, name, TO_CART));
        assert_eq!(cluster.route_summary(&new), [""]);
        assert_eq!(cluster.status().listeners[0].attached_routes, 2);
        assert_eq!(cluster.hosts(), ["db *: shop/old"]);
        cluster.facts.routes.remove(&old);
        assert_eq!(cluster.hosts(), ["db *: shop/new"]);
    }
}

#[test]
fn an_unchanged_route_follows_its_grant() {
    let mut cluster = Cluster::new(HTTP, "");
    let backend = "{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart, namespace: b, port: 80}";
    let route = cluster.set_route(HttpRoute, "a", &format!("rules: [{{backendRefs: [{backend}]}}]"));
    let refused = cluster.translate();
    assert_eq!(cluster.route_summary(&route), ["!ResolvedRefs:RefNotPermitted"]);
    assert!(cluster.gateway().backends.is_empty());
    cluster.facts.grants.push("HTTPRoute shop to ServiceImport b/cart");
    assert_eq!(cluster.route_summary(&route), [""]);
    let host = cluster.gateway().virtual_hosts.values().next().unwrap().clone();
    assert_eq!(host.tables[0].rules[0].backends[0].backend.to_string(), "ServiceImport b/cart:80");
    cluster.facts.grants.clear();
    assert_eq!(cluster.translate(), refused);
}

#[test]
fn a_full_host_refuses_only_its_newer_routes() {
    let mut cluster = Cluster::new(HTTP, "");
    let matches = "{},".repeat(sealane_route::limits::MAX_MATCHES_PER_PORT);
    let full = cluster.set_route(
        HttpRoute,
        "full",
        &format!("hostnames: [a.test], rules: [{{matches: [{matches}]}}]"),
    );
    let both = cluster.set_route(HttpRoute, "both", "hostnames: [a.test, b.test]");
    cluster.set_route(HttpRoute, "other", "hostnames: [b.test]");
    assert_eq!(cluster.route_summary(&both), ["!Accepted:UnsupportedValue"]);
    assert_eq!(cluster.hosts(), ["web a.test: shop/full", "web b.test: shop/other"]);
    cluster.facts.routes.remove(&full);
    assert_eq!(cluster.route_summary(&both), [""]);
}

#[test]
fn one_change_among_5000_routes_rebuilds_one_host_and_one_status() {
    fn rebuilt<'a, K, V: 'a, M: IntoIterator<Item = (K, &'a Arc<V>)>>(old: M, new: M) -> usize {
        old.into_iter().zip(new).filter(|(old, new)| !Arc::ptr_eq(old.1, new.1)).count()
    }
    let mut cluster = Cluster::new(HTTP, "");
    for n in 0..5_000 {
        cluster.set_route(
            HttpRoute,
            &format!("r{n}"),
            &format!("hostnames: [h{}.test], {TO_CART}", n % 1_000),
        );
    }
    let before = cluster.translate();
    assert_eq!(rebuilt(&before.gateways, &cluster.translate().gateways), 0);
    let changed = cluster.set_route(HttpRoute, "r7", "hostnames: [h7.test]");
    cluster.facts.port_lookups.set(0);
    let after = cluster.translate_route(&changed);
    assert_eq!(cluster.facts.port_lookups.get(), 0, "no other route is resolved again");
    let [old, new] = [&before, &after].map(|translation| &translation.gateways[&name("public")]);
    assert_eq!((new.virtual_hosts.len(), rebuilt(&old.virtual_hosts, &new.virtual_hosts)), (1_000, 1));
    assert_eq!((rebuilt(&before.routes, &after.routes), rebuilt(&before.statuses, &after.statuses)), (1, 0));
    assert!(Arc::ptr_eq(&old.config, &new.config));
    cluster.translator = Translator::default();
    assert!(cluster.translate() == after, "the caches must not change the result");
}

#[test]
fn translating_a_changed_route_equals_translating_all() {
    let others = "{name: b, port: 81, protocol: HTTP, hostname: h1.test}, {name: c, port: 82, protocol: TLS, tls: {mode: Passthrough}}";
    let mut cluster = Cluster::new(&format!("{HTTP}, {others}"), "");
    cluster.translate();
    // Two routes with these matches exceed the limit of a host name.
    let many = format!("matches: [{}],", ["{}"; 1_025].join(","));
    for step in 0..150_u8 {
        let [kind, route, first, second, backend, variant, ..] = sealane_trust::sha256(&[step]);
        let kind = if kind % 3 == 1 { TlsRoute } else { HttpRoute };
        let parent = if variant % 8 == 1 { "foreign" } else { "public" };
        let matches = if variant % 8 > 5 && kind == HttpRoute { many.as_str() } else { "" };
        let [route, first, second, backend] = [route % 5, first % 8, second % 8, backend % 4];
        let spec = format!(
            "parentRefs: [{{name: {parent}}}], hostnames: [h{first}.test, h{second}.test], \
             rules: [{{{matches} backendRefs: [{{name: cart{backend}, port: 80}}]}}]"
        );
        let key = cluster.set_route(kind, &format!("r{route}"), &spec);
        if variant % 8 == 2 {
            cluster.facts.routes.remove(&key);
        }
        let expected = Translator::default().translate(&cluster.objects, &cluster.facts, &cluster.options);
        assert!(cluster.translate_route(&key) == expected, "step {step}");
    }
}
