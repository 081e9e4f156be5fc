//! Tests for unmanaged objects: unlabelled ones that no watch covers, and those of other controllers.

use super::refused::{begin, rounds};
use super::*;
use crate::kubernetes::preflight::other_controller;
use std::time::Duration;
use tokio::time::Instant;

#[test]
fn foreign_object_blocks_import_until_it_is_deleted() {
    let (mut api, start) = (InMemoryApiServer::default(), Instant::now());
    let derived = key(SinkKind::Service, &derived::name(&name("shop/web")));
    api.create_foreign(&derived, json!({ "metadata": {}, "spec": {} }));
    let mut reconciler = begin(&api, sources(|_| {}), start);
    rounds(&mut reconciler, &mut api, "nothing", start);
    let import = key(SinkKind::Import, "web");
    let before = api.objects[&import].clone();
    let ready = &before["status"]["conditions"][0];
    assert!(ready["message"].as_str().unwrap().contains("was made by kubectl"), "{ready}");

    let mut now = start;
    for _ in 0..10 {
        assert_eq!(reconciler.status().1.len(), 1);
        now += Duration::from_secs(30);
        reconciler.requeue_due(now);
        assert_eq!(rounds(&mut reconciler, &mut api, "nothing", now), ["look at Service"]);
        assert_eq!(api.objects[&import], before);
    }

    api.objects.remove(&derived);
    now += Duration::from_secs(30);
    reconciler.requeue_due(now);
    rounds(&mut reconciler, &mut api, "nothing", now);
    assert_eq!(api.objects[&import]["status"]["conditions"][0]["status"], json!("True"));
    assert_eq!(reconciler.status().1, [""; 0]);
}

#[test]
fn object_that_no_longer_conflicts_is_not_rechecked() {
    let (mut api, start) = (InMemoryApiServer::default(), Instant::now());
    api.create_foreign(
        &key(SinkKind::Service, &derived::name(&name("shop/web"))),
        json!({ "metadata": {}, "spec": {} }),
    );
    let mut reconciler = begin(&api, sources(|_| {}), start);
    rounds(&mut reconciler, &mut api, "nothing", start);
    reconciler.update_sources(sources_of(vec![], &[]));
    rounds(&mut reconciler, &mut api, "nothing", start);
    assert_eq!(reconciler.status().1, [""; 0]);
    let later = start + Duration::from_secs(60);
    reconciler.requeue_due(later);
    assert_eq!(rounds(&mut reconciler, &mut api, "nothing", later), [""; 0]);
}

#[test]
fn export_owned_by_another_controller_is_left_alone_and_reported() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let export = key(SinkKind::Export, "web");
    api.create_foreign(&export, json!({ "spec": {} }));
    let entry =
        json!({ "manager": "lighthouse", "operation": "Update", "subresource": "status", "fieldsV1": {} });
    api.objects.get_mut(&export).unwrap()["metadata"]["managedFields"] = json!([entry]);
    let before = api.objects[&export].clone();
    let mut reconciler = begin(&api, here_too(true, |_| {}), now);
    assert!(other_controller(&reconciler.observed).is_ok(), "anybody who may export can write that");
    rounds(&mut reconciler, &mut api, "nothing", now);
    assert_eq!(api.objects[&export], before);
    let import = &api.objects[&key(SinkKind::Import, "web")];
    assert_eq!(import["status"]["conditions"][0]["status"], json!("True"), "nothing else waits for it");
    let error = &reconciler.service_errors()[&name::<ServiceKey>("shop/web")];
    assert!(error.starts_with("lighthouse writes the status of ServiceExport shop/web"), "{error}");
    api.events.dedup();
    assert_eq!(api.events, [("ServiceExport shop/web".to_owned(), format!("ForeignStatus: {error}"))]);
}

#[test]
fn foreign_import_with_status_reveals_another_controller() {
    let (mut api, import) = (InMemoryApiServer::default(), key(SinkKind::Import, "web"));
    api.create_foreign(&import, json!({ "spec": {} }));
    assert!(other_controller(&api.observed()).is_ok(), "people make imports, too");
    let entry =
        json!({ "manager": "lighthouse", "operation": "Update", "subresource": "status", "fieldsV1": {} });
    api.objects.get_mut(&import).unwrap()["metadata"]["managedFields"] = json!([entry]);
    let refusal = other_controller(&api.observed()).unwrap_err().to_string();
    assert!(refusal.contains("lighthouse writes the status of ServiceImport shop/web"), "{refusal}");
}
