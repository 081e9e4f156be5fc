use super::*;
use crate::index::{IndexChange, IndexedObject};
use sealane_route::egress::{EgressDestination, HostName};
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn reduce(namespace: &str, spec: &Value) -> (PolicyKey, IndexedEgressPolicy) {
    let object = json!({"metadata": {"namespace": namespace, "name": "out"}, "spec": spec});
    IndexedEgressPolicy::reduce(serde_json::from_value(object).unwrap(), &mut FieldErrors::new()).unwrap()
}

#[test]
fn a_mistake_names_its_field_and_drops_all_rules_but_not_the_mode() {
    let via = json!({"service": "bank", "clusters": ["west"]});
    for (mistake, expected) in [
        (json!({"ports": [443]}), ": needs hosts or addresses"),
        (json!({"hosts": ["a.example"]}), ".ports: is missing"),
        (json!({"hosts": ["*"], "ports": [443]}), ".hosts[0]: must be a DNS name without"),
        (json!({"hosts": ["*.2.1"], "ports": [443]}), ".hosts[0]: must be a DNS name without"),
        (json!({"hosts": ["192.0.2.1"], "ports": [443]}), ".hosts[0]: must be a DNS name; list"),
        (json!({"hosts": ["a.example"], "ports": [22, "9-8"]}), ".ports[1]: must be a port number"),
        (json!({"hosts": ["a.example"], "ports": [0]}), ".ports[0]: 0 is not a port"),
        (
            json!({"hosts": ["a.example"], "ports": [22, "8-9"], "via": via}),
            ".ports[1]: a range cannot be used with via",
        ),
        (json!({"hosts": ["a.example"], "ports": [53], "protocol": "SCTP"}), ".protocol: must be TCP"),
        (
            json!({"hosts": ["a.example"], "ports": [123], "protocol": "UDP"}),
            ".hosts: cannot be used with UDP",
        ),
        (json!({"hosts": ["a.example"], "ports": [443], "via": null}), ".via: has no value"),
        (
            json!({"hosts": ["a.example"], "ports": [443], "via": {"service": "a"}}),
            ".via.clusters: is missing",
        ),
        (json!({"addresses": ["192.0.2.0/24"], "via": via}), ".addresses: cannot be used with via"),
        (json!({"addresses": ["192.0.2.0/24"], "ports": []}), ".ports: has 0 items"),
        (json!({"addresses": ["192.0.2.0/24"], "port": 22}), ": unknown field `port`"),
    ] {
        let (_, policy) =
            reduce("shop", &json!({"mode": "Audit", "rules": [{"addresses": ["::/0"]}, mistake]}));
        assert!(policy.errors[0].starts_with(&format!("spec.rules[1]{expected}")), "{:?}", policy.errors);
        assert_eq!((policy.mode, policy.rules.len()), (PolicyMode::Audit, 0));
    }
    for (spec, errors) in
        [(json!({"mode": "audit", "rules": []}), 1), (json!({}), 1), (json!({"rules": []}), 0)]
    {
        let (_, policy) = reduce("shop", &spec);
        assert_eq!((policy.mode, policy.errors.len()), (PolicyMode::Enforce, errors), "{spec}");
    }
}

#[test]
fn a_tcp_rule_may_have_a_wildcard_host_and_a_port_range() {
    let rule = json!({"hosts": ["*.db.example"], "ports": [5432, "11000-11999"], "protocol": "TCP"});
    let (key, policy) = reduce("shop", &json!({"rules": [rule]}));
    assert_eq!(policy.errors, [""; 0]);
    let mut index = ClusterIndex::default();
    index.apply(IndexChange::Put(IndexedObject::EgressPolicy(key, policy)));
    let table = index.egress_from(&"shop".parse().unwrap(), &PodLabels::default());
    for (name, port, is_allowed) in [
        ("eu.db.example", 5432, true),
        ("a.eu.db.example", 11500, true),
        ("eu.db.example", 12000, false),
        ("db.example", 5432, false),
    ] {
        let dns_names = &[HostName::parse(name).unwrap()];
        let to = EgressDestination { address: None, port, claimed_name: None, dns_names };
        assert_eq!(table.decide(&to).path.is_ok(), is_allowed, "{name}:{port}");
    }
}

#[test]
fn a_policy_holds_10_000_hosts() {
    let hosts = Vec::from_iter((0..10_000).map(|at| format!("h{at}.example")));
    let full = json!({"hosts": hosts, "ports": [443]});
    assert_eq!(reduce("shop", &json!({"rules": [full]})).1.rules[0].hosts.len(), 10_000);
    let (_, too_large) = reduce("shop", &json!({"rules": [full, {"hosts": ["a.example"], "ports": [80]}]}));
    assert!(too_large.errors[0].starts_with("spec.rules: has 10001 hosts"));
}

#[test]
fn a_namespace_narrows_the_ceiling_only_for_the_pods_that_it_selects() {
    let mut index = ClusterIndex::default();
    for (namespace, selector, hosts) in [
        ("sealane-system", json!({}), json!(["*.pay.example"])),
        ("shop", json!({"matchLabels": {"app": "cart"}}), json!(["API.pay.example.", "other.example"])),
    ] {
        let (key, policy) =
            reduce(namespace, &json!({"podSelector": selector, "rules": [{"hosts": hosts, "ports": [443]}]}));
        index.apply(IndexChange::Put(IndexedObject::EgressPolicy(key, policy)));
    }
    let allowed = |namespace: &str, app: &str| {
        let labels = BTreeMap::from([("app".to_owned(), app.to_owned())]).into();
        let table = index.egress_from(&namespace.parse().unwrap(), &labels);
        ["api.pay.example", "www.pay.example", "other.example"].map(HostName::parse).map(|name| {
            let to =
                EgressDestination { address: None, port: 443, claimed_name: name.as_ref(), dns_names: &[] };
            table.decide(&to).path.is_ok()
        })
    };
    assert_eq!(allowed("shop", "cart"), [true, false, false]);
    assert_eq!([allowed("shop", "web"), allowed("ops", "cart")], [[true, true, false]; 2]);
}

#[test]
fn an_invalid_strict_lists_every_check_and_another_mistake_adds_none() {
    for (spec, expected, errors) in [
        (json!({"strict": ["PrivateUDP"], "rules": []}), &[StrictCheck::PrivateUdp][..], 0),
        (json!({"strict": ["PrivateUdp"], "rules": []}), &StrictCheck::ALL[..], 1),
        (json!({"strict": true, "rules": []}), &StrictCheck::ALL[..], 1),
        (json!({"rules": [{}]}), &[][..], 1),
    ] {
        let (_, policy) = reduce("shop", &spec);
        assert_eq!((&policy.strict[..], policy.errors.len()), (expected, errors), "{spec}");
    }
}

#[test]
fn a_policy_holds_256_udp_destinations() {
    let errors = |count: usize| {
        let addresses = Vec::from_iter((0..count).map(|at| format!("192.0.2.{at}/32")));
        reduce(
            "shop",
            &json!({"rules": [{"addresses": addresses, "ports": [123, "8-9"], "protocol": "UDP"}]}),
        )
        .1
        .errors
    };
    assert_eq!(errors(128), [""; 0]);
    assert!(errors(129)[0].starts_with("spec.rules: has more than 256 pairs"));
}
