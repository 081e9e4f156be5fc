use super::*;
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;

const FEDERATION: FederationId = FederationId([7; 16]);

fn export(name: &str, importer: &str) -> ViewItem {
    let importers = BTreeSet::from([ClusterName::parse(importer).unwrap()]);
    let service = ServiceKey::parse(name).unwrap();
    let status = ExportStatus {
        service,
        ready: Ok(()),
        conflicts: vec![],
        importers,
        strict: true,
        routing_owner: None,
        is_routing_in_force: false,
        required_policy: None,
    };
    ViewItem::Export(Arc::new(status))
}

fn at(index: u64) -> Revision {
    Revision { generation: 1, index }
}

fn held(index: u64, items: Vec<ViewItem>) -> Arc<CachedView> {
    let items = items.into_iter().map(|i| (key_of(&i), i)).collect();
    Arc::new(CachedView {
        origin: ViewOrigin::Store,
        revision: at(index),
        changed: at(index),
        scope: vec![9],
        items,
        checkpoint: None,
    })
}

fn receiver(cached: Arc<CachedView>) -> ViewReceiver {
    ViewReceiver::new(FEDERATION, ClusterName::parse("east").unwrap(), cached)
}

fn subscribed(federation: FederationId, cluster: &str) -> Kind {
    let hello = Some(hello::hello(Some(federation)));
    Kind::Subscribed(wire::Subscribed { hello, cluster: cluster.to_owned(), scope: vec![9] })
}

fn delta(index: u64, upserts: &[ViewItem], deletes: &[ViewItem], more: bool) -> Kind {
    Kind::Delta(wire::ViewDelta {
        revision: Some(at(index).to_wire()),
        upserts: upserts.iter().map(|item| item.encode().into()).collect(),
        deletes: deletes.iter().map(|i| key_of(i).to_wire()).collect(),
        more,
    })
}

fn synced(index: u64, full: bool) -> Kind {
    Kind::Synced(wire::Synced { revision: Some(at(index).to_wire()), full })
}

#[test]
fn deltas_are_applied_atomically() {
    let (a, b) = (export("n/a", "west"), export("n/b", "west"));
    let mut stream = receiver(held(5, vec![a.clone()]));
    assert_eq!(stream.subscribe().resume.unwrap().scope, [9]);
    assert_eq!(stream.on(subscribed(FEDERATION, "east")), Ok(ViewReceiverStep::Wait));
    assert_eq!(stream.on(delta(6, std::slice::from_ref(&b), &[], true)), Ok(ViewReceiverStep::Wait));
    assert_eq!(
        stream.on(delta(6, &[], std::slice::from_ref(&a), false)),
        Ok(ViewReceiverStep::Publish(held(6, vec![b])))
    );
}

/// The peer `west` with a bundle of this sequence number.
fn west(sequence: u64) -> ViewItem {
    let name = ClusterName::parse("west").unwrap();
    let trust_domain = sealane_core::name::TrustDomain::parse("west.test").unwrap();
    let roots = vec![sequence.to_be_bytes().to_vec()];
    let bundle = sealane_core::model::trust_bundle::Bundle {
        trust_domain: trust_domain.clone(),
        sequence,
        refresh_hint_s: 60,
        roots,
    };
    ViewItem::Peer(Arc::new(Peer {
        identities: sealane_core::state::NamespaceGrant::all(),
        drain: None,
        id: sealane_core::identity::ClusterId(2),
        network: sealane_core::name::NetworkName::of_cluster(&name),
        name,
        trust_domain,
        bundle: Some(Arc::new(bundle)),
        gateways: Arc::default(),
        probes: Arc::default(),
        exports_to_us: true,
        imports_from_us: false,
        standing: sealane_core::view::Standing::Live,
    }))
}

#[test]
fn a_trust_bundle_never_rolls_back() {
    // In the last test case, a lower sequence number replaces the cached trust bundle, because the cached number comes from
    // a clock that was far ahead.
    for (before, sent, after) in [(7, 6, 7), (7, 8, 8), (u64::MAX, 6, 6)] {
        let mut stream = receiver(held(5, vec![west(before)]));
        stream.on(subscribed(FEDERATION, "east")).unwrap();
        assert_eq!(
            stream.on(delta(6, &[west(sent)], &[], false)),
            Ok(ViewReceiverStep::Publish(held(6, vec![west(after)])))
        );
    }
}

#[test]
fn a_checkpoint_survives_a_restart_and_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let (path, before) = (directory.path().join("view"), held(5, vec![west(7)]));
    save(&path, FEDERATION, &before).unwrap();
    let checkpoint = wire::SignedCheckpoint { checkpoint: vec![1], ..Default::default() };
    let mut stream = receiver(before.clone());
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    stream.on(Kind::Checkpoint(checkpoint.clone())).unwrap();
    let Ok(ViewReceiverStep::Publish(after)) = stream.on(synced(6, false)) else { panic!("no view") };
    let reported = || {
        let mut stream = receiver(Arc::new(load(&path, FEDERATION).unwrap().unwrap()));
        let Ok(ViewReceiverStep::Report(report)) =
            stream.on(Kind::CheckpointRequest(wire::CheckpointRequest {}))
        else {
            panic!("no report")
        };
        (report.checkpoint, report.bundles.len())
    };
    ViewChangeLog::default().append_change(&path, &before, &after).unwrap();
    assert_eq!(reported(), (Some(checkpoint.clone()), 1));
    save(&path, FEDERATION, &after).unwrap();
    assert_eq!(reported(), (Some(checkpoint), 1));
}

#[test]
fn a_resync_takes_effect_at_its_end() {
    let (old, unchanged, new) = (export("n/a", "west"), export("n/b", "west"), export("n/c", "west"));
    let mut stream = receiver(held(5, vec![old.clone(), unchanged.clone()]));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let refused = Kind::ResumeRefused(wire::ResumeRefused { reason: "compacted".to_owned() });
    assert_eq!(stream.on(refused), Ok(ViewReceiverStep::Resubscribe("compacted".to_owned())));
    let again = stream.resubscribe();
    assert_eq!((again.resume.is_none(), again.held.len()), (true, 2));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let part = delta(9, std::slice::from_ref(&new), std::slice::from_ref(&old), false);
    assert_eq!(stream.on(part), Ok(ViewReceiverStep::Wait), "nothing is deleted before the end");
    assert_eq!(stream.on(synced(9, true)), Ok(ViewReceiverStep::Publish(held(9, vec![unchanged, new]))));
}

#[test]
fn wrong_federation_cluster_or_old_revision_is_rejected() {
    let start = || receiver(held(5, vec![export("n/a", "west")]));
    let other = start().on(subscribed(FederationId([8; 16]), "east")).unwrap_err();
    assert!(matches!(other, ViewError::WrongFederation { .. }), "{other}");
    let cluster = start().on(subscribed(FEDERATION, "west")).unwrap_err();
    assert_eq!(cluster, ViewError::WrongCluster("west".to_owned()));
    let mut stream = start();
    assert!(matches!(stream.on(synced(5, false)), Err(ViewError::DataBeforeHello)), "no identity is known");
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let backwards = ViewError::Backwards { found: at(4), held: at(5) };
    assert_eq!(stream.on(delta(4, &[], &[], false)), Err(backwards.clone()));
    assert_eq!(stream.on(synced(4, true)), Err(backwards));
    let restored = Revision { generation: 2, index: 1 };
    let synced = Kind::Synced(wire::Synced { revision: Some(restored.to_wire()), full: true });
    assert!(matches!(stream.on(synced), Ok(ViewReceiverStep::Publish(_))), "a restore raised the generation");
}

#[test]
fn view_round_trips_through_disk_or_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    assert!(load(&path, FEDERATION).unwrap().is_none());
    let view = held(5, vec![export("n/a", "west")]);
    save(&path, FEDERATION, &view).unwrap();
    let found = load(&path, FEDERATION).unwrap().unwrap();
    assert_eq!(found, CachedView { origin: ViewOrigin::Disk, ..CachedView::clone(&view) });
    assert!(matches!(load(&path, FederationId([1; 16])), Err(ViewFileError::WrongFederation(_))));
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    assert!(matches!(load(&path, FEDERATION), Err(ViewFileError::Damaged { .. })));
    std::fs::write(&path, "").unwrap();
    assert!(matches!(load(&path, FEDERATION), Err(ViewFileError::Damaged { .. })));
}

#[test]
fn saved_view_keeps_its_last_changed_revision() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    let view = CachedView { revision: at(9), ..CachedView::clone(&held(5, vec![export("n/a", "west")])) };
    save(&path, FEDERATION, &view).unwrap();
    assert_eq!(load(&path, FEDERATION).unwrap(), Some(CachedView { origin: ViewOrigin::Disk, ..view }));
}

#[test]
fn changes_are_appended_and_torn_record_is_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    let (a, b) = (export("n/a", "west"), export("n/b", "west"));
    let views =
        [held(5, vec![a, b.clone()]), held(6, vec![export("n/a", "edge"), b.clone()]), held(8, vec![b])];
    let on_disk = || load(&path, FEDERATION).unwrap().unwrap();
    save(&path, FEDERATION, &views[0]).unwrap();
    let whole = std::fs::read(&path).unwrap();
    let mut changes = ViewChangeLog::after_start(&path).unwrap();
    for pair in views.windows(2) {
        changes = changes.append_change(&path, &pair[0], &pair[1]).unwrap();
        assert_eq!(on_disk(), CachedView { origin: ViewOrigin::Disk, ..CachedView::clone(&pair[1]) });
    }
    assert_eq!(std::fs::read(&path).unwrap(), whole, "the view itself is not written again");
    assert_eq!(ViewChangeLog::after_start(&path), None, "another process saves it whole first");

    let beside = path.with_extension("changes");
    let bytes = std::fs::read(&beside).unwrap();
    std::fs::write(&beside, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(on_disk(), CachedView { origin: ViewOrigin::Disk, ..CachedView::clone(&views[1]) });
    // An older agent version, which ignores the view's change log, has advanced the snapshot's revision past the log's
    // records.
    std::fs::write(&beside, &bytes).unwrap();
    advance_revision(&path, at(9)).unwrap();
    assert_eq!(
        on_disk(),
        CachedView { origin: ViewOrigin::Disk, revision: at(9), ..CachedView::clone(&views[0]) }
    );
    // A change log that belongs to another view snapshot is ignored.
    save(&path, FEDERATION, &views[1]).unwrap();
    std::fs::write(&beside, &bytes).unwrap();
    assert_eq!(on_disk(), CachedView { origin: ViewOrigin::Disk, ..CachedView::clone(&views[1]) });
}

#[test]
fn view_too_large_for_digests_is_resent_in_full() {
    let items: Vec<ViewItem> = (0..60_000).map(|n| export(&format!("n/service-{n}"), "west")).collect();
    let gone = items[0].clone();
    let mut stream = receiver(held(5, items));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let again = stream.resubscribe();
    assert_eq!((again.resume, again.held.len()), (None, 0));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let unchanged = export("n/service-1", "west");
    assert_eq!(stream.on(delta(6, std::slice::from_ref(&unchanged), &[], false)), Ok(ViewReceiverStep::Wait));
    let Ok(ViewReceiverStep::Publish(now)) = stream.on(synced(6, true)) else { panic!("no view") };
    assert!(now.items.len() == 1 && !now.items.contains_key(&key_of(&gone)), "{} items", now.items.len());
}
