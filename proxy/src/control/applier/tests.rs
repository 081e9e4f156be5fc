//! Tests of applying, saving and restoring the configuration.

use super::*;
use crate::authz::mtls::MtlsMode;
use crate::config::items::ConfigKey;
use prost::Message;
use sealane_core::time::Revision;
use sealane_proto::Wire;

fn delta(index: u64, full: bool) -> wire::ProxyDelta {
    let revision = Some(Revision { generation: 1, index }.to_wire());
    wire::ProxyDelta { version: index, revision, full, ..wire::ProxyDelta::default() }
}

fn applier(current: &Arc<SharedConfig>) -> ConfigApplier {
    let builder = SnapshotBuilder::new(crate::tls::tests::identity("east.test", "ns/shop/sa/web"));
    ConfigApplier::new(builder, Arc::clone(current), Arc::new(ProxyMetrics::new()), None)
}

#[tokio::test]
async fn welcome_sets_on_kubernetes() {
    let current = SharedConfig::new();
    let mut applier = applier(&current);
    for on_kubernetes in [true, false] {
        let hello = Some(sealane_proto::hello::hello(None));
        let cluster = "east".to_owned();
        let welcome = wire::ProxyWelcome { hello, cluster, on_kubernetes, ..Default::default() };
        applier.welcome(welcome).unwrap();
        applier.apply(delta(1, true)).unwrap();
        assert_eq!(current.load().on_kubernetes, on_kubernetes);
    }
}

#[tokio::test]
async fn mtls_mode_survives_restart_without_agent() {
    let directory = tempfile::tempdir().unwrap();
    let [before, restarted] = [SharedConfig::new(), SharedConfig::new()];
    let mut first = applier(&before);
    first.writer.store = Some(ConfigStore::new(directory.path()));
    let hello = Some(sealane_proto::hello::hello(None));
    let welcome = wire::ProxyWelcome { hello, cluster: "east".to_owned(), ..Default::default() };
    first.welcome(welcome).unwrap();
    first.receive(delta(6, true)).await.unwrap();
    first.receive(wire::ProxyDelta { mtls: wire::Mtls::Strict.into(), ..delta(7, false) }).await.unwrap();
    first.receive(delta(5, true)).await.expect_err("an agent that is behind must not reach the disk either");
    let mut second = applier(&restarted);
    second.writer.store = Some(ConfigStore::new(directory.path()));
    second.restore();
    assert_eq!(restarted.load().mtls, MtlsMode::Strict);
}

#[tokio::test]
async fn enforced_deny_refuses_everybody_under_an_older_agent_also_after_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let rules =
        vec![wire::AccessRule { ports: vec![80], deny: Some(Default::default()), ..Default::default() }];
    let deny = wire::AccessPolicy { mode: wire::AccessMode::Enforce.into(), rules, ..Default::default() };
    for (knows_deny, policies, refuses) in [
        (true, vec![deny], false),
        (false, vec![], true),
        (false, vec![], true),
        (true, vec![], false),
        (false, vec![], false),
    ] {
        let (current, mut theirs) = (SharedConfig::new(), hello::hello(None));
        let mut applier = applier(&current);
        applier.writer.store = Some(ConfigStore::new(directory.path()));
        applier.restore();
        theirs.features.extend(knows_deny.then(|| hello::FEATURE_DENY_RULES.to_owned()));
        let welcome =
            wire::ProxyWelcome { hello: Some(theirs), cluster: "east".to_owned(), ..Default::default() };
        applier.welcome(welcome).unwrap();
        for full in [true, false] {
            let own_access = Some(wire::OwnAccess { policies: policies.clone() });
            applier.receive(wire::ProxyDelta { own_access, ..delta(1, full) }).await.unwrap();
            let decision = current.load().own_access.table().decide_plaintext(81);
            let is_denied = matches!(decision, sealane_route::access::AccessDecision::Denied(_));
            assert_eq!([is_denied, applier.error().contains("refuses every caller")], [refuses; 2]);
        }
    }
}

#[tokio::test]
async fn egress_policies_outlast_crashes_and_agents_that_send_none() {
    let directory = tempfile::tempdir().unwrap();
    let start = || {
        let mut applier = applier(&SharedConfig::new());
        applier.writer.store = Some(ConfigStore::new(directory.path()));
        applier.restore();
        applier
    };
    // A policy with an unknown mode is enforced.
    let one = vec![wire::EgressPolicy::default()];
    for (policies, is_enforced) in [(Some(one), true), (None, true), (Some(Vec::new()), false)] {
        let (mut applier, hello) = (start(), Some(hello::hello(None)));
        applier
            .welcome(wire::ProxyWelcome { hello, cluster: "east".to_owned(), ..Default::default() })
            .unwrap();
        applier.receive(delta(1, true)).await.unwrap();
        let own_egress = policies.map(|policies| wire::OwnEgress { policies });
        applier.receive(wire::ProxyDelta { own_egress, ..delta(1, false) }).await.unwrap();
        assert_eq!([applier, start()].map(|it| it.current.load().egress.is_enforced()), [is_enforced; 2]);
    }
}

#[tokio::test]
async fn proxy_without_a_state_directory_clears_its_save_deadline() {
    let mut applier = applier(&SharedConfig::new());
    applier.receive(delta(7, true)).await.unwrap();
    applier.save().await;
    assert!(!applier.writer.is_scheduled());
}

#[tokio::test]
async fn authorizers_are_saved_until_a_full_delta_omits_them() {
    let (directory, mut first) = (tempfile::tempdir().unwrap(), applier(&SharedConfig::new()));
    first.writer.store = Some(ConfigStore::new(directory.path()));
    let hello = Some(sealane_proto::hello::hello(None));
    first.welcome(wire::ProxyWelcome { hello, cluster: "east".to_owned(), ..Default::default() }).unwrap();
    let restored = || {
        let mut second = applier(&SharedConfig::new());
        second.writer.store = Some(ConfigStore::new(directory.path()));
        second.restore();
        second.current.load().authorizers.len()
    };
    let service = Some(crate::role::tests::service().to_wire());
    let authorizers = Some(wire::AuthorizerServices {
        services: vec![wire::LocalService { service, ..Default::default() }],
    });
    let strict = wire::ProxyDelta { mtls: wire::Mtls::Strict.into(), ..delta(2, false) };
    for (delta, expected) in
        [(wire::ProxyDelta { authorizers, ..delta(1, true) }, 1), (strict, 1), (delta(3, true), 0)]
    {
        first.receive(delta).await.unwrap();
        assert_eq!((first.current.load().authorizers.len(), restored()), (expected, expected));
        first.save().await;
        assert_eq!(restored(), expected);
    }
}

#[tokio::test]
async fn new_and_replaced_keys_survive_a_crash_at_once() {
    let (directory, mut applier) = (tempfile::tempdir().unwrap(), applier(&SharedConfig::new()));
    applier.writer.store = Some(ConfigStore::new(directory.path()));
    applier.receive(delta(1, true)).await.unwrap();
    for jwks in ["first", "second"] {
        let sets = vec![wire::KeySet { id: "issuer".to_owned(), jwks: jwks.into(), expires_ms: Some(1) }];
        let key_sets = Some(wire::KeySets { sets });
        let mtls = wire::Mtls::Permissive.into();
        applier
            .receive(wire::ProxyDelta { key_sets: key_sets.clone(), mtls, ..delta(2, false) })
            .await
            .unwrap();
        assert_eq!(ConfigStore::new(directory.path()).load().unwrap().1.rest.key_sets, key_sets);
    }
}

#[tokio::test]
async fn only_a_delta_that_may_exclude_a_caller_waits_for_a_running_save() {
    let (directory, mut applier) = (tempfile::tempdir().unwrap(), applier(&SharedConfig::new()));
    let with =
        |mtls: wire::Mtls, version| wire::ProxyDelta { mtls: mtls.into(), ..delta(version, version == 1) };
    applier.writer.store = Some(ConfigStore::new(directory.path()));
    applier.receive(with(wire::Mtls::Permissive, 1)).await.unwrap();
    applier.writer.start_batch(&applier.saved);
    applier.receive(with(wire::Mtls::Permissive, 2)).await.unwrap();
    assert!(applier.writer.is_running());
    applier.receive(with(wire::Mtls::Strict, 3)).await.unwrap();
    assert!(!applier.writer.is_running());
    assert_eq!(ConfigStore::new(directory.path()).load().unwrap().1.rest.version, 3);
}

#[tokio::test]
async fn failed_save_is_retried() {
    let (parent, mut applier) = (tempfile::tempdir().unwrap(), applier(&SharedConfig::new()));
    let directory = parent.path().join("missing");
    applier.writer.store = Some(ConfigStore::new(&directory));
    applier.receive(delta(7, true)).await.unwrap();
    applier.save().await;
    std::fs::create_dir(&directory).unwrap();
    applier.save().await;
    assert_eq!(ConfigStore::new(&directory).load().unwrap().1.rest.version, 7);
}

#[tokio::test]
async fn older_revision_from_agent_is_rejected() {
    let current = SharedConfig::new();
    let mut applier = applier(&current);
    applier.apply(delta(7, true)).unwrap();
    applier.apply(delta(9, false)).unwrap();
    let refused = applier.apply(delta(8, true)).unwrap_err();
    assert!(matches!(refused, ApplyError::Behind { .. }), "{refused}");
    assert_eq!(current.load().revision.index, 9, "the last configuration stays in use");
    applier.apply(delta(9, true)).unwrap();
}

#[tokio::test]
async fn full_config_keeps_an_answer_that_was_subscribed_after_the_hello() {
    let current = SharedConfig::new();
    let mut applier = applier(&current);
    let [used, idle] = [2, 3].map(|host| std::net::IpAddr::from([127, 0, 0, host]));
    let upserts = [used, idle].map(|address| {
        let local = wire::LocalDestination { address: field::address_bytes(address), ..Default::default() };
        wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Local(local)) }
    });
    let full = wire::ProxyDelta { mesh: Some(Default::default()), ..delta(1, true) };
    applier.apply(wire::ProxyDelta { upserts: upserts.into(), ..full.clone() }).unwrap();
    // Both answers are cached but not subscribed, as when a stream breaks before the agent deletes them.
    assert!(current.subscriptions.begin_stream().is_empty());
    let _connection = current.subscriptions.acquire(used).unwrap();
    applier.apply(full).unwrap();
    let snapshot = current.load();
    assert!(snapshot.local.contains_key(&used) && !snapshot.local.contains_key(&idle));
    assert!(
        applier.saved.items().keys().eq([&ConfigKey::Local(used)]),
        "the saved configuration keeps it too"
    );
    assert!(!current.subscriptions.is_deleting(idle));
    assert_eq!(current.subscriptions.next_changes().await.add, [used].into());
}

#[tokio::test]
async fn proxy_reports_that_its_pod_is_not_meshed() {
    let mut applier = applier(&SharedConfig::new());
    applier.saved.requires_mesh = true;
    applier.saved.welcome.hello.get_or_insert_default().features.push(hello::FEATURE_LOCAL_CALLS.to_owned());
    applier.apply(delta(1, true)).unwrap();
    assert_eq!(applier.error(), POD_NOT_MESHED);
    let meshed = wire::ProxyDelta { mesh: Some(Default::default()), ..delta(2, true) };
    applier.apply(meshed).unwrap();
    assert!(!applier.error().contains(POD_NOT_MESHED));
}

#[tokio::test]
async fn required_mesh_config_survives_a_delta_without_one() {
    for requires_mesh in [true, false] {
        let (directory, current) = (tempfile::tempdir().unwrap(), SharedConfig::new());
        let mut applier = applier(&current);
        applier.writer.store = Some(ConfigStore::new(directory.path()));
        applier.saved.requires_mesh = requires_mesh;
        applier.builder.set_can_look_up(true);
        let local = wire::LocalDestination { address: vec![127, 0, 0, 2], ..Default::default() };
        let upserts = vec![wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Local(local)) }];
        let meshed = wire::ProxyDelta { mesh: Some(Default::default()), upserts, ..delta(1, true) };
        applier.apply(meshed.clone()).unwrap();
        applier.apply(delta(1, true)).unwrap();
        applier.save().await;
        let saved = ConfigStore::new(directory.path()).load().unwrap().1.rest;
        let (snapshot, expected) = (current.load(), (requires_mesh, usize::from(requires_mesh)));
        assert_eq!((snapshot.mesh.is_some(), snapshot.local.len()), expected);
        assert_eq!((saved.mesh.is_some(), saved.upserts.len()), expected);
        assert_eq!(snapshot.can_look_up, !requires_mesh);
        applier.apply(meshed).unwrap();
        assert!(current.load().can_look_up);
    }
}

#[tokio::test]
async fn unused_imports_are_saved_in_the_released_format_and_restored() {
    use crate::config::items::ConfigItem;
    let key = |number: u8| sealane_core::name::ServiceKey::parse(&format!("shop/s{number:02}")).unwrap();
    let import = |number: u8| {
        let ConfigItem::Outbound(mut item) = crate::role::tests::outbound(Vec::new()) else {
            panic!("an import")
        };
        item.import.service = key(number);
        let outbound = wire::Outbound { import: Some(item.import.to_wire()), ..Default::default() };
        wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Outbound(outbound)) }
    };
    let directory = tempfile::tempdir().unwrap();
    let start = || {
        let mut applier = applier(&SharedConfig::new());
        applier.writer.store = Some(ConfigStore::new(directory.path()));
        applier.restore();
        applier
    };
    let assert_saved = |count: u8| {
        let file = std::fs::read(directory.path().join("config.bin")).unwrap();
        let (checksum, mut body) = file.split_at(32);
        assert_eq!(checksum, sealane_trust::sha256(body));
        wire::ProxyWelcome::decode_length_delimited(&mut body).unwrap();
        let saved = wire::ProxyDelta::decode_length_delimited(&mut body).unwrap();
        assert_eq!((saved.upserts, body.len()), ((0..count).map(import).collect::<Vec<_>>(), 0));
        let restored = start().current.load();
        assert!((0..count).all(|number| restored.outbound[&key(number)].ports.contains_key(&80)));
    };
    let (mut first, hello) = (start(), Some(hello::hello(None)));
    first.welcome(wire::ProxyWelcome { hello, cluster: "east".to_owned(), ..Default::default() }).unwrap();
    // The first two deltas are saved before they are applied, and the third in a batch.
    for (numbers, mtls, saved_ahead) in [
        (0..40, wire::Mtls::Permissive, 40),
        (39..41, wire::Mtls::Strict, 41),
        (41..42, wire::Mtls::Strict, 41),
    ] {
        let upserts = numbers.clone().map(import).collect();
        let sent = wire::ProxyDelta { upserts, mtls: mtls.into(), ..delta(1, numbers.start == 0) };
        first.receive(SplitDelta::decode(sent.encode_to_vec().into()).unwrap()).await.unwrap();
        assert_saved(saved_ahead);
        first.save().await;
        assert_saved(numbers.end);
    }
}
