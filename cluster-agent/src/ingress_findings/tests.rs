//! Tests the findings on real translations.

use super::*;
use sealane_agent_ingress::inputs::{IngressNamespaces, IngressOptions};
use sealane_agent_model::index::{ClusterIndex, IndexChange, IndexedObject};
use sealane_agent_model::ingress::IngressStateBuilder;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_route::kind::ObjectKind;
use serde_json::json;

const DAY_MS: u64 = 24 * 3_600_000;

/// The Gateway `shop/public`, which lacks its Secret. The route `api` lacks its backend, and `stray` its listener.
pub(crate) fn translation() -> Translation {
    let gateway = json!({"metadata": {"namespace": "shop", "name": "public"}, "spec": {"gatewayClassName": "sealane", "listeners": [
        {"name": "http", "port": 80, "protocol": "HTTP"},
        {"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "tls"}]}},
    ]}});
    let mut index = ClusterIndex::default();
    index.apply(IndexChange::Put(IndexedObject::of_ingress(IngressKind::Gateway, &gateway).unwrap()));
    let redirect = json!({"filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]});
    let api = json!({"matches": [{"path": {"value": "/api"}}], "backendRefs": [{"name": "api", "port": 80}]});
    for (name, listener, host, rule) in [
        ("api", "http", "a.test", &api),
        ("rest", "http", "*.test", &redirect),
        ("stray", "htp", "a.test", &redirect),
    ] {
        let metadata = serde_json::from_value(json!({"namespace": "shop", "name": name})).unwrap();
        let spec = json!({"parentRefs": [{"name": "public", "sectionName": listener}], "hostnames": [host], "rules": [rule]});
        index.apply(IndexChange::Put(
            IndexedObject::of_route(ObjectKind::HttpRoute, &metadata, &spec, None).unwrap().unwrap(),
        ));
    }
    let mut builder =
        IngressStateBuilder::new(IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None });
    builder.update(&index, &SharedProxyConfig::default()).unwrap().translation.clone()
}

#[test]
fn each_fault_gives_one_finding() {
    let translation = translation();
    let mut all =
        vec![ConfigFinding::new(FindingKind::MissingBackend, &"HTTPRoute shop/api", "in the mesh", "", "")];
    assert_eq!(route_findings(&translation).first().unwrap().service, "shop/api".parse().ok());
    merge(&mut all, object_findings(&translation).chain(route_findings(&translation)));
    assert_eq!(
        Vec::from_iter(all.iter().map(|found| format!(
            "{} {} {}",
            found.kind.as_str(),
            found.object,
            found.field
        ))),
        [
            "missing-backend HTTPRoute shop/api in the mesh",
            "not-serving Gateway shop/public the listener https",
            "not-accepted HTTPRoute shop/stray spec"
        ]
    );
}

#[test]
fn a_proxy_has_time_to_start_and_to_reconnect() {
    let (translation, mut unserved) = (translation(), PendingFindings::default());
    for (seconds, proxy, expected) in [(0, "other", 0), (30, "other", 1), (31, "public", 0), (90, "other", 0)]
    {
        let connected = [format!("shop/sealane-ingress-{proxy}")].into();
        assert_eq!(
            unserved
                .overdue(missing_proxies(&translation, &connected), NO_PROXY_GRACE_PERIOD_MS, seconds * 1_000)
                .len(),
            expected,
            "after {seconds} s"
        );
    }
}

#[test]
fn a_certificate_is_reported_only_after_its_renewal_is_due() {
    let (expired, expiring) = (Some(FindingKind::CertificateExpired), Some(FindingKind::CertificateExpiring));
    let gateway = ObjectName { namespace: "shop".to_owned(), name: "public".to_owned() };
    for (lifetime, left, expected) in [
        (90, 29, None),
        (90, 20, expiring),
        (90, 0, expired),
        (90, 91, expired),
        (6, 2, None),
        (6, 1, expiring),
        (365, 30, None),
    ] {
        let before_end = |days: u64| Millis((1_000 - days) * DAY_MS);
        let key = CertifiedKey {
            chain: Vec::new(),
            key: Vec::new().into(),
            not_before: before_end(lifetime),
            not_after: before_end(0),
        };
        let found = certificate_finding(&gateway, "shop/tls", &key, before_end(left));
        assert_eq!(found.map(|found| found.kind), expected, "{left} of {lifetime} days");
    }
}

/// Sets the object `shop/public` of a kind.
fn put(index: &mut ClusterIndex, kind: IngressKind, mut object: serde_json::Value) {
    object["metadata"] = json!({"namespace": "shop", "name": "public"});
    index.apply(IndexChange::Put(IndexedObject::of_ingress(kind, &object).unwrap()));
}

fn put_gateway(index: &mut ClusterIndex, class: &str) {
    let listener = json!({"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "public"}]}});
    put(index, IngressKind::Gateway, json!({"spec": {"gatewayClassName": class, "listeners": [listener]}}));
}

#[test]
fn a_missing_class_is_reported_and_closes_no_port() {
    let start = |namespaces| IngressStateBuilder::new(IngressOptions { namespaces, own_namespace: None });
    let (mut index, config) = (ClusterIndex::default(), SharedProxyConfig::default());
    let mut running = start(IngressNamespaces::All);
    let [before, after] = ["sealane", "typo"].map(|class| {
        put_gateway(&mut index, class);
        running.update(&index, &config).unwrap()
    });
    assert_eq!(after.translation.gateways, before.translation.gateways);
    let found = format!("{:?}", Vec::from_iter(object_findings(&after.translation)));
    assert!(found.contains("GatewayClass typo does not exist"), "{found}");
    let name = before.translation.gateways.keys().next().unwrap();
    for (namespaces, is_withheld) in
        [(IngressNamespaces::All, true), (IngressNamespaces::Listed([].into()), false)]
    {
        let restarted = start(namespaces).update(&index, &config).unwrap();
        assert_eq!(restarted.unavailable(name).is_some(), is_withheld);
        assert_eq!(missing_classes(&restarted).count(), usize::from(is_withheld));
    }
}

#[test]
fn an_invalid_secret_pauses_rollouts_and_a_missing_one_does_not() {
    let options = IngressOptions {
        namespaces: IngressNamespaces::All,
        own_namespace: sealane_core::name::Namespace::parse("sealane").ok(),
    };
    let paused = |index: &ClusterIndex| {
        let state = IngressStateBuilder::new(options.clone()).update(index, &SharedProxyConfig::default());
        paused_rollouts(&state.unwrap()).count()
    };
    let mut index = ClusterIndex::default();
    put(&mut index, IngressKind::GatewayClass, json!({"spec": {"controllerName": "sealane.dev/ingress"}}));
    put_gateway(&mut index, "public");
    assert_eq!(paused(&index), 0);
    put(&mut index, IngressKind::Secret, json!({"stringData": {"tls.crt": "cut", "tls.key": "cut"}}));
    assert_eq!(paused(&index), 1);
}

#[test]
fn a_gateway_is_reported_until_it_has_an_address() {
    let mut builder = IngressStateBuilder::new(IngressOptions {
        namespaces: IngressNamespaces::All,
        own_namespace: sealane_core::name::Namespace::parse("sealane").ok(),
    });
    let mut index = ClusterIndex::default();
    put(&mut index, IngressKind::GatewayClass, json!({"spec": {"controllerName": "sealane.dev/ingress"}}));
    let spec = json!({"gatewayClassName": "public", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]});
    for (status, reason, expected) in [
        ("False", "Pending", None),
        ("False", "AddressNotAssigned", Some("is not programmed (AddressNotAssigned): why")),
        ("True", "Programmed", None),
    ] {
        let condition = json!({"type": "Programmed", "status": status, "reason": reason, "message": "why"});
        put(&mut index, IngressKind::Gateway, json!({"spec": spec, "status": {"conditions": [condition]}}));
        let found = provisioning_faults(&builder.update(&index, &SharedProxyConfig::default()).unwrap());
        assert_eq!(found.first().map(|found| found.cause.as_str()), expected);
    }
}

#[test]
fn a_listener_whose_certificate_lacks_a_host_name_is_reported() {
    let pki = sealane_trust::fixture::TestPki::generate();
    let mut translation = translation();
    let (name, gateway) = translation.gateways.pop_first().unwrap();
    let causes = |names: &[&str], sibling: &str| {
        let names = names.iter().map(|name| sealane_trust::fixture::dns_name(name));
        let chain = pki.forged(|params| params.subject_alt_names = names.collect());
        let (not_before, not_after) = (Millis(0), Millis(1));
        let key =
            CertifiedKey { chain: vec![chain[0].to_vec()], key: Vec::new().into(), not_before, not_after };
        let mut gateway = TranslatedGateway::clone(&gateway);
        gateway.certificates.insert("shop/tls".to_owned(), Arc::new(Certificate::Valid(key)));
        let [own, other] = &mut Arc::make_mut(&mut gateway.config).listeners[..] else { panic!() };
        own.certificates = vec!["shop/tls".to_owned()];
        (other.port, other.hostname) = (own.port, HostPattern::parse(sibling).unwrap());
        Vec::from_iter(hosts_without_certificate(&name, &gateway).into_iter().map(|found| found.cause))
    };
    assert_eq!(causes(&["b.test", "a.test"], "c.test"), [""; 0]);
    assert_eq!(causes(&["b.test"], "*.test"), [""; 0]);
    let expected =
        "has no certificate for a.test in its listener http: that in Secret shop/tls is for other names";
    assert_eq!(causes(&["b.test"], "c.test"), [expected]);
}

#[test]
fn trust_that_may_let_a_client_choose_its_address_is_reported() {
    let name = ObjectName { namespace: "shop".to_owned(), name: "public".to_owned() };
    for (settings, is_reported) in [
        (r#"{"trustedProxies": ["10.0.0.0/8"]}"#, true),
        (r#"{"trustedProxies": ["0.0.0.0/0"], "proxyProtocol": true}"#, true),
        (r#"{"forwardedHeaderSources": ["::/0"]}"#, true),
        (r#"{"forwardedHeaderSources": ["10.0.0.0/8"], "unlimitedSources": ["10.0.0.0/8"]}"#, false),
        (r#"{"proxyProtocolSources": ["0.0.0.0/0"]}"#, false),
    ] {
        assert_eq!(
            unsafe_trust(&name, &serde_json::from_str(settings).unwrap()).is_some(),
            is_reported,
            "{settings}"
        );
    }
}
