//! Tests for objects that admission mutates, and for old CRDs that lack fields.

use super::refused::{begin, rounds, rounds_in};
use super::*;
use crate::kubernetes::reconciler::SinkReconciler;
use std::time::Duration;
use tokio::time::Instant;

/// An admission policy that sets `internalTrafficPolicy: Local` on every Service.
fn local(key: &ObjectKey, object: &mut Value) {
    if key.kind == SinkKind::Service {
        object["spec"]["internalTrafficPolicy"] = json!("Local");
    }
}

fn ready(api: &InMemoryApiServer) -> [String; 3] {
    let ready = &api.objects[&key(SinkKind::Import, "web")]["status"]["conditions"][0];
    ["status", "reason", "message"].map(|field| ready[field].as_str().unwrap().to_owned())
}

fn derived_service() -> ObjectKey {
    key(SinkKind::Service, &derived::name(&name("shop/web")))
}

/// Runs for `seconds`. Returns how often the derived Service was written.
fn run(
    reconciler: &mut SinkReconciler,
    api: &mut InMemoryApiServer,
    start: Instant,
    seconds: std::ops::Range<u64>,
) -> usize {
    let mut writes = 0;
    for second in seconds {
        let now = start + Duration::from_secs(second);
        reconciler.requeue_due(now);
        let steps = rounds(reconciler, api, "nothing", now);
        writes += steps.iter().filter(|step| step.ends_with(" Service")).count();
    }
    writes
}

#[test]
fn mutated_object_is_retried_and_reported_until_policy_is_gone() {
    let (mut api, start) = (InMemoryApiServer::default(), Instant::now());
    api.policy = Some(local);
    let mut reconciler = begin(&api, sources(|_| {}), start);
    let writes = run(&mut reconciler, &mut api, start, 0..600);
    assert!((5..60).contains(&writes), "{writes} in ten minutes");
    let why = format!(
        "a webhook or an admission policy of this cluster changes {}: spec.internalTrafficPolicy is \"Local\" instead of \
         \"Cluster\"; exempt objects with the label app.kubernetes.io/managed-by=sealane-agent from it",
        derived_service()
    );
    assert_eq!(ready(&api), ["False".to_owned(), "Failed".to_owned(), why.clone()]);
    let events: BTreeSet<&(String, String)> = api.events.iter().collect();
    assert_eq!(events, [&("ServiceImport shop/web".to_owned(), format!("Failed: {why}"))].into());
    let error = format!("the import is not ready: {why}");
    assert_eq!(reconciler.service_errors().get(&name("shop/web")), Some(&error));
    assert_eq!(reconciler.status().2, Some(why));

    // The exporter's changes are still written while the mutated object is in backoff.
    let now = start + Duration::from_secs(600);
    reconciler.update_sources(sources(|web| web.session_affinity = SessionAffinity::ClientIp));
    rounds(&mut reconciler, &mut api, "nothing", now);
    assert_eq!(api.objects[&derived_service()]["spec"]["sessionAffinity"], json!("ClientIP"));

    api.policy = None;
    run(&mut reconciler, &mut api, start, 601..670);
    assert_eq!(api.objects[&derived_service()]["spec"]["internalTrafficPolicy"], json!("Cluster"));
    assert_eq!((ready(&api)[0].as_str(), reconciler.status().2), ("True", None));
    assert_eq!(reconciler.service_errors().len(), 0);
}

#[test]
fn minor_drift_is_reported_on_a_ready_import() {
    let policy = |key: &ObjectKey, object: &mut Value| {
        if key.kind == SinkKind::Service {
            object["metadata"]["labels"]["owner"] = json!("b");
        }
    };
    let (mut api, start) = (InMemoryApiServer::default(), Instant::now());
    api.policy = Some(policy);
    let mut reconciler = begin(&api, sources(|_| {}), start);
    let labels = BTreeMap::from([("owner".to_owned(), "a".to_owned())]);
    let setting = PlanContext {
        extra_metadata: ExtraServiceMetadata { labels, ..ExtraServiceMetadata::default() },
        ..setting()
    };
    rounds_in(&setting, &mut reconciler, &mut api, "nothing", start);
    let [status, _, message] = ready(&api);
    assert_eq!(status, "True");
    assert!(message.contains("metadata.labels.owner is \"b\" instead of \"a\""), "{message}");
    assert_eq!(reconciler.service_errors().len(), 0);
}

#[test]
fn import_without_conditions_reports_through_events_and_errors() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let mut setting = setting();
    setting.missing.status.insert("conditions");
    let mut reconciler = begin(&api, sources(|_| {}), now);
    rounds_in(&setting, &mut reconciler, &mut api, "make Service", now);
    let why = format!("the API server refuses {}: exceeded quota", derived_service());
    assert_eq!(api.objects[&key(SinkKind::Import, "web")]["status"]["conditions"], Value::Null);
    assert!(
        api.events.contains(&("ServiceImport shop/web".to_owned(), format!("Failed: {why}"))),
        "{:?}",
        api.events
    );
    let error = format!("the import is not ready: {why}");
    assert_eq!(reconciler.service_errors().get(&name("shop/web")), Some(&error));

    let later = now + Duration::from_secs(60);
    reconciler.requeue_due(later);
    rounds_in(&setting, &mut reconciler, &mut api, "nothing", later);
    assert_eq!(reconciler.service_errors().len(), 0);
}

#[test]
fn rejected_status_is_a_service_error() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let mut reconciler = begin(&api, sources(|_| {}), now);
    rounds(&mut reconciler, &mut api, "apply ServiceImport status", now);
    let error = "the API server refuses the status of ServiceImport shop/web: exceeded quota";
    assert_eq!(reconciler.service_errors().get(&name("shop/web")).map(String::as_str), Some(error));
}

#[test]
fn foreign_fields_of_derived_service_are_claimed_before_overwrite() {
    let (mut api, sources) = (InMemoryApiServer::default(), sources(|_| {}));
    settle(&mut api, &sources, &setting(), &mut WriteFeedback::default());
    let service = api.objects.get_mut(&derived_service()).unwrap();
    service["spec"]["ports"][0]["port"] = json!(81);
    let fields = json!({ "f:spec": { "f:ports": { "k:{\"port\":81,\"protocol\":\"TCP\"}": { ".": {} } } } });
    let entry = json!({ "manager": "kubectl", "operation": "Update", "fieldsV1": fields });
    service["metadata"]["managedFields"].as_array_mut().unwrap().push(entry);
    let effects = plan_of(&api, &sources, &setting(), &WriteFeedback::default());
    let [SinkEffect::Apply(apply)] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!((&apply.key, apply.claims_fields), (&derived_service(), true));
}
