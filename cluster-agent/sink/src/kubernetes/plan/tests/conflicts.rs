//! Tests for another writer that keeps changing managed objects.

use super::refused::{begin, observe_object, rounds};
use super::*;
use crate::kubernetes::reconciler::SinkReconciler;
use std::time::Duration;
use tokio::time::Instant;

/// Builds a mock API server and a reconciler that has already written all objects of one import.
fn reconciled_import(change: impl FnOnce(&mut Import)) -> (InMemoryApiServer, SinkReconciler, Instant) {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let mut reconciler = begin(&api, sources(change), now);
    rounds(&mut reconciler, &mut api, "nothing", now);
    (api, reconciler, now)
}

/// Another writer reverts every write for `seconds`. Returns the agent's effects.
fn contend(
    (api, reconciler, start): &mut (InMemoryApiServer, SinkReconciler, Instant),
    seconds: u64,
    undo: impl Fn(&mut InMemoryApiServer),
) -> Vec<String> {
    let import = key(SinkKind::Import, "web");
    let mut steps = Vec::new();
    for second in 0..seconds {
        let now = *start + Duration::from_secs(second);
        reconciler.requeue_due(now);
        for _ in 0..5 {
            undo(api);
            observe_object(reconciler, api, &import);
            steps.extend(rounds(reconciler, api, "nothing", now));
        }
    }
    steps
}

fn count(steps: &[String], step: &str) -> usize {
    steps.iter().filter(|s| *s == step).count()
}

#[test]
fn contested_import_backs_off_and_names_the_writer() {
    let import = key(SinkKind::Import, "web");
    let mut world = reconciled_import(|_| {});
    let local = |object: &mut Value| object["spec"]["internalTrafficPolicy"] = json!("Local");
    let steps = contend(&mut world, 60, |api| api.change(&import, "gitops", local));
    // The agent rewrites the import at 0, 1, 3, 7, 15 and 31 seconds. Writes of its status have a separate backoff.
    assert_eq!(count(&steps, "apply ServiceImport"), 6, "{steps:?}");
    let of_status = count(&steps, "apply ServiceImport status");
    assert!((1..=7).contains(&of_status), "{of_status}");
    let (mut api, mut reconciler, start) = world;
    let events: BTreeSet<&str> = api.events.iter().map(|(_, what)| what.as_str()).collect();
    let contended = "Contended: gitops keeps changing or removing ServiceImport shop/web: Sealane restores it, with a \
         backoff of up to a minute";
    let why = "gitops keeps changing ServiceImport shop/web: spec.internalTrafficPolicy is \"Local\" instead of \"Cluster\"";
    assert_eq!(events, [contended, format!("Failed: {why}").as_str()].into());
    let ready = |api: &InMemoryApiServer| api.objects[&import]["status"]["conditions"][0].clone();
    assert_eq!((&ready(&api)["status"], &ready(&api)["message"]), (&json!("False"), &json!(why)));

    // New desired content is written without waiting for the backoff.
    let now = start + Duration::from_secs(60);
    reconciler
        .update_sources(sources(|web| web.labels = BTreeMap::from([("team".to_owned(), "b".to_owned())])));
    let steps = rounds(&mut reconciler, &mut api, "nothing", now);
    assert_eq!(count(&steps, "apply ServiceImport"), 1, "{steps:?}");
    assert_eq!(api.objects[&import]["metadata"]["labels"]["team"], json!("b"));
    assert_eq!(api.objects[&import]["spec"]["internalTrafficPolicy"], json!("Cluster"));
    assert_eq!(ready(&api)["status"], json!("False"), "it may be changed again any moment");
    let later = now + Duration::from_secs(11);
    reconciler.requeue_due(later);
    rounds(&mut reconciler, &mut api, "nothing", later);
    assert_eq!(ready(&api)["status"], json!("True"));
}

#[test]
fn status_is_updated_while_spec_is_contested() {
    let import = key(SinkKind::Import, "web");
    let mut world = reconciled_import(|_| {});
    let local = |object: &mut Value| object["spec"]["internalTrafficPolicy"] = json!("Local");
    contend(&mut world, 10, |api| api.change(&import, "gitops", local));
    let (mut api, mut reconciler, start) = world;
    // Change only the exporting clusters: that affects the import's status, but not its spec.
    reconciler.update_sources(sources(|web| web.clusters = [name("north")].into()));
    rounds(&mut reconciler, &mut api, "nothing", start + Duration::from_secs(10));
    let object = &api.objects[&import];
    assert_eq!(object["spec"]["internalTrafficPolicy"], json!("Local"), "it waits");
    assert_eq!(object["status"]["clusters"], json!([{ "cluster": "north" }]));
}

#[test]
fn flipped_status_is_contention_despite_new_transition_times() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let export = key(SinkKind::Export, "web");
    api.create_foreign(&export, json!({ "spec": {} }));
    let mut reconciler = begin(&api, here_too(true, |_| {}), now);
    rounds(&mut reconciler, &mut api, "nothing", now);
    let mut writes = 0;
    for second in 0..60 {
        let at = now + Duration::from_secs(second);
        reconciler.requeue_due(at);
        api.change(&export, "kubectl-edit", |object| {
            let ready = &mut object["status"]["conditions"][1];
            ready["message"] = json!("not yours");
            ready["lastTransitionTime"] = json!(format!("2026-01-02T03:05:{second:02}Z"));
        });
        observe_object(&mut reconciler, &api, &export);
        writes += count(&rounds(&mut reconciler, &mut api, "nothing", at), "apply ServiceExport status");
    }
    assert_eq!(writes, 6);
}

#[test]
fn repeatedly_deleted_import_is_recreated_with_backoff() {
    let import = key(SinkKind::Import, "web");
    let mut world = reconciled_import(|_| {});
    let steps = contend(&mut world, 60, |api| drop(api.objects.remove(&import)));
    assert_eq!(count(&steps, "make ServiceImport"), 6, "{steps:?}");
}
