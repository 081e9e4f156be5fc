mod adopted;
mod api;
mod conflicts;
mod denied;
mod families;
mod foreign_objects;
mod mutations;
mod networks;
mod reconnect;
mod refused;
mod restored;

use super::*;
use crate::kubernetes::objects::slices::KUBE_PROXY_SERVICE_LABEL;
use api::InMemoryApiServer;
use sealane_agent_model::catalog::{LocalCatalog, endpoint_id};
use sealane_agent_model::desired::{ExportVersion, ReconcileKey};
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::proxy_config::testing::{
    ConfigTestState, catalog, exported, held, import, name, port, shard,
};
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::Locality;
use sealane_core::model::service::{
    InternalTrafficPolicy, Port, SessionAffinity, TRAFFIC_POLICY_ANNOTATION, Tier, TrafficPolicy,
};
use sealane_core::reply::{Refusal, RefusalCode};
use sealane_core::view::{
    Candidate, CandidateRoute, Conflict, ConflictField, ExportStatus, Import, UnreachableReason, ViewItem,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fixed test time, 2026-01-02T03:04:05Z.
const NOW: Millis = Millis(1_767_323_045_000);
const V4: IpFamily = IpFamily::V4;
const V6: IpFamily = IpFamily::V6;

fn setting() -> PlanContext {
    PlanContext {
        cluster: name("east"),
        families: vec![V4],
        versions: McsApiVersions { imports: "v1beta1", exports: "v1beta1" },
        missing: UnsupportedFields::default(),
        federation: FederationId([7; 16]),
        revision: Revision { generation: 1, index: 7 },
        changed: Revision { generation: 1, index: 7 },
        now: NOW,
        extra_metadata: ExtraServiceMetadata::default(),
        gateways: KnownGateways::default(),
        address_budget: 512,
        awaits_proxies: false,
    }
}

fn at(cluster: &str, address: &str, ports: &[(&str, u16)]) -> Candidate {
    let path = CandidateRoute::Direct {
        id: endpoint_id(address),
        address: address.parse().unwrap(),
        ports: ports.iter().map(|(n, p)| (name(n), *p)).collect(),
        locality: Locality::default(),
        spiffe_id: Some(SpiffeId::parse("spiffe://west.fed/ns/shop/sa/web").unwrap()),
        inbound_port: Some(15008),
        hostname: None,
        stray: false,
    };
    let tier = if cluster == "east" { Tier::Local } else { Tier::Remote };
    Candidate { draining: false, cluster: name(cluster), tier, path }
}

fn sources_of(
    items: Vec<ViewItem>,
    shards: &[(&str, sealane_agent_model::catalog::ExportShard)],
) -> DesiredInputs {
    let mut world = ConfigTestState::new(held(7, items), catalog(shards));
    let common = Arc::new(world.build(&SharedProxyConfig::default()));
    DesiredInputs {
        common,
        exports: world.held.items.clone(),
        refused: Arc::default(),
        confirmed: ExportVersion::all(&world.catalog.shards),
    }
}

/// Builds planner inputs for a service that only other clusters export.
fn sources(change: impl FnOnce(&mut Import)) -> DesiredInputs {
    let mut web = Import::clone(&import("shop/web", vec![at("west", "10.2.0.1", &[("http", 8080)])]));
    web.ip_families = vec![V4];
    change(&mut web);
    sources_of(vec![ViewItem::Import(Arc::new(web))], &[])
}

fn plan_of(
    api: &InMemoryApiServer,
    sources: &DesiredInputs,
    setting: &PlanContext,
    feedback: &WriteFeedback,
) -> Vec<SinkEffect> {
    plan(sources, setting, &name("shop/web"), &api.service_objects("shop/web"), feedback)
}

/// Plans and executes API server actions until no write is left. Returns a short description of each action.
fn settle(
    api: &mut InMemoryApiServer,
    sources: &DesiredInputs,
    setting: &PlanContext,
    feedback: &mut WriteFeedback,
) -> Vec<String> {
    let mut steps = Vec::new();
    for _ in 0..10 {
        let effects = plan_of(api, sources, setting, feedback);
        if !effects.iter().any(|e| {
            !matches!(e, SinkEffect::CheckUnmanaged(_) | SinkEffect::Compare(_) | SinkEffect::RecordEvent(_))
        }) {
            return steps;
        }
        for effect in effects {
            steps.push(short(&effect));
            if let Err(in_use) = api.execute(effect) {
                feedback.taken_addresses = Some(in_use);
                break;
            }
        }
    }
    panic!("it does not settle: {steps:#?}");
}

fn short(effect: &SinkEffect) -> String {
    match effect {
        SinkEffect::Apply(apply) => {
            let verb = if apply.resource_version.is_none() { "make" } else { "apply" };
            let kind = apply.key.kind.as_str();
            if apply.part == ObjectPart::Status {
                format!("{verb} {kind} status")
            } else {
                format!("{verb} {kind}")
            }
        }
        SinkEffect::Delete { key, .. } => format!("delete {}", key.kind.as_str()),
        SinkEffect::Release(key) => format!("release {}", key.kind.as_str()),
        SinkEffect::CheckUnmanaged(key) => format!("look at {}", key.kind.as_str()),
        SinkEffect::Compare(apply) => format!("compare {}", apply.key.kind.as_str()),
        SinkEffect::RecordEvent(note) => format!("tell {}", note.reason),
    }
}

fn key(kind: SinkKind, object: &str) -> ObjectKey {
    ObjectKey { kind, namespace: name("shop"), name: object.to_owned() }
}

/// An object without the fields that the API server adds.
fn plain(object: &Value) -> Value {
    let mut object = object.clone();
    for field in ["managedFields", "resourceVersion", "uid", "generation", "namespace"] {
        object["metadata"].as_object_mut().unwrap().remove(field);
    }
    object
}

fn slices_of(api: &InMemoryApiServer) -> Vec<Value> {
    api.objects.iter().filter(|(key, _)| key.kind == SinkKind::Slice).map(|(_, slice)| plain(slice)).collect()
}

/// Describes each slice: its cluster, addresses and ports, and whether kube-proxy may use it.
fn served(api: &InMemoryApiServer) -> Vec<String> {
    let mut served: Vec<String> = slices_of(api)
        .iter()
        .map(|slice| {
            let labels = &slice["metadata"]["labels"];
            let cluster = labels["multicluster.kubernetes.io/source-cluster"].as_str().unwrap();
            let addresses: Vec<&str> = slice["endpoints"]
                .as_array()
                .unwrap()
                .iter()
                .map(|e| e["addresses"][0].as_str().unwrap())
                .collect();
            let ports: Vec<String> = slice["ports"]
                .as_array()
                .unwrap()
                .iter()
                .map(|p| format!("{}={}", p["name"].as_str().unwrap(), p["port"]))
                .collect();
            let chosen = if labels[KUBE_PROXY_SERVICE_LABEL].as_str().unwrap().starts_with("derived-") {
                "chosen"
            } else {
                "known"
            };
            format!("{cluster} {} {} {chosen}", addresses.join("+"), ports.join("+"))
        })
        .collect();
    served.sort();
    served
}

#[test]
#[allow(clippy::too_many_lines)] // the test spells out whole objects
fn import_service_and_slices_match_expected_objects() {
    let mut api = InMemoryApiServer::default();
    let sources = sources(|web| {
        web.session_affinity = SessionAffinity::ClientIp;
        web.session_affinity_timeout_s = Some(10);
        web.traffic_distribution = Some("PreferSameZone".to_owned());
        web.labels = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
    });
    let steps = settle(&mut api, &sources, &setting(), &mut WriteFeedback::default());
    assert_eq!(
        steps,
        [
            "make ServiceImport",
            "make Service",
            "apply ServiceImport status",
            "apply ServiceImport",
            "make EndpointSlice",
            "apply ServiceImport status",
        ]
    );
    let derived = derived::name(&name("shop/web"));
    let uid = |kind, object: &str| api.objects[&key(kind, object)]["metadata"]["uid"].clone();
    let import = plain(&api.objects[&key(SinkKind::Import, "web")]);
    let expected = json!({
        "apiVersion": "multicluster.x-k8s.io/v1beta1",
        "kind": "ServiceImport",
        "metadata": {
            "name": "web",
            "labels": { "app.kubernetes.io/managed-by": "sealane-agent", "team": "a" },
            "annotations": {
                "multicluster.kubernetes.io/derived-service": derived,
                "sealane.dev/federation": "07070707070707070707070707070707",
                "sealane.dev/revision": "1.7",
            },
        },
        "spec": {
            "type": "ClusterSetIP",
            "ports": [{ "name": "http", "protocol": "TCP", "port": 80 }],
            "ips": ["10.96.0.1"],
            "ipFamilies": ["IPv4"],
            "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": { "clientIP": { "timeoutSeconds": 10 } },
            "internalTrafficPolicy": "Cluster",
            "trafficDistribution": "PreferSameZone",
        },
        "status": {
            "clusters": [{ "cluster": "west" }],
            "conditions": [{
                "type": "Ready", "status": "True", "observedGeneration": 2, "reason": "Ready",
                "lastTransitionTime": "2026-01-02T03:04:05Z", "message": "exported by west",
            }],
            "endpointSliceObjects": "Present",
        },
    });
    assert_eq!(import, expected);
    let service = plain(&api.objects[&key(SinkKind::Service, &derived)]);
    let expected = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": derived,
            "labels": {
                "app.kubernetes.io/managed-by": "sealane-agent",
                "multicluster.kubernetes.io/service-name": "web",
            },
            "annotations": {
                "sealane.dev/federation": "07070707070707070707070707070707", "sealane.dev/revision": "1.7",
            },
            "ownerReferences": [{
                "apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceImport", "name": "web",
                "uid": uid(SinkKind::Import, "web"),
            }],
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": "10.96.0.1",
            "clusterIPs": ["10.96.0.1"],
            "ports": [{ "name": "http", "protocol": "TCP", "port": 80 }],
            "ipFamilies": ["IPv4"],
            "ipFamilyPolicy": "SingleStack",
            "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": { "clientIP": { "timeoutSeconds": 10 } },
            "internalTrafficPolicy": "Cluster",
            "trafficDistribution": "PreferClose",
        },
    });
    assert_eq!(service, expected);
    let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
    let expected = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": slice["metadata"]["name"],
            "labels": {
                "endpointslice.kubernetes.io/managed-by": "sealane-agent",
                "kubernetes.io/service-name": derived,
                "multicluster.kubernetes.io/service-name": "web",
                "multicluster.kubernetes.io/source-cluster": "west",
            },
            "annotations": {
                "sealane.dev/federation": "07070707070707070707070707070707", "sealane.dev/revision": "1.7",
            },
            "ownerReferences": [{
                "apiVersion": "v1", "kind": "Service", "name": derived, "uid": uid(SinkKind::Service, &derived),
            }],
        },
        "addressType": "IPv4",
        "endpoints": [{ "addresses": ["10.2.0.1"], "conditions": { "ready": true } }],
        "ports": [{ "name": "http", "port": 8080, "protocol": "TCP" }],
    });
    assert_eq!(*slice, expected);
    let later = PlanContext { revision: Revision { generation: 1, index: 9 }, ..setting() };
    let plan = plan_of(&api, &sources, &later, &WriteFeedback::default());
    assert_eq!(plan, [], "a revision alone changes no object");
}

#[test]
fn stale_objects_are_deleted_and_unmanaged_ones_stay() {
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &sources(|_| {}), &setting(), &mut WriteFeedback::default());
    let mut theirs =
        json!({ "metadata": { "labels": { "multicluster.kubernetes.io/service-name": "web" } } });
    theirs["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] = json!("sealane-agent");
    api.create_foreign(&key(SinkKind::Slice, "theirs"), theirs);
    let gone = sources_of(vec![], &[]);
    let older = PlanContext { revision: Revision { generation: 1, index: 6 }, ..setting() };
    assert_eq!(
        plan_of(&api, &gone, &older, &WriteFeedback::default()),
        [],
        "it was written at a higher revision"
    );
    let steps = settle(&mut api, &gone, &setting(), &mut WriteFeedback::default());
    assert_eq!(steps, ["delete ServiceImport", "delete Service", "delete EndpointSlice"]);
    assert_eq!(api.objects.keys().map(|k| k.name.as_str()).collect::<Vec<_>>(), ["theirs"]);
}

#[test]
fn a_revision_of_another_federation_is_older_whatever_its_number() {
    let mut api = InMemoryApiServer::default();
    let (key, annotation) = (key(SinkKind::Import, "web"), "sealane.dev/federation");
    settle(&mut api, &sources(|_| {}), &setting(), &mut WriteFeedback::default());
    let joined = PlanContext {
        federation: FederationId([8; 16]),
        revision: Revision { generation: 1, index: 2 },
        ..setting()
    };
    settle(&mut api, &sources(|_| {}), &joined, &mut WriteFeedback::default());
    assert_eq!(
        api.objects[&key]["metadata"]["annotations"][annotation],
        json!(joined.federation.to_string())
    );
    settle(&mut api, &sources_of(vec![], &[]), &setting(), &mut WriteFeedback::default());
    assert_eq!(api.objects.keys().filter(|key| key.kind == SinkKind::Import).count(), 0);

    // An object written by an older agent version has no federation annotation. Its revision counts as this federation's, so
    // only a replica that has reached that revision rewrites it.
    settle(&mut api, &sources(|_| {}), &setting(), &mut WriteFeedback::default());
    let annotations = api.objects.get_mut(&key).unwrap()["metadata"]["annotations"].as_object_mut().unwrap();
    annotations.remove(annotation);
    let older = PlanContext { revision: Revision { generation: 1, index: 6 }, ..setting() };
    assert_eq!(plan_of(&api, &sources(|_| {}), &older, &WriteFeedback::default()), []);
    settle(&mut api, &sources(|_| {}), &setting(), &mut WriteFeedback::default());
    assert_eq!(
        api.objects[&key]["metadata"]["annotations"][annotation],
        json!(setting().federation.to_string())
    );
}

#[test]
fn an_object_of_a_higher_revision_is_not_overwritten() {
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &sources(|_| {}), &setting(), &mut WriteFeedback::default());
    let older = PlanContext { revision: Revision { generation: 1, index: 6 }, ..setting() };
    let other = sources(|web| web.internal_traffic_policy = InternalTrafficPolicy::Local);
    assert_eq!(plan_of(&api, &other, &older, &WriteFeedback::default()), []);
    assert!(!plan_of(&api, &other, &setting(), &WriteFeedback::default()).is_empty());
}

#[test]
fn service_keeps_its_address_and_reports_before_getting_another() {
    let mut api = InMemoryApiServer::default();
    let (sources, mut feedback) = (sources(|_| {}), WriteFeedback::default());
    settle(&mut api, &sources, &setting(), &mut feedback);
    let derived = key(SinkKind::Service, &derived::name(&name("shop/web")));
    let address = |api: &InMemoryApiServer| api.objects[&derived]["spec"]["clusterIPs"].clone();
    assert_eq!(address(&api), json!(["10.96.0.1"]));

    api.objects.remove(&derived);
    assert_eq!(
        settle(&mut api, &sources, &setting(), &mut feedback),
        ["make Service", "apply ServiceImport status", "apply EndpointSlice", "apply ServiceImport status"],
        "its slices stay meanwhile, and follow it"
    );
    assert_eq!(address(&api), json!(["10.96.0.1"]));

    api.objects.remove(&derived);
    api.taken.insert("10.96.0.1".parse().unwrap());
    let steps = settle(&mut api, &sources, &setting(), &mut feedback);
    assert_eq!(
        steps,
        [
            "make Service",
            "apply ServiceImport status",
            "tell Pending",
            "make Service",
            "apply ServiceImport",
            "apply EndpointSlice",
            "apply ServiceImport status",
        ]
    );
    assert_eq!(address(&api), json!(["10.96.0.2"]));
    assert_eq!(api.objects[&key(SinkKind::Import, "web")]["spec"]["ips"], json!(["10.96.0.2"]));
    assert_eq!(
        api.events,
        [(
            "ServiceImport shop/web".to_owned(),
            "Pending: another Service took the address 10.96.0.1; clients get a new one".to_owned()
        )]
    );
}

#[test]
fn unreachable_import_is_not_ready_and_gives_advice() {
    let unreached = |web: &mut Import| {
        web.unreached = [(name("west"), UnreachableReason::NoGateway)].into();
    };
    let mut api = InMemoryApiServer::default();
    let nowhere = sources(|web| {
        web.candidates = Vec::new();
        unreached(web);
    });
    let steps = settle(&mut api, &nowhere, &setting(), &mut WriteFeedback::default());
    assert!(steps.contains(&"tell NoGateway".to_owned()), "{steps:?}");
    let import = key(SinkKind::Import, "web");
    let ready = |api: &InMemoryApiServer| api.objects[&import]["status"]["conditions"][0].clone();
    let found = ready(&api);
    assert_eq!([&found["status"], &found["reason"]], [&json!("False"), &json!("NoGateway")]);
    assert!(found["message"].as_str().unwrap().contains("west: in another network"), "{found}");
    assert_eq!(api.objects[&import]["spec"]["ips"], json!(["10.96.0.1"]), "it has its address all the same");
    settle(&mut api, &sources(unreached), &setting(), &mut WriteFeedback::default());
    assert_eq!(ready(&api)["status"], json!("True"), "one endpoint is reached");
    settle(&mut api, &sources(|web| web.candidates = Vec::new()), &setting(), &mut WriteFeedback::default());
    let found = ready(&api);
    assert_eq!([&found["status"], &found["reason"]], [&json!("False"), &json!("NoReadyEndpoint")]);
}

/// Builds planner inputs for a service that this cluster also exports, with a pod at 10.1.0.1 while `ready` is true.
fn here_too(ready: bool, change: impl FnOnce(&mut Import)) -> DesiredInputs {
    let mut own = shard(&["web-0"]);
    own.backends.values_mut().for_each(|backend| {
        backend.endpoint.ready = ready;
        backend.node = Some("node-1".into());
    });
    let mut web = Import::clone(&import("shop/web", vec![at("west", "10.2.0.1", &[("http", 8080)])]));
    web.clusters.insert(name("east"));
    change(&mut web);
    sources_of(vec![ViewItem::Import(Arc::new(web)), exported("shop/web", &["west"])], &[("shop/web", own)])
}

#[test]
fn kube_proxy_prefers_local_endpoints_without_a_gap() {
    let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut feedback);
    assert_eq!(served(&api), ["east 10.1.0.1 http=8080 chosen", "west 10.2.0.1 http=8080 known"]);
    let local =
        slices_of(&api).into_iter().find(|s| s["endpoints"][0]["addresses"][0] == json!("10.1.0.1")).unwrap();
    assert_eq!(local["endpoints"][0]["nodeName"], json!("node-1"));

    let effects = plan_of(&api, &here_too(false, |_| {}), &setting(), &feedback);
    let order: Vec<String> =
        effects.iter().map(short).filter(|step| step.ends_with("EndpointSlice")).collect();
    let expected = ["make EndpointSlice", "delete EndpointSlice", "delete EndpointSlice"];
    assert_eq!(order, expected, "first the others, then what is gone and what is no more only known");
    settle(&mut api, &here_too(false, |_| {}), &setting(), &mut feedback);
    assert_eq!(served(&api), ["west 10.2.0.1 http=8080 chosen"]);
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut feedback);
    assert_eq!(served(&api), ["east 10.1.0.1 http=8080 chosen", "west 10.2.0.1 http=8080 known"]);

    let bound = |web: &mut Import| web.internal_traffic_policy = InternalTrafficPolicy::Local;
    settle(&mut api, &here_too(false, bound), &setting(), &mut feedback);
    assert_eq!(served(&api), ["west 10.2.0.1 http=8080 known"], "Local means this cluster's own alone");
}

#[test]
fn kube_proxy_gets_draining_endpoints_while_none_is_ready() {
    let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
    let mut settled = |west: &[(&str, bool)]| {
        let sources = here_too(false, |web| {
            let candidate = |(address, draining): &(&str, bool)| Candidate {
                draining: *draining,
                ..at("west", address, &[("http", 8080)])
            };
            web.candidates = west.iter().map(candidate).collect();
        });
        settle(&mut api, &sources, &setting(), &mut feedback);
        let endpoints = slices_of(&api).into_iter().flat_map(|s| s["endpoints"].as_array().unwrap().clone());
        (served(&api), endpoints.map(|endpoint| endpoint["conditions"].clone()).collect::<Vec<_>>())
    };
    let chosen = |address: &str| vec![format!("west {address} http=8080 chosen")];
    let ready = vec![json!({ "ready": true })];
    let draining = vec![json!({ "ready": false, "serving": true, "terminating": true })];
    assert_eq!(settled(&[("10.2.0.1", false)]), (chosen("10.2.0.1"), ready.clone()));
    assert_eq!(settled(&[("10.2.0.1", true)]), (chosen("10.2.0.1"), draining));
    assert_eq!(settled(&[("10.2.0.2", false), ("10.2.0.1", true)]), (chosen("10.2.0.2"), ready));
}

#[test]
fn kube_proxy_endpoints_follow_traffic_policy() {
    let chosen = |traffic: TrafficPolicy| {
        move |web: &mut Import| {
            drop(web.annotations.insert(TRAFFIC_POLICY_ANNOTATION.to_owned(), traffic.to_string()))
        }
    };
    let seen = |sources: &DesiredInputs| {
        let mut api = InMemoryApiServer::default();
        settle(&mut api, sources, &setting(), &mut WriteFeedback::default());
        served(&api)
    };
    let (own, other) = ("east 10.1.0.1 http=8080 chosen", "west 10.2.0.1 http=8080");
    let (both, one) =
        ([own.to_owned(), format!("{other} chosen")], [own.to_owned(), format!("{other} known")]);
    assert_eq!(seen(&here_too(true, chosen(TrafficPolicy::Local))), one);
    assert_eq!(seen(&here_too(true, chosen(TrafficPolicy::Spread))), both);
    assert_eq!(seen(&here_too(true, chosen(TrafficPolicy::Zone))), both);
    let avoided = |web: &mut Import| {
        chosen(TrafficPolicy::Spread)(web);
        web.candidates.iter_mut().for_each(|candidate| candidate.tier = Tier::Avoided);
    };
    assert_eq!(seen(&here_too(true, avoided)), one, "a lane that is down is a last resort");
    let bound = |web: &mut Import| {
        chosen(TrafficPolicy::Spread)(web);
        web.internal_traffic_policy = InternalTrafficPolicy::Local;
    };
    assert_eq!(seen(&here_too(true, bound)), one, "Local means this cluster's own alone");
}

/// Three endpoints: one in a zone of this cluster's nodes, one in another zone, and one in none.
fn near_and_far(traffic: TrafficPolicy) -> DesiredInputs {
    let mut sources = sources(|web| {
        web.annotations.insert(TRAFFIC_POLICY_ANNOTATION.to_owned(), traffic.to_string());
        web.traffic_distribution = (traffic == TrafficPolicy::Spread).then(|| "PreferClose".to_owned());
        web.candidates = (1..=3).map(|n| at("west", &format!("10.2.0.{n}"), &[("http", 80)])).collect();
        for (candidate, location) in web.candidates.iter_mut().zip(["r/a", "r/c"]) {
            let CandidateRoute::Direct { locality: at, .. } = &mut candidate.path else { unreachable!() };
            *at = locality(location);
        }
    });
    let mut common = SharedProxyConfig::clone(&sources.common);
    let zones = Arc::new([locality("r/a"), locality("r/b")].into());
    common.catalog = Arc::new(LocalCatalog { zones, ..LocalCatalog::clone(&common.catalog) });
    sources.common = Arc::new(common);
    sources
}

#[test]
fn zone_policy_sets_hints() {
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &near_and_far(TrafficPolicy::Zone), &setting(), &mut WriteFeedback::default());
    let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
    let hint = |endpoint: &Value| endpoint["hints"]["forZones"][0]["name"].as_str().unwrap().to_owned();
    let hints: Vec<String> = slice["endpoints"].as_array().unwrap().iter().map(hint).collect();
    assert_eq!(hints, ["a", "elsewhere.sealane.dev", "elsewhere.sealane.dev"], "the last one is in no zone");
    let derived = &api.objects[&key(SinkKind::Service, &derived::name(&name("shop/web")))];
    assert_eq!(derived["spec"]["trafficDistribution"], json!("PreferClose"));
    let import = &api.objects[&key(SinkKind::Import, "web")];
    assert_eq!(
        import["metadata"]["annotations"][TRAFFIC_POLICY_ANNOTATION],
        json!("zone"),
        "people see it there"
    );
}

#[test]
fn spread_policy_sets_no_hints() {
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &near_and_far(TrafficPolicy::Spread), &setting(), &mut WriteFeedback::default());
    let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
    let endpoints = slice["endpoints"].as_array().unwrap();
    assert!(endpoints.iter().all(|endpoint| endpoint["hints"].is_null()), "{slice}");
    let derived = &api.objects[&key(SinkKind::Service, &derived::name(&name("shop/web")))];
    assert_eq!(derived["spec"]["trafficDistribution"], Value::Null);
}

#[test]
fn each_port_goes_to_the_clusters_that_have_it() {
    let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
    let other = Port { name: name("other"), port: 4242, ..port() };
    let sources = here_too(true, |web| {
        web.ports.push(other);
        web.candidates = vec![at("west", "10.2.0.1", &[("other", 4242), ("http", 8080)])];
    });
    settle(&mut api, &sources, &setting(), &mut feedback);
    assert_eq!(
        served(&api),
        [
            "east 10.1.0.1 http=8080 chosen",
            "west 10.2.0.1 http=8080 known",
            "west 10.2.0.1 other=4242 chosen",
        ]
    );
}

#[test]
fn renamed_port_is_never_without_endpoints() {
    let called = |port_name: &str| {
        let (named, port) = (port_name.to_owned(), Port { name: name(port_name), ..port() });
        sources(move |web| {
            web.ports = vec![port];
            web.candidates = vec![at("west", "10.2.0.1", &[(&named, 8080)])];
        })
    };
    let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
    settle(&mut api, &called("http"), &setting(), &mut feedback);
    let effects = plan_of(&api, &called("web"), &setting(), &feedback);
    let order: Vec<String> = effects.iter().map(short).collect();
    let expected = ["apply ServiceImport", "make EndpointSlice", "apply Service", "delete EndpointSlice"];
    assert_eq!(order, expected, "kube-proxy finds endpoints for the former name, then for the new one");
    let refused = [(key(SinkKind::Service, &derived::name(&name("shop/web"))), ObjectPart::Main)].into();
    assert!(effects[3].waits_for(&refused), "while the Service has the former name");
}

/// Parses a locality from `region/zone`.
fn locality(text: &str) -> Locality {
    let (region, zone) = text.split_once('/').unwrap();
    Locality { region: Some(name(region)), zone: Some(name(zone)) }
}

#[test]
fn hints_name_the_zones_of_this_clusters_nodes_alone() {
    // Columns: the zones of local nodes, the zones of two remote endpoints, the expected hints.
    let table = [
        (&["r/a", "r/b"][..], &["r/a", "r/b"][..], Some(["a", "b"])),
        (&["r/a", "r/b"], &["r/a", "r/c"], Some(["a", "elsewhere.sealane.dev"])),
        // Another region has a zone with the same name, `b`. With that name as the hint, kube-proxy in the local zone `b`
        // would send everything there.
        (&["r/a", "r/b"], &["r/a", "far/b"], Some(["a", "elsewhere.sealane.dev"])),
        (&["r/a"], &["far/a", "r/b"], None),
        // kube-proxy honors hints only if every endpoint has one.
        (&["r/a"], &["r/a"], None),
        (&[], &["r/a", "r/b"], None),
    ];
    for (nodes, endpoints, expected) in table {
        let mut sources = sources(|web| {
            web.traffic_distribution = Some("PreferClose".to_owned());
            web.candidates =
                vec![at("west", "10.2.0.1", &[("http", 80)]), at("west", "10.2.0.2", &[("http", 80)])];
            for (candidate, location) in web.candidates.iter_mut().zip(endpoints) {
                let CandidateRoute::Direct { locality: at, .. } = &mut candidate.path else { unreachable!() };
                *at = locality(location);
            }
        });
        let mut common = SharedProxyConfig::clone(&sources.common);
        let zones = Arc::new(nodes.iter().map(|location| locality(location)).collect());
        common.catalog = Arc::new(LocalCatalog { zones, ..LocalCatalog::clone(&common.catalog) });
        let before = std::mem::replace(&mut sources.common, Arc::new(common));
        let before = DesiredInputs { common: before, ..sources.clone() };
        let moved = sources.changed_since(&before).contains(&ReconcileKey::Import(name("shop/web")));
        assert_eq!(moved, !nodes.is_empty(), "a zone that came may be that of an endpoint");

        let mut api = InMemoryApiServer::default();
        settle(&mut api, &sources, &setting(), &mut WriteFeedback::default());
        let slices = slices_of(&api);
        let hints: Vec<&Value> =
            slices[0]["endpoints"].as_array().unwrap().iter().map(|endpoint| &endpoint["hints"]).collect();
        let expected = match expected {
            Some(zones) => zones.map(|zone| json!({ "forZones": [{ "name": zone }] })),
            None => [Value::Null, Value::Null],
        };
        assert_eq!(hints, expected.each_ref(), "{nodes:?} {endpoints:?}");
    }
}

#[test]
fn a_node_is_preferred_without_zones_too() {
    let mut web = Import::clone(&import("shop/web", vec![at("east", "10.1.0.1", &[("http", 8080)])]));
    web.ip_families = vec![V4];
    web.traffic_distribution = Some("PreferSameNode".to_owned());
    let mut mine = shard(&["web-0"]);
    mine.backends.values_mut().for_each(|backend| backend.node = Some("node-1".into()));
    let sources = sources_of(vec![ViewItem::Import(Arc::new(web))], &[("shop/web", mine)]);
    let hints = |node_hints: bool| {
        let mut api = InMemoryApiServer::default();
        let missing = UnsupportedFields { node_hints, ..UnsupportedFields::default() };
        settle(&mut api, &sources, &PlanContext { missing, ..setting() }, &mut WriteFeedback::default());
        let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
        slice["endpoints"][0]["hints"].clone()
    };
    assert_eq!(hints(false), json!({ "forNodes": [{ "name": "node-1" }] }));
    assert_eq!(hints(true), Value::Null, "an older API server would refuse the whole slice");
}

#[test]
fn a_headless_import_has_hostnames_and_no_address() {
    let mut api = InMemoryApiServer::default();
    let sources = sources(|web| {
        web.service_type = ServiceType::Headless;
        if let CandidateRoute::Direct { hostname, .. } = &mut web.candidates[0].path {
            *hostname = Some(name("web-0"));
        }
    });
    let steps = settle(&mut api, &sources, &setting(), &mut WriteFeedback::default());
    assert_eq!(steps, ["make ServiceImport", "make EndpointSlice", "apply ServiceImport status"]);
    let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
    assert_eq!(slice["endpoints"][0]["hostname"], json!("web-0"));
    assert_eq!(slice["metadata"]["ownerReferences"][0]["kind"], json!("ServiceImport"));
    assert_eq!(slice["metadata"]["labels"][KUBE_PROXY_SERVICE_LABEL], "west.web");
    let import = &api.objects[&key(SinkKind::Import, "web")];
    assert_eq!((&import["spec"]["type"], &import["spec"]["ips"]), (&json!("Headless"), &Value::Null));
}

#[test]
fn many_endpoints_are_in_several_slices_and_one_more_changes_one_of_them() {
    let many = |count: u8| {
        let candidate = |n: u8| at("west", &format!("10.2.{}.{n}", n / 3), &[("http", 8080)]);
        sources(move |web| web.candidates = (0..count).map(candidate).collect())
    };
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &many(240), &setting(), &mut WriteFeedback::default());
    let sizes: Vec<usize> =
        slices_of(&api).iter().map(|s| s["endpoints"].as_array().unwrap().len()).collect();
    let mut sizes = sizes;
    sizes.sort_unstable();
    assert_eq!(sizes, [40, 100, 100]);
    let mut step = |count: u8| settle(&mut api, &many(count), &setting(), &mut WriteFeedback::default());
    assert_eq!(step(241), ["apply EndpointSlice"]);
    assert_eq!(step(128), ["apply EndpointSlice", "delete EndpointSlice"]);
    assert_eq!(step(129), ["apply EndpointSlice"], "whatever power of two it passes");
    assert_eq!(step(100), ["delete EndpointSlice"]);
    assert_eq!(step(101), ["make EndpointSlice"], "and the full one is left alone");
}

#[test]
fn objects_of_others_are_neither_changed_nor_taken_over() {
    let mut api = InMemoryApiServer::default();
    let import_key = key(SinkKind::Import, "web");
    api.create_foreign(&import_key, json!({ "spec": { "type": "Headless", "ports": [] } }));
    api.create_foreign(&key(SinkKind::Export, "web"), json!({ "spec": {} }));
    let before = api.objects[&import_key].clone();
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut WriteFeedback::default());
    assert_eq!(api.objects[&import_key], before);
    assert_eq!(api.objects.len(), 2, "and nothing beside it");
    let ready = &api.objects[&key(SinkKind::Export, "web")]["status"]["conditions"][1];
    let message = "ServiceImport shop/web was made by kubectl; it is not taken over: remove or rename it";
    assert_eq!((&ready["reason"], &ready["message"]), (&json!("Failed"), &json!(message)));
    assert!(api.events.contains(&("ServiceImport shop/web".to_owned(), format!("ForeignObject: {message}"))));

    let mut api = InMemoryApiServer::default();
    let derived = key(SinkKind::Service, &derived::name(&name("shop/web")));
    let mut feedback = WriteFeedback {
        foreign: BTreeMap::from([(derived, vec!["helm".to_owned()])]),
        ..WriteFeedback::default()
    };
    settle(&mut api, &sources(|_| {}), &setting(), &mut feedback);
    let ready = &api.objects[&import_key]["status"]["conditions"][0];
    assert_eq!((&ready["status"], &ready["reason"]), (&json!("False"), &json!("Pending")));
    assert!(ready["message"].as_str().unwrap().contains("was made by helm"), "{ready}");
}

#[test]
fn labelled_foreign_object_is_not_adopted() {
    // As after a restore from a backup: the object has the agent's name and labels, but another field manager.
    for (kind, change) in
        [(SinkKind::Service, None), (SinkKind::Slice, None), (SinkKind::Slice, Some(ServiceType::Headless))]
    {
        let wanted = sources(|web| web.service_type = change.unwrap_or(web.service_type));
        let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
        settle(&mut api, &wanted, &setting(), &mut feedback);
        let (key, ours) = api.objects.iter().find(|(key, _)| key.kind == kind).unwrap();
        let (key, mut theirs) = (key.clone(), ours.clone());
        theirs["metadata"].as_object_mut().unwrap().remove("managedFields");
        api.objects.remove(&key);
        api.create_foreign(&key, theirs);
        let before = api.objects[&key].clone();
        // Change the desired state so that it differs from the unmanaged object, which the agent must still leave alone.
        let newer = PlanContext { revision: Revision { generation: 1, index: 8 }, ..setting() };
        let more = sources(|web| {
            web.service_type = change.unwrap_or(web.service_type);
            web.candidates.push(at("west", "10.2.0.2", &[("http", 8080)]));
            web.ports.push(Port { name: name("more"), port: 81, ..port() });
        });
        settle(&mut api, &more, &newer, &mut feedback);
        assert_eq!(api.objects[&key], before, "{kind:?} {change:?}");
        let ready = &api.objects[&self::key(SinkKind::Import, "web")]["status"]["conditions"][0];
        assert_eq!((&ready["status"], &ready["reason"]), (&json!("False"), &json!("Pending")), "{kind:?}");
        let message = ready["message"].as_str().unwrap();
        assert!(message.contains("is not taken over") && message.contains(&key.name), "{message}");
        assert!(api.events.iter().any(|(_, told)| told.contains("is not taken over")), "{:?}", api.events);
    }
}

#[test]
fn deleted_import_is_recreated_with_its_address() {
    let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
    settle(&mut api, &sources(|_| {}), &setting(), &mut feedback);
    api.objects.remove(&key(SinkKind::Import, "web"));
    settle(&mut api, &sources(|_| {}), &setting(), &mut feedback);
    assert_eq!(api.objects[&key(SinkKind::Import, "web")]["spec"]["ips"], json!(["10.96.0.1"]));
}

#[test]
fn export_conditions_are_updated_and_changes_record_events() {
    let (mut api, mut feedback) = (InMemoryApiServer::default(), WriteFeedback::default());
    let export = key(SinkKind::Export, "web");
    api.create_foreign(&export, json!({ "spec": {} }));
    let conditions = |api: &InMemoryApiServer| -> Vec<String> {
        let list = api.objects[&export]["status"]["conditions"].as_array().unwrap().clone();
        list.iter()
            .map(|c| {
                format!(
                    "{}={}/{}",
                    c["type"].as_str().unwrap(),
                    c["status"].as_str().unwrap(),
                    c["reason"].as_str().unwrap()
                )
            })
            .collect()
    };
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut feedback);
    assert_eq!(conditions(&api), ["Valid=True/Valid", "Ready=True/Exported", "Conflict=False/NoConflicts"]);
    assert_eq!(api.objects[&export]["status"]["conditions"][0]["observedGeneration"], json!(3));
    assert_eq!(
        api.events,
        [("ServiceExport shop/web".to_owned(), "Exported: other clusters that import it: 1".to_owned())]
    );

    let mut disputed = here_too(true, |_| {});
    let conflict = |field| Conflict { field, message: "They differ.".to_owned() };
    let status = ExportStatus {
        service: name("shop/web"),
        ready: Ok(()),
        conflicts: vec![conflict(ConflictField::Port), conflict(ConflictField::Type)],
        importers: [name("west")].into(),
        strict: true,
        routing_owner: None,
        is_routing_in_force: false,
        required_policy: None,
    };
    disputed
        .exports
        .insert(sealane_core::view::ViewKey::Export(name("shop/web")), ViewItem::Export(Arc::new(status)));
    settle(&mut api, &disputed, &setting(), &mut feedback);
    assert_eq!(conditions(&api)[2], "Conflict=True/PortConflict,TypeConflict");
    settle(&mut api, &here_too(true, |_| {}), &setting(), &mut feedback);
    let mut refused = here_too(true, |_| {});
    let refusal = Refusal {
        code: RefusalCode::Forbidden,
        message: "the export grant \"a-*\" does not cover it".to_owned(),
    };
    refused.refused = Arc::new(BTreeMap::from([(name("shop/web"), refusal)]));
    settle(&mut api, &refused, &setting(), &mut feedback);
    assert_eq!(conditions(&api)[..2], ["Valid=True/Valid", "Ready=False/Failed"]);
    let events: Vec<&str> = api.events[1..].iter().map(|(_, what)| what.as_str()).collect();
    assert_eq!(
        events,
        [
            "PortConflict,TypeConflict: They differ. They differ.",
            "NoConflicts: all exports of this service agree",
            "Failed: the export grant \"a-*\" does not cover it",
        ]
    );
}

#[test]
fn condition_does_not_claim_unacknowledged_generation() {
    let mut api = InMemoryApiServer::default();
    let export = key(SinkKind::Export, "web");
    api.create_foreign(&export, json!({ "spec": {} }));
    let conditions = |api: &InMemoryApiServer| -> Vec<String> {
        let list = api.objects[&export]["status"]["conditions"].as_array().unwrap().clone();
        let short = |c: &Value| {
            let text = |field: &str| c[field].as_str().unwrap().to_owned();
            format!("{}={}@{}", text("type"), text("status"), c["observedGeneration"])
        };
        list.iter().map(short).collect()
    };
    let edited = |generation: i64, confirmed: i64| {
        let mut sources = here_too(true, |_| {});
        let mut catalog = sealane_agent_model::catalog::LocalCatalog::clone(&sources.common.catalog);
        let mut web = sealane_agent_model::catalog::ExportShard::clone(
            &catalog.shards[&name::<ServiceKey>("shop/web")],
        );
        web.generation = Some(confirmed);
        sources.confirmed.insert(name("shop/web"), ExportVersion::of(&web));
        web.generation = Some(generation);
        catalog.shards.insert(name("shop/web"), Arc::new(web));
        let mut common = SharedProxyConfig::clone(&sources.common);
        common.catalog = Arc::new(catalog);
        sources.common = Arc::new(common);
        sources
    };
    let (setting, mut feedback) = (setting(), WriteFeedback::default());
    settle(&mut api, &edited(1, 0), &setting, &mut feedback);
    assert_eq!(
        conditions(&api),
        ["Valid=True@1", "Ready=Unknown@1"],
        "what the view says is about an older one"
    );
    settle(&mut api, &edited(1, 1), &setting, &mut feedback);
    assert_eq!(conditions(&api), ["Valid=True@1", "Ready=True@1", "Conflict=False@1"]);
    settle(&mut api, &edited(2, 1), &setting, &mut feedback);
    assert_eq!(
        conditions(&api),
        ["Valid=True@2", "Ready=True@1", "Conflict=False@1"],
        "it was ready, and still is"
    );
    settle(&mut api, &edited(2, 2), &setting, &mut feedback);
    assert_eq!(conditions(&api), ["Valid=True@2", "Ready=True@2", "Conflict=False@2"]);
}
