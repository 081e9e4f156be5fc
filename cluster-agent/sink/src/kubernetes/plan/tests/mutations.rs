//! Tests for objects that admission mutates, and for old CRDs that lack fields.

use super::refused::{begin, rounds, rounds_in};
use super::*;
use crate::kubernetes::reconciler::Conductor;
use std::time::Duration;
use tokio::time::Instant;

/// An admission policy that sets `internalTrafficPolicy: Local` on every Service.
fn local(key: &ObjectKey, object: &mut Value) {
    if key.kind == Kind::Service {
        object["spec"]["internalTrafficPolicy"] = json!("Local");
    }
}

fn ready(api: &Api) -> [String; 3] {
    let ready = &api.objects[&key(Kind::Import, "web")]["status"]["conditions"][0];
    ["status", "reason", "message"].map(|field| ready[field].as_str().unwrap().to_owned())
}

fn derived_service() -> ObjectKey {
    key(Kind::Service, &derived::name(&name("shop/web")))
}

/// Runs for `seconds`. Returns how often the derived Service was written.
fn run(conductor: &mut Conductor, api: &mut Api, start: Instant, seconds: std::ops::Range<u64>) -> usize {
    let mut writes = 0;
    for second in seconds {
        let now = start + Duration::from_secs(second);
        conductor.forgive(now);
        let steps = rounds(conductor, api, "nothing", now);
        writes += steps.iter().filter(|step| step.ends_with(" Service")).count();
    }
    writes
}

#[test]
fn what_a_policy_changes_is_tried_a_few_times_and_told_until_the_policy_is_gone() {
    let (mut api, start) = (Api::default(), Instant::now());
    api.policy = Some(local);
    let mut conductor = begin(&api, sources(|_| {}), start);
    let writes = run(&mut conductor, &mut api, start, 0..600);
    assert!((5..60).contains(&writes), "{writes} in ten minutes");
    let why = format!(
        "a webhook or an admission policy of this cluster changes {}: spec.internalTrafficPolicy is \"Local\" instead of \
         \"Cluster\"; exempt objects with the label app.kubernetes.io/managed-by=sealane-agent from it",
        derived_service()
    );
    assert_eq!(ready(&api), ["False".to_owned(), "Failed".to_owned(), why.clone()]);
    let told: BTreeSet<&(String, String)> = api.told.iter().collect();
    assert_eq!(told, [&("ServiceImport shop/web".to_owned(), format!("Failed: {why}"))].into());
    let trouble = format!("the import is not ready: {why}");
    assert_eq!(conductor.troubles().get(&name("shop/web")), Some(&trouble));
    assert_eq!(conductor.told().2, Some(why));

    // The exporter's changes are still written meanwhile.
    let now = start + Duration::from_secs(600);
    conductor.follow(sources(|web| web.session_affinity = SessionAffinity::ClientIp));
    rounds(&mut conductor, &mut api, "nothing", now);
    assert_eq!(api.objects[&derived_service()]["spec"]["sessionAffinity"], json!("ClientIP"));

    api.policy = None;
    run(&mut conductor, &mut api, start, 601..670);
    assert_eq!(api.objects[&derived_service()]["spec"]["internalTrafficPolicy"], json!("Cluster"));
    assert_eq!((ready(&api)[0].as_str(), conductor.told().2), ("True", None));
    assert_eq!(conductor.troubles().len(), 0);
}

#[test]
fn what_hinders_no_client_is_told_by_an_import_that_is_ready() {
    let policy = |key: &ObjectKey, object: &mut Value| {
        if key.kind == Kind::Service {
            object["metadata"]["labels"]["owner"] = json!("b");
        }
    };
    let (mut api, start) = (Api::default(), Instant::now());
    api.policy = Some(policy);
    let mut conductor = begin(&api, sources(|_| {}), start);
    let labels = BTreeMap::from([("owner".to_owned(), "a".to_owned())]);
    let setting = Setting { marks: Marks { labels, ..Marks::default() }, ..setting() };
    rounds_in(&setting, &mut conductor, &mut api, "nothing", start);
    let [status, _, message] = ready(&api);
    assert_eq!(status, "True");
    assert!(message.contains("metadata.labels.owner is \"b\" instead of \"a\""), "{message}");
    assert_eq!(conductor.troubles().len(), 0);
}

#[test]
fn an_import_without_conditions_is_spoken_for_by_events_and_troubles() {
    let (mut api, now) = (Api::default(), Instant::now());
    let mut setting = setting();
    setting.missing.status.insert("conditions");
    let mut conductor = begin(&api, sources(|_| {}), now);
    rounds_in(&setting, &mut conductor, &mut api, "make Service", now);
    let why = format!("the API server refuses {}: exceeded quota", derived_service());
    assert_eq!(api.objects[&key(Kind::Import, "web")]["status"]["conditions"], Value::Null);
    assert!(
        api.told.contains(&("ServiceImport shop/web".to_owned(), format!("Failed: {why}"))),
        "{:?}",
        api.told
    );
    let trouble = format!("the import is not ready: {why}");
    assert_eq!(conductor.troubles().get(&name("shop/web")), Some(&trouble));

    let later = now + Duration::from_secs(60);
    conductor.forgive(later);
    rounds_in(&setting, &mut conductor, &mut api, "nothing", later);
    assert_eq!(conductor.troubles().len(), 0);
}

#[test]
fn a_refused_status_is_a_trouble() {
    let (mut api, now) = (Api::default(), Instant::now());
    let mut conductor = begin(&api, sources(|_| {}), now);
    rounds(&mut conductor, &mut api, "apply ServiceImport status", now);
    let trouble = "the API server refuses the status of ServiceImport shop/web: exceeded quota";
    assert_eq!(conductor.troubles().get(&name("shop/web")).map(String::as_str), Some(trouble));
}

#[test]
fn what_others_own_of_a_derived_service_is_claimed_before_it_is_written_over() {
    let (mut api, sources) = (Api::default(), sources(|_| {}));
    settle(&mut api, &sources, &setting(), &mut Learnt::default());
    let service = api.objects.get_mut(&derived_service()).unwrap();
    service["spec"]["ports"][0]["port"] = json!(81);
    let fields = json!({ "f:spec": { "f:ports": { "k:{\"port\":81,\"protocol\":\"TCP\"}": { ".": {} } } } });
    let entry = json!({ "manager": "kubectl", "operation": "Update", "fieldsV1": fields });
    service["metadata"]["managedFields"].as_array_mut().unwrap().push(entry);
    let effects = plan_of(&api, &sources, &setting(), &Learnt::default());
    let [Effect::Apply(apply)] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!((&apply.key, apply.claims), (&derived_service(), true));
}
