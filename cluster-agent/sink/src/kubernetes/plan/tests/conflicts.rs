//! Tests for another writer that keeps changing managed objects.

use super::refused::{begin, rounds, show};
use super::*;
use crate::kubernetes::reconciler::Conductor;
use std::time::Duration;
use tokio::time::Instant;

/// A fully reconciled import.
fn standing(change: impl FnOnce(&mut Import)) -> (Api, Conductor, Instant) {
    let (mut api, now) = (Api::default(), Instant::now());
    let mut conductor = begin(&api, sources(change), now);
    rounds(&mut conductor, &mut api, "nothing", now);
    (api, conductor, now)
}

/// Another writer reverts every write for `seconds`. Returns the agent's effects.
fn fight(
    (api, conductor, start): &mut (Api, Conductor, Instant),
    seconds: u64,
    undo: impl Fn(&mut Api),
) -> Vec<String> {
    let import = key(Kind::Import, "web");
    let mut steps = Vec::new();
    for second in 0..seconds {
        let now = *start + Duration::from_secs(second);
        conductor.forgive(now);
        for _ in 0..5 {
            undo(api);
            show(conductor, api, &import);
            steps.extend(rounds(conductor, api, "nothing", now));
        }
    }
    steps
}

fn count(steps: &[String], step: &str) -> usize {
    steps.iter().filter(|s| *s == step).count()
}

#[test]
fn who_keeps_changing_an_import_is_answered_ever_more_seldom_and_named() {
    let import = key(Kind::Import, "web");
    let mut world = standing(|_| {});
    let local = |object: &mut Value| object["spec"]["internalTrafficPolicy"] = json!("Local");
    let steps = fight(&mut world, 60, |api| api.change(&import, "gitops", local));
    // At 0, 1, 3, 7, 15 and 31 seconds. The status has its own backoff.
    assert_eq!(count(&steps, "apply ServiceImport"), 6, "{steps:?}");
    let of_status = count(&steps, "apply ServiceImport status");
    assert!((1..=7).contains(&of_status), "{of_status}");
    let (mut api, mut conductor, start) = world;
    let told: BTreeSet<&str> = api.told.iter().map(|(_, what)| what.as_str()).collect();
    let contended = "Contended: gitops keeps changing or removing ServiceImport shop/web: Sealane restores it, with a \
         backoff of up to a minute";
    let why = "gitops keeps changing ServiceImport shop/web: spec.internalTrafficPolicy is \"Local\" instead of \"Cluster\"";
    assert_eq!(told, [contended, format!("Failed: {why}").as_str()].into());
    let ready = |api: &Api| api.objects[&import]["status"]["conditions"][0].clone();
    assert_eq!((&ready(&api)["status"], &ready(&api)["message"]), (&json!("False"), &json!(why)));

    // New desired content does not wait.
    let now = start + Duration::from_secs(60);
    conductor.follow(sources(|web| web.labels = BTreeMap::from([("team".to_owned(), "b".to_owned())])));
    let steps = rounds(&mut conductor, &mut api, "nothing", now);
    assert_eq!(count(&steps, "apply ServiceImport"), 1, "{steps:?}");
    assert_eq!(api.objects[&import]["metadata"]["labels"]["team"], json!("b"));
    assert_eq!(api.objects[&import]["spec"]["internalTrafficPolicy"], json!("Cluster"));
    assert_eq!(ready(&api)["status"], json!("False"), "it may be changed again any moment");
    let later = now + Duration::from_secs(11);
    conductor.forgive(later);
    rounds(&mut conductor, &mut api, "nothing", later);
    assert_eq!(ready(&api)["status"], json!("True"));
}

#[test]
fn a_status_says_what_is_new_while_the_rest_of_the_import_is_fought_over() {
    let import = key(Kind::Import, "web");
    let mut world = standing(|_| {});
    let local = |object: &mut Value| object["spec"]["internalTrafficPolicy"] = json!("Local");
    fight(&mut world, 10, |api| api.change(&import, "gitops", local));
    let (mut api, mut conductor, start) = world;
    // Only the exporters change, so the import's spec stays the same.
    conductor.follow(sources(|web| web.clusters = [name("north")].into()));
    rounds(&mut conductor, &mut api, "nothing", start + Duration::from_secs(10));
    let object = &api.objects[&import];
    assert_eq!(object["spec"]["internalTrafficPolicy"], json!("Local"), "it waits");
    assert_eq!(object["status"]["clusters"], json!([{ "cluster": "north" }]));
}

#[test]
fn a_status_that_somebody_keeps_turning_is_a_fight_though_its_time_is_another_each_time() {
    let (mut api, now) = (Api::default(), Instant::now());
    let export = key(Kind::Export, "web");
    api.others(&export, json!({ "spec": {} }));
    let mut conductor = begin(&api, here_too(true, |_| {}), now);
    rounds(&mut conductor, &mut api, "nothing", now);
    let mut writes = 0;
    for second in 0..60 {
        let at = now + Duration::from_secs(second);
        conductor.forgive(at);
        api.change(&export, "kubectl-edit", |object| {
            let ready = &mut object["status"]["conditions"][1];
            ready["message"] = json!("not yours");
            ready["lastTransitionTime"] = json!(format!("2026-01-02T03:05:{second:02}Z"));
        });
        show(&mut conductor, &api, &export);
        writes += count(&rounds(&mut conductor, &mut api, "nothing", at), "apply ServiceExport status");
    }
    assert_eq!(writes, 6);
}

#[test]
fn an_import_that_is_removed_again_and_again_comes_back_ever_more_seldom() {
    let import = key(Kind::Import, "web");
    let mut world = standing(|_| {});
    let steps = fight(&mut world, 60, |api| drop(api.objects.remove(&import)));
    assert_eq!(count(&steps, "make ServiceImport"), 6, "{steps:?}");
}
