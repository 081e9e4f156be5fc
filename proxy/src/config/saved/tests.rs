//! Tests of what a delta changes in the saved configuration, and of when it is saved.

use super::SaveMode::{Batch, Skip, WriteAhead};
use super::*;
use crate::role::tests::service;
use sealane_ingress::config::GatewayConfig;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::agent::v1::proxy_item_key::Kind as Key;

fn empty() -> wire::ProxyDelta {
    wire::ProxyDelta { revision: Some(Revision::default().to_wire()), ..Default::default() }
}

/// An export with one policy. It applies to the hosts in `guarded`.
fn upsert(importers: &[&str], guarded: &[u8], open: &[u8]) -> wire::ProxyDelta {
    let target = |host: &u8| wire::InboundTarget {
        endpoint: "e-aaaaaaaaaaaaa".to_owned(),
        app_port: 8080,
        address: vec![10, 0, 0, *host],
        access: guarded.contains(host).then_some(0).into_iter().collect(),
        ..Default::default()
    };
    let targets = guarded.iter().chain(open).map(target).collect();
    let inbound = wire::Inbound {
        service: Some(service().to_wire()),
        ports: vec![wire::InboundPort { port: 80, targets, ..Default::default() }],
        importers: importers.iter().map(|name| (*name).to_owned()).collect(),
        access: vec![wire::AccessPolicy { mode: wire::AccessMode::Enforce.into(), ..Default::default() }],
        ..Default::default()
    };
    wire::ProxyDelta { upserts: vec![wire::ProxyItem { kind: Some(Kind::Inbound(inbound)) }], ..empty() }
}

#[test]
fn only_a_delta_that_may_exclude_a_caller_waits_for_the_disk() {
    // Host 3 has left the export since the last save.
    let on_disk = &SavedTargets::of(&upsert(&["east"], &[1], &[2, 3]));
    let same = || upsert(&["east"], &[1], &[2]);
    let key_sets = |jwks: &str, expires_ms| {
        Some(wire::KeySets {
            sets: vec![wire::KeySet { id: "issuer".to_owned(), jwks: jwks.into(), expires_ms }],
        })
    };
    let deletes = vec![wire::ProxyItemKey { kind: Some(Key::Inbound(service().to_wire())) }];
    let gateway = || serde_json::to_vec(&GatewayConfig::default()).ok();
    let ingress = |gateway| Some(wire::IngressDelta { gateway, ..Default::default() });
    for (delta, expected) in [
        (wire::ProxyDelta { version: 2, mtls: wire::Mtls::Permissive.into(), ..empty() }, Skip),
        (wire::ProxyDelta { gateway_drain_s: Some(30), ..empty() }, Batch),
        (upsert(&["east", "west"], &[1, 4], &[5]), Batch),
        (upsert(&["west"], &[1], &[2]), WriteAhead),
        (upsert(&["east"], &[1, 2], &[]), WriteAhead),
        (upsert(&["east"], &[1, 3], &[2]), WriteAhead),
        (wire::ProxyDelta { mtls: wire::Mtls::Strict.into(), ..same() }, WriteAhead),
        (wire::ProxyDelta { own_access: Some(Default::default()), ..same() }, WriteAhead),
        (wire::ProxyDelta { own_egress: Some(Default::default()), ..same() }, WriteAhead),
        (wire::ProxyDelta { key_sets: key_sets("old", Some(2)), ..empty() }, Batch),
        (wire::ProxyDelta { key_sets: key_sets("new", Some(2)), ..same() }, WriteAhead),
        (wire::ProxyDelta { ingress: ingress(None), ..empty() }, Batch),
        (wire::ProxyDelta { ingress: ingress(gateway()), ..same() }, WriteAhead),
        (wire::ProxyDelta { deletes, ..empty() }, WriteAhead),
        (wire::ProxyDelta { full: true, ..empty() }, WriteAhead),
    ] {
        let mut config = SavedConfig::default();
        let (key_sets, ingress) = (key_sets("old", Some(1)), ingress(gateway()));
        config.apply(wire::ProxyDelta { full: true, key_sets, ingress, ..same() }.into(), on_disk).unwrap();
        assert_eq!(config.full_delta().upserts, same().upserts);
        assert_eq!(config.apply(delta.clone().into(), on_disk).unwrap().save_mode, expected, "{delta:?}");
        if expected == WriteAhead {
            assert_eq!(config.full_delta().upserts, delta.upserts);
        }
    }
}

#[test]
fn deleted_local_destination_stays_until_it_is_evicted() {
    let address = vec![10, 0, 0, 1];
    let local = wire::LocalDestination { address: address.clone(), ..Default::default() };
    let upserts = vec![wire::ProxyItem { kind: Some(Kind::Local(local)) }];
    let deletes = vec![wire::ProxyItemKey { kind: Some(Key::Local(address)) }];
    for delta in [wire::ProxyDelta { deletes, ..empty() }, wire::ProxyDelta { full: true, ..empty() }] {
        let (mut config, on_disk) = (SavedConfig::default(), &SavedTargets::default());
        config.apply(wire::ProxyDelta { upserts: upserts.clone(), ..empty() }.into(), on_disk).unwrap();
        let change = config.apply(delta.into(), on_disk).unwrap().change;
        assert_eq!(config.full_delta().upserts, upserts);
        assert!(config.evict(&change));
        assert_eq!(config.full_delta().upserts, []);
    }
}

#[test]
fn identity_grant_is_written_ahead_and_outlasts_a_rollback_of_the_agent() {
    let peer = |pattern: Option<&str>| {
        let identities =
            pattern.map(|it| sealane_proto::types::v1::Namespaces { names: vec![it.to_owned()] });
        let (name, trust_domain) = ("west".to_owned(), "west.test".to_owned());
        let peer = wire::TrustedPeer { name, trust_domain, identities, ..Default::default() };
        wire::ProxyDelta { upserts: vec![wire::ProxyItem { kind: Some(Kind::Peer(peer)) }], ..empty() }
    };
    let (mut config, on_disk) = (SavedConfig::default(), &SavedTargets::default());
    for (knows_grants, sent, kept, save_mode) in [
        (true, None, None, Batch),
        (true, Some("shop"), Some("shop"), WriteAhead),
        (false, None, Some("shop"), Batch),
        (true, None, None, WriteAhead),
    ] {
        let mut theirs = hello::hello(None);
        theirs.features.extend(knows_grants.then(|| hello::FEATURE_IDENTITY_GRANTS.to_owned()));
        config.welcome.hello = Some(theirs);
        assert_eq!(config.apply(peer(sent).into(), on_disk).unwrap().save_mode, save_mode, "{sent:?}");
        assert_eq!(config.full_delta().upserts, peer(kept).upserts);
    }
}
