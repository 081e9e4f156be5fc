use super::*;
use sealane_agent_ingress::inputs::{IngressNamespaces, IngressOptions};
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject, IndexedObjectKey, NamespacePart};
use sealane_core::name::{Namespace, ServiceKey};

fn name(name: &str) -> ObjectName {
    ObjectName::new("", name)
}

fn part(name: &str) -> IndexedObject {
    IndexedObject::Namespace(Namespace::parse(name).unwrap(), NamespacePart::default())
}

fn seen(
    named: &str,
    version: &str,
    part: Result<Option<IndexedObject>, FieldError>,
    field_errors: FieldErrors,
) -> ListWatchEvent {
    let service = ServiceKey::parse("shop/web").ok();
    ListWatchEvent::Object(Box::new(ParsedObject::new(
        Kind::Namespace,
        (name(named), service),
        version,
        part,
        field_errors,
    )))
}

fn object(named: &str, version: &str) -> ListWatchEvent {
    seen(named, version, Ok(Some(part(named))), FieldErrors::new())
}

fn put(named: &str) -> IndexChange {
    IndexChange::Put(part(named))
}

fn removed(named: &str) -> IndexChange {
    IndexChange::Remove(IndexedObjectKey::Namespace(Namespace::parse(named).unwrap()))
}

fn on(
    core: &mut KubernetesSourceState,
    events: impl IntoIterator<Item = ListWatchEvent>,
) -> Vec<SourceEvent> {
    events.into_iter().for_each(|events| core.on(Kind::Namespace, events));
    core.drain_events()
}

/// A synced state with the namespaces a and b, and no other objects.
fn known() -> KubernetesSourceState {
    let mut core = KubernetesSourceState::new(Vec::new());
    for kind in mesh_kinds() {
        core.on(kind, ListWatchEvent::ListStarted);
        if kind == Kind::Namespace {
            core.on(kind, object("a", "1"));
            core.on(kind, object("b", "2"));
        }
        core.on(kind, ListWatchEvent::Listed);
    }
    assert_eq!(core.drain_events(), [SourceEvent::Changed(vec![put("a"), put("b")]), SourceEvent::Ready]);
    core
}

#[test]
fn sync_completes_when_every_kind_was_listed() {
    let mut core = KubernetesSourceState::new(Vec::new());
    for kind in mesh_kinds() {
        assert_eq!(core.drain_events(), []);
        core.on(kind, ListWatchEvent::ListStarted);
        core.on(kind, ListWatchEvent::Listed);
    }
    assert_eq!(core.drain_events(), [SourceEvent::Ready]);
    core.on(Kind::Pod, ListWatchEvent::ListStarted);
    core.on(Kind::Pod, ListWatchEvent::Listed);
    assert_eq!(core.drain_events(), []);
}

#[test]
fn unserved_kind_does_not_block_sync() {
    let mut core = KubernetesSourceState::new(Vec::new());
    core.on_record(&KindRecord::default());
    for kind in mesh_kinds() {
        core.on(
            kind,
            if kind == Kind::AccessPolicy { ListWatchEvent::NotServed } else { ListWatchEvent::Listed },
        );
    }
    assert_eq!(core.drain_events(), [SourceEvent::Ready]);
}

#[test]
fn forbidden_kind_is_unknown_only_if_it_has_had_objects() {
    let forbidden = |effect, kind: Kind| {
        let resource = kind.resource();
        format!(
            "the objects are unknown, so {effect} keep what they have: this agent may not list {resource} (its role needs list and watch)"
        )
    };
    let (egress, mesh) = (Kind::EgressPolicy, Kind::ForeignMesh);
    for (kind, knowledge, message, is_ready) in [
        (egress, KindKnowledge::Unused, Some(EGRESS_FORBIDDEN_MESSAGE.to_owned()), true),
        (egress, KindKnowledge::Unknown, Some(forbidden("new pods wait, and running proxies", egress)), true),
        (mesh, KindKnowledge::Unused, None, true),
        (
            mesh,
            KindKnowledge::Unknown,
            Some(forbidden("the agent waits, and servers and proxies", mesh)),
            false,
        ),
    ] {
        let mut core = KubernetesSourceState::new(Vec::new());
        mesh_kinds().filter(|other| *other != kind).for_each(|other| core.on(other, ListWatchEvent::Listed));
        core.on(kind, ListWatchEvent::Forbidden);
        assert!(!core.drain_events().contains(&SourceEvent::Ready), "the record is not read yet");
        let used = (knowledge == KindKnowledge::Unknown).then(|| kind.resource().to_owned());
        core.on_record(&KindRecord { used: used.into_iter().collect(), ..KindRecord::default() });
        let events = core.drain_events();
        assert!(events.contains(&SourceEvent::Unlisted([(kind, knowledge)].into())), "{events:?}");
        assert_eq!((core.failures.get(kind.resource()), core.ready), (message.as_ref(), is_ready));
        core.on(kind, ListWatchEvent::Listed);
        assert!(core.drain_events().contains(&SourceEvent::Unlisted(UnlistedKinds::new())));
        assert_eq!((core.failures.len(), core.ready), (0, true));
    }
}

#[test]
fn outage_of_the_whole_api_server_makes_the_agent_run_without_no_kind() {
    let mut core = KubernetesSourceState::new(Vec::new());
    core.on_record(&KindRecord {
        listed: [Kind::HttpRoute.resource().to_owned()].into(),
        ..KindRecord::default()
    });
    (0..100).for_each(|_| core.on(Kind::HttpRoute, ListWatchEvent::Failed("away".to_owned())));
    mesh_kinds()
        .filter(|kind| *kind != Kind::HttpRoute)
        .for_each(|kind| core.on(kind, ListWatchEvent::Listed));
    assert!(!core.drain_events().contains(&SourceEvent::Ready));
}

#[test]
fn relist_sends_changes_and_removes_missing_objects() {
    let mut core = known();
    assert_eq!(
        on(
            &mut core,
            [ListWatchEvent::ListStarted, object("a", "1"), object("b", "2"), ListWatchEvent::Listed]
        ),
        []
    );
    let listed = on(
        &mut core,
        [ListWatchEvent::ListStarted, object("a", "3"), object("c", "4"), ListWatchEvent::Listed],
    );
    assert_eq!(listed, [SourceEvent::Changed(vec![put("a"), put("c"), removed("b")])]);
}

#[test]
fn failed_list_removes_nothing() {
    let mut core = known();
    let failed = on(
        &mut core,
        [ListWatchEvent::ListStarted, object("a", "3"), ListWatchEvent::Failed("cut".to_owned())],
    );
    let unavailable = SourceEvent::Unavailable([("namespaces", "cut".to_owned())].into());
    assert_eq!(failed, [SourceEvent::Changed(vec![put("a")]), unavailable]);
    // The next list starts over, without the objects of the failed one.
    assert_eq!(on(&mut core, [ListWatchEvent::ListStarted]), []);
    let listed = on(&mut core, [object("b", "2"), ListWatchEvent::Listed]);
    assert_eq!(
        listed,
        [SourceEvent::Changed(vec![removed("a")]), SourceEvent::Unavailable(UnreadableKinds::new())]
    );
}

#[test]
fn changes_of_the_watch_are_passed_on_once() {
    let mut core = known();
    assert_eq!(on(&mut core, [object("a", "1")]), []);
    assert_eq!(on(&mut core, [object("a", "5")]), [SourceEvent::Changed(vec![put("a")])]);
    assert_eq!(
        on(&mut core, [ListWatchEvent::Deleted(name("a"))]),
        [SourceEvent::Changed(vec![removed("a")])]
    );
    assert_eq!(on(&mut core, [ListWatchEvent::Deleted(name("a"))]), []);
}

#[test]
fn rejected_object_keeps_last_version_and_invalid_field_is_dropped() {
    let mut core = known();
    let flaw = || FieldError::new("metadata.x", "is bad");
    let problem = |outcome| SourceProblem {
        file: "namespaces".to_owned(),
        document: 0,
        object: Some("a".to_owned()),
        service: ServiceKey::parse("shop/web").ok(),
        field: "metadata.x".to_owned(),
        reason: "is bad".to_owned(),
        outcome,
    };
    let refused = on(&mut core, [seen("a", "9", Err(flaw()), FieldErrors::new())]);
    assert_eq!(refused, [SourceEvent::Problems(vec![problem(ProblemOutcome::Refused)])]);
    let flawed = |version| seen("a", version, Ok(Some(part("a"))), vec![flaw()]);
    let events = SourceEvent::Problems(vec![problem(ProblemOutcome::LeftOut)]);
    assert_eq!(on(&mut core, [flawed("10")]), [SourceEvent::Changed(vec![put("a")]), events]);
    assert_eq!(on(&mut core, [flawed("11")]), [SourceEvent::Changed(vec![put("a")])], "told once");
    let gone = on(&mut core, [ListWatchEvent::Deleted(name("a"))]);
    assert_eq!(gone, [SourceEvent::Changed(vec![removed("a")]), SourceEvent::Problems(vec![])]);
    // This time the rejected object has no earlier valid version to fall back to.
    let refused = on(&mut core, [seen("a", "12", Err(flaw()), FieldErrors::new())]);
    assert_eq!(refused, [SourceEvent::Problems(vec![problem(ProblemOutcome::Unused)])]);
}

#[test]
fn object_that_becomes_irrelevant_is_removed() {
    let mut core = known();
    let other = || seen("a", "9", Ok(None), FieldErrors::new());
    assert_eq!(on(&mut core, [other()]), [SourceEvent::Changed(vec![removed("a")])]);
    assert_eq!(on(&mut core, [ListWatchEvent::Deleted(name("a"))]), []);
}

#[test]
fn failures_are_reported_by_resource_until_recovery() {
    let mut core = known();
    core.on(Kind::Pod, ListWatchEvent::Failed("watch is forbidden".to_owned()));
    core.on(Kind::ServiceExport, ListWatchEvent::Failed("gone".to_owned()));
    let both = [
        ("serviceexports.multicluster.x-k8s.io", "gone".to_owned()),
        ("pods", "watch is forbidden".to_owned()),
    ];
    assert_eq!(core.drain_events(), [SourceEvent::Unavailable(both.into())]);
    core.on(Kind::Pod, ListWatchEvent::Failed("watch is forbidden".to_owned()));
    assert_eq!(core.drain_events(), [], "told once");
    core.on(Kind::Pod, ListWatchEvent::Resumed);
    core.on(Kind::ServiceExport, ListWatchEvent::Resumed);
    assert_eq!(core.drain_events(), [SourceEvent::Unavailable(UnreadableKinds::new())]);
}

#[test]
fn endpoint_watch_is_down_until_it_resumes() {
    let mut core = known();
    let unavailable = |resource| SourceEvent::Unavailable([(resource, "away".to_owned())].into());
    core.on(Kind::Pod, ListWatchEvent::Failed("away".to_owned()));
    assert_eq!(core.drain_events(), [unavailable("pods")]);
    core.on(Kind::Pod, ListWatchEvent::Resumed);
    core.on(Kind::EndpointSlice, ListWatchEvent::Failed("away".to_owned()));
    assert_eq!(
        core.drain_events(),
        [SourceEvent::EndpointWatchDown(true), unavailable("endpointslices.discovery.k8s.io")]
    );
    core.on(Kind::EndpointSlice, ListWatchEvent::Resumed);
    assert_eq!(
        core.drain_events(),
        [SourceEvent::EndpointWatchDown(false), SourceEvent::Unavailable(UnreadableKinds::new())]
    );
}

fn gateway_collections() -> Vec<Collection> {
    let namespaces = IngressNamespaces::Listed(["shop".parse().unwrap()].into());
    ingress::collections(&IngressOptions { namespaces, own_namespace: "system".parse().ok() })
}

#[test]
fn secrets_are_watched_only_in_the_listed_namespaces() {
    let paths: Vec<_> = gateway_collections().iter().flat_map(Collection::paths).collect();
    let core: Vec<_> = paths.iter().filter_map(|path| path.strip_prefix("/api/v1/")).collect();
    assert_eq!(
        core,
        ["namespaces/shop/secrets", "namespaces/shop/configmaps", "namespaces/system/configmaps"]
    );
}

#[test]
fn gateways_wait_for_their_lists_and_the_mesh_does_not() {
    let only_shop = IngressSync::Forbidden(["shop".parse().unwrap()].into());
    for (kind, event, expected) in [
        (Kind::Secret, ListWatchEvent::ListStarted, IngressSync::Listing),
        (Kind::Secret, ListWatchEvent::Failed("no".to_owned()), IngressSync::Listing),
        (Kind::Secret, ListWatchEvent::Forbidden, only_shop),
        (Kind::Gateway, ListWatchEvent::NotServed, IngressSync::Listing),
        (Kind::ListenerSet, ListWatchEvent::NotServed, IngressSync::Complete),
        (Kind::BackendTlsPolicy, ListWatchEvent::Forbidden, IngressSync::Listing),
    ] {
        let mut core = KubernetesSourceState::new(gateway_collections());
        core.on_record(&KindRecord::default());
        let (late, others): (Vec<_>, Vec<_>) =
            core.kinds.keys().cloned().partition(|collection| collection.kind == kind);
        others.into_iter().for_each(|collection| core.on(collection, ListWatchEvent::Listed));
        let is_reported = matches!(event, ListWatchEvent::Forbidden | ListWatchEvent::Failed(_));
        core.on(late[0].clone(), event);
        assert_eq!(core.drain_events().last(), Some(&SourceEvent::Ready));
        assert_eq!((&core.ingress_sync, !core.failures().is_empty()), (&expected, is_reported), "{kind:?}");
        core.on(late[0].clone(), ListWatchEvent::Listed);
        assert_eq!((core.ingress_sync(), core.failures().len()), (IngressSync::Complete, 0));
    }
}
