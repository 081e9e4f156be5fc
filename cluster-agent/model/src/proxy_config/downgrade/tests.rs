//! Tests of what older proxies receive. Those of route tables are in `routing/tests/proxies.rs`.

use super::*;
use AccessMode::{Audit, Enforce};
use sealane_proto::agent::v1::{
    AccessMode, AccessRule, Inbound, InboundPort, InboundTarget, MeshConfig, Outbound, OwnAccess, ProxyItem,
    TrustedPeer, UnlistedAccess,
};
use sealane_proto::required_features::SUPPORTED;
use sealane_proto::types::v1::{Candidate, Import, ServiceKey, UnreachedCluster};
use serde_json::json;

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn policy(mode: AccessMode, paths: &[&str], features: &[&str]) -> AccessPolicy {
    let rules = vec![AccessRule { paths: texts(paths), ..AccessRule::default() }];
    AccessPolicy {
        name: String::new(),
        mode: mode.into(),
        rules,
        required_features: texts(features),
        route: None,
    }
}

fn delta(policies: &[AccessPolicy], importers: &[&str]) -> ProxyDelta {
    let inbound = Inbound { access: policies.to_vec(), importers: texts(importers), ..Inbound::default() };
    ProxyDelta {
        upserts: vec![ProxyItem { kind: Some(Kind::Inbound(inbound)) }],
        mesh: Some(MeshConfig { access: policies.to_vec(), ..MeshConfig::default() }),
        own_access: Some(OwnAccess { policies: policies.to_vec() }),
        unlisted_access: Some(UnlistedAccess { policies: policies.to_vec(), pods: Vec::new() }),
        ..ProxyDelta::default()
    }
}

fn deny() -> AccessRule {
    AccessRule { deny: Some(Default::default()), ..AccessRule::default() }
}

fn downgraded(mut delta: ProxyDelta, supported: usize) -> ProxyDelta {
    downgrade(&mut delta, &Hello { features: texts(&SUPPORTED[..supported]), ..Hello::default() });
    delta
}

#[test]
fn released_proxies_also_refuse_plaintext_under_a_deny_a_token_or_an_authorizer() {
    let token = AccessRule { token: Some(Default::default()), ..AccessRule::default() };
    let authorizer = AccessRule { authorizer: Some(Default::default()), ..AccessRule::default() };
    let with = |rules| AccessPolicy { rules, ..policy(Enforce, &[], &[]) };
    let closed = ProxyDelta { mtls: Mtls::Strict.into(), ..delta(&[with(vec![]), with(vec![])], &[]) };
    for rule in [deny(), token, authorizer] {
        let sent = delta(&[with(vec![rule]), with(vec![AccessRule::default()])], &["east"]);
        for supported in 0..=2 {
            assert_eq!(downgraded(sent.clone(), supported), closed);
        }
        assert_eq!(downgraded(sent.clone(), SUPPORTED.len()), sent);
    }
}

#[test]
fn released_proxies_get_no_audited_deny() {
    let audit = |rules| AccessPolicy { rules, ..policy(Audit, &[], &[]) };
    let with_target = |policies: &[AccessPolicy], access: Vec<u32>| {
        let mut delta = delta(policies, &["east"]);
        let Some(Kind::Inbound(inbound)) = &mut delta.upserts[0].kind else { panic!("no export") };
        let targets = vec![InboundTarget { access, ..InboundTarget::default() }];
        inbound.ports.push(InboundPort { targets, ..InboundPort::default() });
        delta
    };
    let (allow, enforced) = (AccessRule::default, || policy(Enforce, &[], &[]));
    let sent = with_target(&[audit(vec![deny()]), audit(vec![deny(), allow()]), enforced()], vec![0, 2]);
    assert_eq!(downgraded(sent.clone(), 2), with_target(&[audit(vec![allow()]), enforced()], vec![1]));
    assert_eq!(downgraded(sent.clone(), SUPPORTED.len()), sent);
}

#[test]
fn proxy_denies_every_caller_if_it_lacks_a_feature_of_an_enforced_policy() {
    let tcp = || policy(Enforce, &[], &[]);
    for (supported, policies, denies) in [
        (0, vec![policy(Audit, &[], &[])], false),
        (0, vec![tcp()], true),
        (1, vec![tcp(), policy(Audit, &["/a"], &[])], false),
        (1, vec![tcp(), policy(Enforce, &["/a"], &[])], true),
        (2, vec![policy(Enforce, &["/a"], &SUPPORTED[..2])], false),
        (2, vec![tcp(), policy(Enforce, &[], &["later"])], true),
    ] {
        let mut sent = delta(&policies, &["east"]);
        let closed = vec![AccessPolicy { rules: Vec::new(), ..tcp() }; policies.len()];
        let expected = if denies { delta(&closed, &[]) } else { sent.clone() };
        downgrade(&mut sent, &Hello { features: texts(&SUPPORTED[..supported]), ..Hello::default() });
        assert_eq!(sent, expected, "{supported} {policies:?}");
    }
}

fn import(name: &str, clusters: &[&str]) -> Import {
    let candidate = |cluster: &&str| Candidate { cluster: (*cluster).to_owned(), ..Default::default() };
    let unreached = |cluster: &&str| UnreachedCluster { cluster: (*cluster).to_owned(), why: 1, exactly: 0 };
    Import {
        service: Some(service(name)),
        clusters: clusters.iter().map(ToString::to_string).collect(),
        candidates: clusters.iter().map(candidate).collect(),
        draining: clusters.iter().map(candidate).collect(),
        unreached: clusters.iter().map(unreached).collect(),
        ..Default::default()
    }
}

fn service(name: &str) -> ServiceKey {
    ServiceKey { namespace: "shop".to_owned(), name: name.to_owned() }
}

#[test]
fn legacy_proxy_sees_no_long_cluster_names() {
    let long = "w".repeat(41);
    let item = |kind| ProxyItem { kind: Some(kind) };
    let outbound = |import| Kind::Outbound(Outbound { import: Some(import), ..Default::default() });
    let inbound = |importers: &[&str]| {
        let importers = importers.iter().map(ToString::to_string).collect();
        Kind::Inbound(Inbound { importers, ..Default::default() })
    };
    let peer = |name: &str| Kind::Peer(TrustedPeer { name: name.to_owned(), ..Default::default() });
    let mut delta = ProxyDelta {
        upserts: vec![
            item(outbound(import("both", &["west", &long]))),
            item(outbound(import("one", &[&long]))),
            item(inbound(&["west", &long])),
            item(peer(&long)),
        ],
        deletes: vec![ProxyItemKey { kind: Some(Key::Peer(long.clone())) }],
        ..Default::default()
    };
    downgrade(&mut delta, &Hello::default());
    let expected = ProxyDelta {
        upserts: vec![item(outbound(import("both", &["west"]))), item(inbound(&["west"]))],
        deletes: vec![ProxyItemKey { kind: Some(Key::Outbound(service("one"))) }],
        ..Default::default()
    };
    assert_eq!(delta, expected);
}

#[test]
fn proxy_without_identity_grants_refuses_only_a_cluster_with_an_empty_grant() {
    for (patterns, imports) in [(&["shop"][..], true), (&["shop", "!*"], false)] {
        let identities = Some(sealane_proto::types::v1::Namespaces { names: texts(patterns) });
        let peer = |identities, imports_from_us| ProxyDelta {
            upserts: vec![ProxyItem {
                kind: Some(Kind::Peer(TrustedPeer { identities, imports_from_us, ..Default::default() })),
            }],
            ..Default::default()
        };
        assert_eq!(downgraded(peer(identities, true), 0), peer(None, imports), "{patterns:?}");
    }
}

#[test]
fn legacy_proxy_keeps_an_import_without_exporters() {
    let outbound = Outbound { import: Some(import("cart", &[])), ..Default::default() };
    let delta = ProxyDelta {
        upserts: vec![ProxyItem { kind: Some(Kind::Outbound(outbound)) }],
        ..Default::default()
    };
    assert_eq!(downgraded(delta.clone(), 0), delta);
}

#[test]
fn released_ingress_gets_no_unknown_field_and_fails_a_rule_with_a_limit() {
    let rules = json!([
        {"filters": {}, "session_persistence": {}, "policies": [{"compression": {}}]},
        {"filters": {}, "policies": [{"max_body_bytes": 1}]},
    ]);
    let settings = json!({"trustedProxies": [], "compression": {}, "forwardedHeaderSources": ["10.0.0.0/8"]});
    let ingress = IngressDelta {
        gateway: Some(json!({"settings": settings}).to_string().into_bytes()),
        virtual_hosts: vec![json!({"tables": [{"rules": rules}]}).to_string().into_bytes()],
        ..IngressDelta::default()
    };
    let ingress =
        downgraded(ProxyDelta { ingress: Some(ingress), ..ProxyDelta::default() }, 0).ingress.unwrap();
    let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap();
    assert_eq!(parse(&ingress.gateway.unwrap())["settings"], json!({"trustedProxies": ["10.0.0.0/8"]}));
    let rules = &parse(&ingress.virtual_hosts[0])["tables"][0]["rules"];
    assert_eq!(rules[0], json!({"filters": {}}));
    assert!(rules[1]["filters"]["error"].is_string() && rules[1].get("policies").is_none());
}
