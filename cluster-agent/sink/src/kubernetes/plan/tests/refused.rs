//! Tests for how the reconciler and the planner handle rejected writes.

use super::super::super::writer::{
    EffectFlow, EffectOutcome, ReconcileResult, compared, handle_apply_response,
};
use super::*;
use crate::kubernetes::cache::reflector::SinkWatchEvent;
use crate::kubernetes::reconciler::SinkReconciler;
use sealane_agent_model::proxy_config::AssignedAddresses;
use std::time::Duration;
use tokio::time::Instant;

/// Feeds an object's current state to the reconciler.
pub(super) fn observe_object(reconciler: &mut SinkReconciler, api: &InMemoryApiServer, key: &ObjectKey) {
    let observed = api.observed();
    let found = observed.get(key).map(|seen| (key.clone(), name("shop/web"), seen.clone()));
    reconciler.observe(match found {
        Some(found) => SinkWatchEvent::Put(Box::new(found)),
        None => SinkWatchEvent::Deleted(key.clone()),
    });
}

/// Plans and runs the API server actions of the next service. Those whose verb and kind match `refuses` are rejected, as an
/// API server would.
pub(super) fn round(
    reconciler: &mut SinkReconciler,
    api: &mut InMemoryApiServer,
    setting: &PlanContext,
    refuses: &str,
    now: Instant,
) -> Option<Vec<String>> {
    let (service, effects) = reconciler.next(setting, now)?;
    let (mut outcomes, mut steps, mut unwritten) = (Vec::new(), Vec::new(), BTreeSet::new());
    for effect in effects {
        let (target, content) = (effect.target(), effect.content());
        if effect.waits_for(&unwritten) {
            continue;
        }
        steps.push(short(&effect));
        if let (true, Some(target)) = (short(&effect) == refuses, target.clone()) {
            unwritten.insert(target.clone());
            outcomes.push(EffectOutcome::Refused {
                target,
                error: "exceeded quota".to_owned(),
                reason: "Forbidden",
                wait: Duration::ZERO,
            });
            continue;
        }
        if let Some(key) = conflicting_object(api, &effect) {
            outcomes.push(match api.objects.contains_key(&key) {
                true => EffectOutcome::Unmanaged(key, vec!["kubectl".to_owned()]),
                false => EffectOutcome::Deleted(key),
            });
            unwritten.extend(target);
            continue;
        }
        if let SinkEffect::Compare(apply) = &effect {
            outcomes.extend(compared(apply, api.object(&apply.key)));
            continue;
        }
        let written = if let SinkEffect::Apply(apply) = &effect { Some(apply.clone()) } else { None };
        if let Err(addresses) = api.execute(effect) {
            outcomes.push(EffectOutcome::AddressDenied(addresses));
            unwritten.extend(target);
            continue;
        }
        match (written, &target) {
            (Some(apply), _) => {
                let object = api.object(&apply.key).expect("it was just written");
                if handle_apply_response(&apply, object, &mut outcomes) == EffectFlow::Mutated {
                    continue;
                }
            }
            (None, Some((key, _))) => outcomes.push(EffectOutcome::Deleted(key.clone())),
            (None, None) => {}
        }
        outcomes.extend(target.map(|target| EffectOutcome::Written(target, content)));
    }
    reconciler.on_done(ReconcileResult { service, outcomes }, now);
    Some(steps)
}

/// The key of an object that may conflict with a desired one: the object that `effect` rechecks, or an existing object with
/// the key that `effect` would create.
fn conflicting_object(api: &InMemoryApiServer, effect: &SinkEffect) -> Option<ObjectKey> {
    match effect {
        SinkEffect::CheckUnmanaged(key) => Some(key.clone()),
        SinkEffect::Apply(apply)
            if apply.resource_version.is_none() && api.objects.contains_key(&apply.key) =>
        {
            Some(apply.key.clone())
        }
        _ => None,
    }
}

pub(super) fn rounds(
    reconciler: &mut SinkReconciler,
    api: &mut InMemoryApiServer,
    refuses: &str,
    now: Instant,
) -> Vec<String> {
    rounds_in(&setting(), reconciler, api, refuses, now)
}

pub(super) fn rounds_in(
    setting: &PlanContext,
    reconciler: &mut SinkReconciler,
    api: &mut InMemoryApiServer,
    refuses: &str,
    now: Instant,
) -> Vec<String> {
    let mut steps = Vec::new();
    while let Some(more) = round(reconciler, api, setting, refuses, now) {
        steps.extend(more);
        assert!(steps.len() < 40, "it does not settle: {steps:#?}");
    }
    steps
}

pub(super) fn begin(api: &InMemoryApiServer, sources: DesiredInputs, now: Instant) -> SinkReconciler {
    let mut reconciler = SinkReconciler::new(now, Arc::default());
    for kind in [SinkKind::Import, SinkKind::Export, SinkKind::Service, SinkKind::Slice] {
        let observed = api.observed();
        let of_kind = observed.objects().filter(|(key, _)| key.kind == kind);
        let found = of_kind.map(|(key, seen)| (key.clone(), name("shop/web"), seen.clone())).collect();
        reconciler.observe(SinkWatchEvent::Listed(kind, found));
    }
    reconciler.update_sources(sources);
    reconciler
}

fn web() -> ServiceKey {
    name("shop/web")
}

fn ready(api: &InMemoryApiServer) -> (String, String, String) {
    let ready = &api.objects[&key(SinkKind::Import, "web")]["status"]["conditions"][0];
    let text = |field: &str| ready[field].as_str().unwrap().to_owned();
    (text("status"), text("reason"), text("message"))
}

#[test]
fn rejected_service_is_reported_and_export_still_gets_conditions() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let export = json!({ "metadata": {}, "spec": {} });
    api.create_foreign(&key(SinkKind::Export, "web"), export);
    let mut reconciler = begin(&api, here_too(true, |_| {}), now);
    let steps = rounds(&mut reconciler, &mut api, "make Service", now);
    assert!(steps.contains(&"apply ServiceExport status".to_owned()), "{steps:?}");
    let why =
        format!("the API server refuses Service shop/{}: exceeded quota", derived::name(&name("shop/web")));
    assert_eq!(ready(&api), ("False".to_owned(), "Failed".to_owned(), why));
    let tries = |steps: &[String]| steps.iter().filter(|s| *s == "make Service").count();
    assert_eq!(tries(&steps), 1, "{steps:?}");
    assert_eq!(reconciler.status().2.map(|error| error.ends_with(": exceeded quota")), Some(true));

    let later = now + Duration::from_secs(60);
    assert!(reconciler.next_wakeup().is_some_and(|at| at < later));
    reconciler.requeue_due(later);
    let steps = rounds(&mut reconciler, &mut api, "nothing", later);
    assert_eq!(tries(&steps), 1, "{steps:?}");
    assert_eq!((ready(&api).0, reconciler.status().2), ("True".to_owned(), None));
}

#[test]
fn rejected_import_is_a_service_error_and_shown_on_the_export() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let export = key(SinkKind::Export, "web");
    api.create_foreign(&export, json!({ "metadata": {}, "spec": {} }));
    let mut reconciler = begin(&api, here_too(true, |_| {}), now);
    rounds(&mut reconciler, &mut api, "make ServiceImport", now);
    let why = "the API server refuses ServiceImport shop/web: exceeded quota";
    let troubles = BTreeMap::from([(web(), format!("the import is not ready: {why}"))]);
    assert_eq!(**reconciler.service_errors(), troubles);
    let condition = |api: &InMemoryApiServer| api.objects[&export]["status"]["conditions"][1].clone();
    assert_eq!((&condition(&api)["reason"], &condition(&api)["message"]), (&json!("Failed"), &json!(why)));
    assert_eq!(
        **begin(&api, here_too(true, |_| {}), now).service_errors(),
        troubles,
        "another replica reads it"
    );

    let later = now + Duration::from_secs(60);
    reconciler.requeue_due(later);
    rounds(&mut reconciler, &mut api, "nothing", later);
    assert_eq!(**reconciler.service_errors(), BTreeMap::new());
    assert_eq!(condition(&api)["status"], json!("True"));
}

#[test]
fn deferred_event_is_recorded_after_its_status_is_written() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    api.create_foreign(&key(SinkKind::Export, "web"), json!({ "metadata": {}, "spec": {} }));
    let mut reconciler = begin(&api, here_too(true, |_| {}), now);
    rounds(&mut reconciler, &mut api, "apply ServiceExport status", now);
    assert_eq!(api.events, []);
    let later = now + Duration::from_secs(60);
    reconciler.requeue_due(later);
    rounds(&mut reconciler, &mut api, "nothing", later);
    let event =
        ("ServiceExport shop/web".to_owned(), "Exported: other clusters that import it: 1".to_owned());
    assert_eq!(api.events, [event]);
}

#[test]
fn rejected_slice_keeps_no_dead_endpoint_and_removes_no_live_one() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut WriteFeedback::default());
    assert_eq!(served(&api), ["east 10.1.0.1 http=8080 chosen", "west 10.2.0.1 http=8080 known"]);
    let mut reconciler = begin(&api, here_too(false, |_| {}), now);
    rounds(&mut reconciler, &mut api, "make EndpointSlice", now);
    assert_eq!(served(&api), ["west 10.2.0.1 http=8080 known"]);
    assert_eq!(ready(&api).1, "Failed");
    let later = now + Duration::from_secs(60);
    reconciler.requeue_due(later);
    rounds(&mut reconciler, &mut api, "nothing", later);
    assert_eq!(served(&api), ["west 10.2.0.1 http=8080 chosen"]);
    assert_eq!(ready(&api).1, "Ready");
}

#[test]
fn import_with_unsupported_family_has_final_empty_addresses() {
    let now = Instant::now();
    let mut api = InMemoryApiServer::default();
    let assigned = |reconciler: &SinkReconciler| {
        reconciler.assigned().and_then(|all| all.get(&web()).map(|given| AssignedAddresses::clone(given)))
    };
    let unsupported = || sources(|web| web.ip_families = vec![V6]);
    let mut reconciler = begin(&api, unsupported(), now);
    assert_eq!(assigned(&reconciler), None, "nothing is known");
    rounds(&mut reconciler, &mut api, "", now);
    assert_eq!(
        assigned(&reconciler),
        Some(AssignedAddresses { settled: true, ..AssignedAddresses::default() })
    );
    let why = "the import is not ready: the service has IPv6 addresses, but Services of this cluster can only have IPv4";
    assert_eq!(reconciler.service_errors().get(&web()).map(String::as_str), Some(why), "no server knows it");
    reconciler.update_sources(sources(|web| web.ip_families = vec![V6, V4]));
    rounds(&mut reconciler, &mut api, "", now);
    assert_eq!(
        assigned(&reconciler),
        Some(AssignedAddresses::provisional(vec!["10.96.0.1".parse().unwrap()]))
    );
    assert_eq!(reconciler.service_errors().len(), 0);
}

#[test]
fn blocked_import_is_a_service_error_in_every_replica() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let import = key(SinkKind::Import, "web");
    api.create_foreign(&import, json!({ "spec": { "type": "Headless", "ports": [] } }));
    let service_error = |reconciler: &SinkReconciler| reconciler.service_errors().get(&web()).cloned();
    let mut reconciler = begin(&api, sources(|_| {}), now);
    let why = "ServiceImport shop/web was made by kubectl; it is not taken over: remove or rename it";
    let error = format!("the import is not ready: {why}");
    assert_eq!(
        service_error(&reconciler).as_ref(),
        Some(&error),
        "though nothing was planned, let alone written"
    );
    rounds(&mut reconciler, &mut api, "", now);
    assert_eq!(api.events, [("ServiceImport shop/web".to_owned(), format!("ForeignObject: {why}"))]);
    reconciler.update_sources(sources_of(vec![], &[]));
    assert_eq!(service_error(&reconciler), None, "it conflicts with nothing where it is not imported");
    reconciler.update_sources(sources(|_| {}));
    assert_eq!(service_error(&reconciler), Some(error));
    reconciler.observe(SinkWatchEvent::Deleted(import));
    assert_eq!(service_error(&reconciler), None);
}

#[test]
fn export_rejected_by_federation_is_a_service_error_in_every_replica() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    api.create_foreign(&key(SinkKind::Export, "web"), json!({ "spec": {} }));
    let message = "the export grant \"a-*\" does not cover it".to_owned();
    let mut refused = here_too(true, |_| {});
    let refusal = Refusal { code: RefusalCode::Forbidden, message };
    refused.refused = Arc::new(BTreeMap::from([(name("shop/web"), refusal)]));
    let mut reconciler = begin(&api, refused.clone(), now);
    rounds(&mut reconciler, &mut api, "", now);
    let why = "the federation refuses the export: the export grant \"a-*\" does not cover it";
    let troubles = BTreeMap::from([(name("shop/web"), why.to_owned())]);
    assert_eq!(**reconciler.service_errors(), troubles);
    assert_eq!(
        **begin(&api, sources_of(vec![], &[]), now).service_errors(),
        troubles,
        "another replica reads it"
    );
    reconciler.update_sources(here_too(true, |_| {}));
    rounds(&mut reconciler, &mut api, "", now);
    assert_eq!(**reconciler.service_errors(), BTreeMap::new());
}
