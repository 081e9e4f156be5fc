//! Tests for how the reconciler and the planner handle rejected writes.

use super::super::super::writer::{Done, Outcome, Went, answered, compared};
use super::*;
use crate::kubernetes::cache::reflector::WatchEvent;
use crate::kubernetes::reconciler::Conductor;
use sealane_agent_model::proxy_config::Given;
use std::time::Duration;
use tokio::time::Instant;

/// Feeds an object's current state to the reconciler.
pub(super) fn show(conductor: &mut Conductor, api: &Api, key: &ObjectKey) {
    let observed = api.observed();
    let found = observed.get(key).map(|seen| (key.clone(), name("shop/web"), seen.clone()));
    conductor.observe(match found {
        Some(found) => WatchEvent::Put(Box::new(found)),
        None => WatchEvent::Gone(key.clone()),
    });
}

/// Runs one round of effects. Those that match `refuses` by verb and kind are rejected as by an API server.
pub(super) fn round(
    conductor: &mut Conductor,
    api: &mut Api,
    setting: &Setting,
    refuses: &str,
    now: Instant,
) -> Option<Vec<String>> {
    let (service, effects) = conductor.next(setting, now)?;
    let (mut outcomes, mut steps, mut unwritten) = (Vec::new(), Vec::new(), BTreeSet::new());
    for effect in effects {
        let (target, content) = (effect.target(), effect.content());
        if effect.waits_for(&unwritten) {
            continue;
        }
        steps.push(short(&effect));
        if let (true, Some(target)) = (short(&effect) == refuses, target.clone()) {
            unwritten.insert(target.clone());
            outcomes.push(Outcome::Refused {
                target,
                error: "exceeded quota".to_owned(),
                reason: "Forbidden",
                wait: Duration::ZERO,
            });
            continue;
        }
        if let Some(key) = somebodys(api, &effect) {
            outcomes.push(match api.objects.contains_key(&key) {
                true => Outcome::Foreign(key, vec!["kubectl".to_owned()]),
                false => Outcome::Gone(key),
            });
            unwritten.extend(target);
            continue;
        }
        if let Effect::Compare(apply) = &effect {
            outcomes.extend(compared(apply, api.object(&apply.key)));
            continue;
        }
        let written = if let Effect::Apply(apply) = &effect { Some(apply.clone()) } else { None };
        if let Err(addresses) = api.take(effect) {
            outcomes.push(Outcome::Denied(addresses));
            unwritten.extend(target);
            continue;
        }
        match (written, &target) {
            (Some(apply), _) => {
                let object = api.object(&apply.key).expect("it was just written");
                if answered(&apply, object, &mut outcomes) == Went::Otherwise {
                    continue;
                }
            }
            (None, Some((key, _))) => outcomes.push(Outcome::Gone(key.clone())),
            (None, None) => {}
        }
        outcomes.extend(target.map(|target| Outcome::Took(target, content)));
    }
    conductor.done(Done { service, outcomes }, now);
    Some(steps)
}

/// The object that an effect checks, or that exists where it would create one.
fn somebodys(api: &Api, effect: &Effect) -> Option<ObjectKey> {
    match effect {
        Effect::Look(key) => Some(key.clone()),
        Effect::Apply(apply) if apply.over.is_none() && api.objects.contains_key(&apply.key) => {
            Some(apply.key.clone())
        }
        _ => None,
    }
}

pub(super) fn rounds(conductor: &mut Conductor, api: &mut Api, refuses: &str, now: Instant) -> Vec<String> {
    rounds_in(&setting(), conductor, api, refuses, now)
}

pub(super) fn rounds_in(
    setting: &Setting,
    conductor: &mut Conductor,
    api: &mut Api,
    refuses: &str,
    now: Instant,
) -> Vec<String> {
    let mut steps = Vec::new();
    while let Some(more) = round(conductor, api, setting, refuses, now) {
        steps.extend(more);
        assert!(steps.len() < 40, "it does not settle: {steps:#?}");
    }
    steps
}

pub(super) fn begin(api: &Api, sources: Sources, now: Instant) -> Conductor {
    let mut conductor = Conductor::new(now, Arc::default());
    for kind in [Kind::Import, Kind::Export, Kind::Service, Kind::Slice] {
        let observed = api.observed();
        let of_kind = observed.objects().filter(|(key, _)| key.kind == kind);
        let found = of_kind.map(|(key, seen)| (key.clone(), name("shop/web"), seen.clone())).collect();
        conductor.observe(WatchEvent::Listed(kind, found));
    }
    conductor.follow(sources);
    conductor
}

fn web() -> ServiceKey {
    name("shop/web")
}

fn ready(api: &Api) -> (String, String, String) {
    let ready = &api.objects[&key(Kind::Import, "web")]["status"]["conditions"][0];
    let text = |field: &str| ready[field].as_str().unwrap().to_owned();
    (text("status"), text("reason"), text("message"))
}

#[test]
fn an_import_whose_service_is_refused_says_so_and_the_own_export_is_judged() {
    let (mut api, now) = (Api::default(), Instant::now());
    let export = json!({ "metadata": {}, "spec": {} });
    api.others(&key(Kind::Export, "web"), export);
    let mut conductor = begin(&api, here_too(true, |_| {}), now);
    let steps = rounds(&mut conductor, &mut api, "make Service", now);
    assert!(steps.contains(&"apply ServiceExport status".to_owned()), "{steps:?}");
    let why =
        format!("the API server refuses Service shop/{}: exceeded quota", derived::name(&name("shop/web")));
    assert_eq!(ready(&api), ("False".to_owned(), "Failed".to_owned(), why));
    let tries = |steps: &[String]| steps.iter().filter(|s| *s == "make Service").count();
    assert_eq!(tries(&steps), 1, "{steps:?}");
    assert_eq!(conductor.told().2.map(|error| error.ends_with(": exceeded quota")), Some(true));

    let later = now + Duration::from_secs(60);
    assert!(conductor.wakes().is_some_and(|at| at < later));
    conductor.forgive(later);
    let steps = rounds(&mut conductor, &mut api, "nothing", later);
    assert_eq!(tries(&steps), 1, "{steps:?}");
    assert_eq!((ready(&api).0, conductor.told().2), ("True".to_owned(), None));
}

#[test]
fn an_import_that_is_never_made_is_a_trouble_and_its_own_export_says_why() {
    let (mut api, now) = (Api::default(), Instant::now());
    let export = key(Kind::Export, "web");
    api.others(&export, json!({ "metadata": {}, "spec": {} }));
    let mut conductor = begin(&api, here_too(true, |_| {}), now);
    rounds(&mut conductor, &mut api, "make ServiceImport", now);
    let why = "the API server refuses ServiceImport shop/web: exceeded quota";
    let troubles = BTreeMap::from([(web(), format!("the import is not ready: {why}"))]);
    assert_eq!(**conductor.troubles(), troubles);
    let said = |api: &Api| api.objects[&export]["status"]["conditions"][1].clone();
    assert_eq!((&said(&api)["reason"], &said(&api)["message"]), (&json!("Failed"), &json!(why)));
    assert_eq!(**begin(&api, here_too(true, |_| {}), now).troubles(), troubles, "another replica reads it");

    let later = now + Duration::from_secs(60);
    conductor.forgive(later);
    rounds(&mut conductor, &mut api, "nothing", later);
    assert_eq!(**conductor.troubles(), BTreeMap::new());
    assert_eq!(said(&api)["status"], json!("True"));
}

#[test]
fn what_was_not_told_is_told_once_what_it_says_is_written() {
    let (mut api, now) = (Api::default(), Instant::now());
    api.others(&key(Kind::Export, "web"), json!({ "metadata": {}, "spec": {} }));
    let mut conductor = begin(&api, here_too(true, |_| {}), now);
    rounds(&mut conductor, &mut api, "apply ServiceExport status", now);
    assert_eq!(api.told, []);
    let later = now + Duration::from_secs(60);
    conductor.forgive(later);
    rounds(&mut conductor, &mut api, "nothing", later);
    let told = ("ServiceExport shop/web".to_owned(), "Exported: other clusters that import it: 1".to_owned());
    assert_eq!(api.told, [told]);
}

#[test]
fn a_refused_slice_keeps_no_dead_endpoint_alive_and_takes_no_living_one_away() {
    let (mut api, now) = (Api::default(), Instant::now());
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut Learnt::default());
    assert_eq!(served(&api), ["east 10.1.0.1 http=8080 chosen", "west 10.2.0.1 http=8080 known"]);
    let mut conductor = begin(&api, here_too(false, |_| {}), now);
    rounds(&mut conductor, &mut api, "make EndpointSlice", now);
    assert_eq!(served(&api), ["west 10.2.0.1 http=8080 known"]);
    assert_eq!(ready(&api).1, "Failed");
    let later = now + Duration::from_secs(60);
    conductor.forgive(later);
    rounds(&mut conductor, &mut api, "nothing", later);
    assert_eq!(served(&api), ["west 10.2.0.1 http=8080 chosen"]);
    assert_eq!(ready(&api).1, "Ready");
}

#[test]
fn of_an_import_without_a_family_of_this_cluster_it_is_known_that_no_address_comes() {
    let now = Instant::now();
    let mut api = Api::default();
    let assigned = |conductor: &Conductor| {
        conductor.assigned().and_then(|all| all.get(&web()).map(|given| Given::clone(given)))
    };
    let unsupported = || sources(|web| web.ip_families = vec![V6]);
    let mut conductor = begin(&api, unsupported(), now);
    assert_eq!(assigned(&conductor), None, "nothing is known");
    rounds(&mut conductor, &mut api, "", now);
    assert_eq!(assigned(&conductor), Some(Given { settled: true, ..Given::default() }));
    let why = "the import is not ready: the service has IPv6 addresses, but Services of this cluster can only have IPv4";
    assert_eq!(conductor.troubles().get(&web()).map(String::as_str), Some(why), "no server knows it");
    conductor.follow(sources(|web| web.ip_families = vec![V6, V4]));
    rounds(&mut conductor, &mut api, "", now);
    assert_eq!(assigned(&conductor), Some(Given::so_far(vec!["10.96.0.1".parse().unwrap()])));
    assert_eq!(conductor.troubles().len(), 0);
}

#[test]
fn what_stands_in_the_way_of_an_import_is_a_trouble_in_every_replica() {
    let (mut api, now) = (Api::default(), Instant::now());
    let import = key(Kind::Import, "web");
    api.others(&import, json!({ "spec": { "type": "Headless", "ports": [] } }));
    let told = |conductor: &Conductor| conductor.troubles().get(&web()).cloned();
    let mut conductor = begin(&api, sources(|_| {}), now);
    let why = "ServiceImport shop/web was made by kubectl; it is not taken over: remove or rename it";
    let trouble = format!("the import is not ready: {why}");
    assert_eq!(told(&conductor).as_ref(), Some(&trouble), "though nothing was planned, let alone written");
    rounds(&mut conductor, &mut api, "", now);
    assert_eq!(api.told, [("ServiceImport shop/web".to_owned(), format!("ForeignObject: {why}"))]);
    conductor.follow(sources_of(vec![], &[]));
    assert_eq!(told(&conductor), None, "where it is not imported it is in nobody's way");
    conductor.follow(sources(|_| {}));
    assert_eq!(told(&conductor), Some(trouble));
    conductor.observe(WatchEvent::Gone(import));
    assert_eq!(told(&conductor), None);
}

#[test]
fn an_export_that_the_federation_refuses_is_a_trouble_in_every_replica() {
    let (mut api, now) = (Api::default(), Instant::now());
    api.others(&key(Kind::Export, "web"), json!({ "spec": {} }));
    let message = "the export grant \"a-*\" does not cover it".to_owned();
    let mut refused = here_too(true, |_| {});
    let refusal = Refusal { code: RefusalCode::Forbidden, message };
    refused.refused = Arc::new(BTreeMap::from([(name("shop/web"), refusal)]));
    let mut conductor = begin(&api, refused.clone(), now);
    rounds(&mut conductor, &mut api, "", now);
    let why = "the federation refuses the export: the export grant \"a-*\" does not cover it";
    let troubles = BTreeMap::from([(name("shop/web"), why.to_owned())]);
    assert_eq!(**conductor.troubles(), troubles);
    assert_eq!(**begin(&api, sources_of(vec![], &[]), now).troubles(), troubles, "another replica reads it");
    conductor.follow(here_too(true, |_| {}));
    rounds(&mut conductor, &mut api, "", now);
    assert_eq!(**conductor.troubles(), BTreeMap::new());
}
