use super::*;
use sealane_core::name::ServiceKey;
use std::collections::BTreeSet;

const FEDERATION: FederationId = FederationId([7; 16]);

fn export(name: &str, importer: &str) -> ViewItem {
    let importers = BTreeSet::from([ClusterName::parse(importer).unwrap()]);
    let service = ServiceKey::parse(name).unwrap();
    let status = ExportStatus { service, ready: Ok(()), conflicts: vec![], importers, strict: true };
    ViewItem::Export(Arc::new(status))
}

fn at(index: u64) -> Revision {
    Revision { generation: 1, index }
}

fn held(index: u64, items: Vec<ViewItem>) -> Arc<Held> {
    let items = items.into_iter().map(|i| (key_of(&i), i)).collect();
    Arc::new(Held {
        origin: Origin::Store,
        revision: at(index),
        changed: at(index),
        scope: vec![9],
        items,
        checkpoint: None,
    })
}

fn receiver(held: Arc<Held>) -> Receiver {
    Receiver::new(FEDERATION, ClusterName::parse("east").unwrap(), held)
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
fn deltas_are_applied_whole() {
    let (a, b) = (export("n/a", "west"), export("n/b", "west"));
    let mut stream = receiver(held(5, vec![a.clone()]));
    assert_eq!(stream.subscribe().resume.unwrap().scope, [9]);
    assert_eq!(stream.on(subscribed(FEDERATION, "east")), Ok(Step::Wait));
    assert_eq!(stream.on(delta(6, std::slice::from_ref(&b), &[], true)), Ok(Step::Wait));
    assert_eq!(
        stream.on(delta(6, &[], std::slice::from_ref(&a), false)),
        Ok(Step::Publish(held(6, vec![b])))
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
    // The last case was made by a clock that was far ahead.
    for (before, sent, after) in [(7, 6, 7), (7, 8, 8), (u64::MAX, 6, 6)] {
        let mut stream = receiver(held(5, vec![west(before)]));
        stream.on(subscribed(FEDERATION, "east")).unwrap();
        assert_eq!(
            stream.on(delta(6, &[west(sent)], &[], false)),
            Ok(Step::Publish(held(6, vec![west(after)])))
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
    let Ok(Step::Publish(after)) = stream.on(synced(6, false)) else { panic!("no view") };
    let reported = || {
        let mut stream = receiver(Arc::new(load(&path, FEDERATION).unwrap().unwrap()));
        let Ok(Step::Report(report)) = stream.on(Kind::CheckpointRequest(wire::CheckpointRequest {})) else {
            panic!("no report")
        };
        (report.checkpoint, report.bundles.len())
    };
    Changes::default().add(&path, &before, &after).unwrap();
    assert_eq!(reported(), (Some(checkpoint.clone()), 1));
    save(&path, FEDERATION, &after).unwrap();
    assert_eq!(reported(), (Some(checkpoint), 1));
}

#[test]
fn a_resync_takes_effect_at_its_end() {
    let (old, kept, new) = (export("n/a", "west"), export("n/b", "west"), export("n/c", "west"));
    let mut stream = receiver(held(5, vec![old.clone(), kept.clone()]));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let refused = Kind::ResumeRefused(wire::ResumeRefused { reason: "compacted".to_owned() });
    assert_eq!(stream.on(refused), Ok(Step::Resubscribe("compacted".to_owned())));
    let again = stream.resubscribe();
    assert_eq!((again.resume.is_none(), again.held.len()), (true, 2));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let part = delta(9, std::slice::from_ref(&new), std::slice::from_ref(&old), false);
    assert_eq!(stream.on(part), Ok(Step::Wait), "nothing is deleted before the end");
    assert_eq!(stream.on(synced(9, true)), Ok(Step::Publish(held(9, vec![kept, new]))));
}

#[test]
fn strangers_and_the_past_are_refused() {
    let start = || receiver(held(5, vec![export("n/a", "west")]));
    let other = start().on(subscribed(FederationId([8; 16]), "east")).unwrap_err();
    assert!(matches!(other, ViewError::WrongFederation { .. }), "{other}");
    let cluster = start().on(subscribed(FEDERATION, "west")).unwrap_err();
    assert_eq!(cluster, ViewError::WrongCluster("west".to_owned()));
    let mut stream = start();
    assert!(matches!(stream.on(synced(5, false)), Err(ViewError::Protocol(_))), "nobody said who it is");
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let backwards = ViewError::Backwards { found: at(4), held: at(5) };
    assert_eq!(stream.on(delta(4, &[], &[], false)), Err(backwards.clone()));
    assert_eq!(stream.on(synced(4, true)), Err(backwards));
    let restored = Revision { generation: 2, index: 1 };
    let synced = Kind::Synced(wire::Synced { revision: Some(restored.to_wire()), full: true });
    assert!(matches!(stream.on(synced), Ok(Step::Publish(_))), "a restore raised the generation");
}

#[test]
fn the_view_survives_the_disk_or_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    assert!(load(&path, FEDERATION).unwrap().is_none());
    let view = held(5, vec![export("n/a", "west")]);
    save(&path, FEDERATION, &view).unwrap();
    let found = load(&path, FEDERATION).unwrap().unwrap();
    assert_eq!(found, Held { origin: Origin::Disk, ..Held::clone(&view) });
    assert!(matches!(load(&path, FederationId([1; 16])), Err(ViewFileError::Foreign(_))));
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    assert!(matches!(load(&path, FEDERATION), Err(ViewFileError::Damaged { .. })));
    std::fs::write(&path, "").unwrap();
    assert!(matches!(load(&path, FEDERATION), Err(ViewFileError::Damaged { .. })));
}

#[test]
fn a_view_that_is_saved_long_after_it_changed_still_says_when_that_was() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    let view = Held { revision: at(9), ..Held::clone(&held(5, vec![export("n/a", "west")])) };
    save(&path, FEDERATION, &view).unwrap();
    assert_eq!(load(&path, FEDERATION).unwrap(), Some(Held { origin: Origin::Disk, ..view }));
}

#[test]
fn what_changes_is_added_to_the_view_on_disk_and_a_torn_change_never_was() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    let (a, b) = (export("n/a", "west"), export("n/b", "west"));
    let views =
        [held(5, vec![a, b.clone()]), held(6, vec![export("n/a", "edge"), b.clone()]), held(8, vec![b])];
    let on_disk = || load(&path, FEDERATION).unwrap().unwrap();
    save(&path, FEDERATION, &views[0]).unwrap();
    let whole = std::fs::read(&path).unwrap();
    let mut changes = Changes::after_start(&path).unwrap();
    for pair in views.windows(2) {
        changes = changes.add(&path, &pair[0], &pair[1]).unwrap();
        assert_eq!(on_disk(), Held { origin: Origin::Disk, ..Held::clone(&pair[1]) });
    }
    assert_eq!(std::fs::read(&path).unwrap(), whole, "the view itself is not written again");
    assert_eq!(Changes::after_start(&path), None, "another process saves it whole first");

    let beside = path.with_extension("changes");
    let bytes = std::fs::read(&beside).unwrap();
    std::fs::write(&beside, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(on_disk(), Held { origin: Origin::Disk, ..Held::clone(&views[1]) });
    // An older agent that ignores the log has advanced the snapshot's revision.
    std::fs::write(&beside, &bytes).unwrap();
    prolong(&path, at(9)).unwrap();
    assert_eq!(on_disk(), Held { origin: Origin::Disk, revision: at(9), ..Held::clone(&views[0]) });
    // A log that belongs to another snapshot.
    save(&path, FEDERATION, &views[1]).unwrap();
    std::fs::write(&beside, &bytes).unwrap();
    assert_eq!(on_disk(), Held { origin: Origin::Disk, ..Held::clone(&views[1]) });
}

#[test]
fn a_view_that_is_too_large_to_be_told_is_received_anew_as_a_whole() {
    let items: Vec<ViewItem> = (0..60_000).map(|n| export(&format!("n/service-{n}"), "west")).collect();
    let gone = items[0].clone();
    let mut stream = receiver(held(5, items));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let again = stream.resubscribe();
    assert_eq!((again.resume, again.held.len()), (None, 0));
    stream.on(subscribed(FEDERATION, "east")).unwrap();
    let kept = export("n/service-1", "west");
    assert_eq!(stream.on(delta(6, std::slice::from_ref(&kept), &[], false)), Ok(Step::Wait));
    let Ok(Step::Publish(now)) = stream.on(synced(6, true)) else { panic!("no view") };
    assert!(now.items.len() == 1 && !now.items.contains_key(&key_of(&gone)), "{} items", now.items.len());
}
