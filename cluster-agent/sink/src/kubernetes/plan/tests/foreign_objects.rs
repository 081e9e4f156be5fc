//! Tests for unmanaged objects: unlabelled ones that no watch covers, and those of other controllers.

use super::refused::{begin, rounds};
use super::*;
use crate::kubernetes::preflight::other_controller;
use std::time::Duration;
use tokio::time::Instant;

#[test]
fn while_somebody_s_object_is_in_the_way_the_status_stands_and_once_it_is_gone_the_import_is_ready() {
    let (mut api, start) = (Api::default(), Instant::now());
    let derived = key(Kind::Service, &derived::name(&name("shop/web")));
    api.others(&derived, json!({ "metadata": {}, "spec": {} }));
    let mut conductor = begin(&api, sources(|_| {}), start);
    rounds(&mut conductor, &mut api, "nothing", start);
    let import = key(Kind::Import, "web");
    let before = api.objects[&import].clone();
    let ready = &before["status"]["conditions"][0];
    assert!(ready["message"].as_str().unwrap().contains("was made by kubectl"), "{ready}");

    let mut now = start;
    for _ in 0..10 {
        assert_eq!(conductor.told().1.len(), 1);
        now += Duration::from_secs(30);
        conductor.forgive(now);
        assert_eq!(rounds(&mut conductor, &mut api, "nothing", now), ["look at Service"]);
        assert_eq!(api.objects[&import], before);
    }

    api.objects.remove(&derived);
    now += Duration::from_secs(30);
    conductor.forgive(now);
    rounds(&mut conductor, &mut api, "nothing", now);
    assert_eq!(api.objects[&import]["status"]["conditions"][0]["status"], json!("True"));
    assert_eq!(conductor.told().1, [""; 0]);
}

#[test]
fn what_stands_in_nobody_s_way_any_more_is_not_looked_at() {
    let (mut api, start) = (Api::default(), Instant::now());
    api.others(&key(Kind::Service, &derived::name(&name("shop/web"))), json!({ "metadata": {}, "spec": {} }));
    let mut conductor = begin(&api, sources(|_| {}), start);
    rounds(&mut conductor, &mut api, "nothing", start);
    conductor.follow(sources_of(vec![], &[]));
    rounds(&mut conductor, &mut api, "nothing", start);
    assert_eq!(conductor.told().1, [""; 0]);
    let later = start + Duration::from_secs(60);
    conductor.forgive(later);
    assert_eq!(rounds(&mut conductor, &mut api, "nothing", later), [""; 0]);
}

#[test]
fn an_export_that_another_controller_keeps_is_left_to_it_alone_and_told() {
    let (mut api, now) = (Api::default(), Instant::now());
    let export = key(Kind::Export, "web");
    api.others(&export, json!({ "spec": {} }));
    let entry =
        json!({ "manager": "lighthouse", "operation": "Update", "subresource": "status", "fieldsV1": {} });
    api.objects.get_mut(&export).unwrap()["metadata"]["managedFields"] = json!([entry]);
    let before = api.objects[&export].clone();
    let mut conductor = begin(&api, here_too(true, |_| {}), now);
    assert!(other_controller(&conductor.observed).is_ok(), "anybody who may export can write that");
    rounds(&mut conductor, &mut api, "nothing", now);
    assert_eq!(api.objects[&export], before);
    let import = &api.objects[&key(Kind::Import, "web")];
    assert_eq!(import["status"]["conditions"][0]["status"], json!("True"), "nothing else waits for it");
    let trouble = &conductor.troubles()[&name::<ServiceKey>("shop/web")];
    assert!(trouble.starts_with("lighthouse writes the status of ServiceExport shop/web"), "{trouble}");
    api.told.dedup();
    assert_eq!(api.told, [("ServiceExport shop/web".to_owned(), format!("ForeignStatus: {trouble}"))]);
}

#[test]
fn a_controller_that_keeps_imports_of_its_own_is_another_one() {
    let (mut api, import) = (Api::default(), key(Kind::Import, "web"));
    api.others(&import, json!({ "spec": {} }));
    assert!(other_controller(&api.observed()).is_ok(), "people make imports, too");
    let entry =
        json!({ "manager": "lighthouse", "operation": "Update", "subresource": "status", "fieldsV1": {} });
    api.objects.get_mut(&import).unwrap()["metadata"]["managedFields"] = json!([entry]);
    let refusal = other_controller(&api.observed()).unwrap_err().to_string();
    assert!(refusal.contains("lighthouse writes the status of ServiceImport shop/web"), "{refusal}");
}
