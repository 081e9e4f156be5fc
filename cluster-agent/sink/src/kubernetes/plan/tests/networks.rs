//! Tests for imports from other networks: gateway ports in slices, changing gateways, and addresses for headless endpoints.

use super::refused::{begin, rounds_in};
use super::*;
use crate::kubernetes::objects::instances::MAX_REMOTE_INSTANCES;
use crate::kubernetes::objects::remote_networks::{self, ENDPOINT_ANNOTATION, GATEWAY_PORTS_ANNOTATION};
use crate::kubernetes::reconciler::SinkReconciler;
use sealane_agent_model::gateway_ports::{
    GatewayPortAllocator, GatewayPortKey, GatewayPortMap, OpenGatewayPorts,
};
use sealane_agent_model::proxy_config::testing::gateway_candidate;
use sealane_core::model::service::Protocol;
use sealane_core::name::EndpointId;
use sealane_core::view::{HeadlessEndpoints, RemoteEndpoint, UnreachableReason};
use tokio::time::Instant;

/// The agent's state for gateway ports: the allocations and the listening gateways.
struct GatewayPortFixture {
    port_allocator: GatewayPortAllocator,
    setting: PlanContext,
    feedback: WriteFeedback,
}

impl GatewayPortFixture {
    fn new() -> Self {
        GatewayPortFixture {
            port_allocator: GatewayPortAllocator::default(),
            setting: setting(),
            feedback: WriteFeedback::default(),
        }
    }

    /// Executes the planned effects, as the reconciler does.
    fn settle(&mut self, api: &mut InMemoryApiServer, sources: &DesiredInputs) -> Vec<String> {
        let service: ServiceKey = name("shop/web");
        let mut steps = Vec::new();
        // Run twice, because writing objects may change which gateway ports are needed.
        for _ in 0..2 {
            self.port_allocator.record(&service, &api.observed().gateway_ports(&service));
            let wanted = sources.import(&service);
            let wanted = wanted.map(|o| {
                let has_address = |id: &_| self.port_allocator.has_endpoint(&service, id);
                remote_networks::required_gateway_ports(&o.import, has_address)
            });
            self.feedback.gateway_ports =
                self.port_allocator.grant(&service, &wanted.unwrap_or_default(), self.setting.address_budget);
            steps.extend(settle(api, sources, &self.setting, &mut self.feedback));
        }
        self.port_allocator.record(&service, &api.observed().gateway_ports(&service));
        steps
    }

    /// Sets which of the recorded gateway ports each gateway listens on.
    fn set_listening(&mut self, gateways: &[(&str, &[u16])]) {
        let open = |ports: &[u16]| -> BTreeSet<u16> {
            let gateway_ports =
                self.port_allocator.gateway_ports().iter().filter(|(key, _)| ports.contains(&key.port));
            gateway_ports.map(|(_, gateway_port)| *gateway_port).collect()
        };
        let listening: OpenGatewayPorts =
            gateways.iter().map(|(gateway, ports)| (gateway.parse().unwrap(), open(ports))).collect();
        self.setting.gateways.listening = Arc::new(listening);
    }

    fn gateway_port(&self, port: u16) -> u16 {
        *self.port_allocator.gateway_ports().iter().find(|(key, _)| key.port == port).unwrap().1
    }
}

/// A service that only the clusters `west` and `edge` export, both in other networks.
fn remote_sources(change: impl FnOnce(&mut Import)) -> DesiredInputs {
    sources(|web| {
        web.candidates =
            vec![gateway_candidate("edge", Tier::Remote), gateway_candidate("west", Tier::Remote)];
        web.clusters = [name("edge"), name("west")].into();
        change(web);
    })
}

/// Adds a second port, `other`, to the test import.
fn two_ports(web: &mut Import) {
    web.ports.push(Port { name: name("other"), port: 81, ..port() });
    for candidate in &mut web.candidates {
        if let CandidateRoute::Gateway { weights, .. } = &mut candidate.path {
            weights.insert(name("other"), 1);
        }
    }
}

fn ready(api: &InMemoryApiServer) -> String {
    let ready = &api.objects[&key(SinkKind::Import, "web")]["status"]["conditions"][0];
    format!("{}: {}", ready["reason"].as_str().unwrap(), ready["message"].as_str().unwrap())
}

/// Short descriptions of the slices from the cluster `west`.
fn in_west(api: &InMemoryApiServer) -> Vec<String> {
    served(api).into_iter().filter(|slice| slice.starts_with("west")).collect()
}

#[test]
fn slice_records_gateway_ports_and_listening_gateways() {
    let (mut api, mut agent, sources) =
        (InMemoryApiServer::default(), GatewayPortFixture::new(), remote_sources(|_| {}));
    agent.settle(&mut api, &sources);
    let gateway_port = agent.gateway_port(80);
    assert_eq!(
        served(&api),
        [format!("edge  http={gateway_port} chosen"), format!("west  http={gateway_port} chosen")]
    );
    assert!(ready(&api).contains("clients without a sidecar do not get to edge, west"), "{}", ready(&api));

    agent.set_listening(&[("10.1.0.8", &[80]), ("10.1.0.9", &[])]);
    let steps = agent.settle(&mut api, &sources);
    let expected = ["apply EndpointSlice", "apply EndpointSlice", "apply ServiceImport status"];
    assert_eq!(steps, expected, "the slices that are there get the gateway");
    assert_eq!(ready(&api), "Ready: exported by edge, west");
    let derived = derived::name(&name("shop/web"));
    let slice =
        slices_of(&api).into_iter().find(|s| s["metadata"]["name"].as_str().unwrap().starts_with("web-west"));
    let slice = slice.unwrap();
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
                "sealane.dev/doors": format!("80={gateway_port}"),
                "sealane.dev/federation": "07070707070707070707070707070707",
                "sealane.dev/revision": "1.7",
            },
            "ownerReferences": slice["metadata"]["ownerReferences"],
        },
        "addressType": "IPv4",
        "endpoints": [{ "addresses": ["10.1.0.8"], "conditions": { "ready": true } }],
        "ports": [{ "name": "http", "port": gateway_port, "protocol": "TCP" }],
    });
    assert_eq!(slice, expected);

    agent.set_listening(&[("10.1.0.8", &[80]), ("10.1.0.9", &[80])]);
    agent.settle(&mut api, &sources);
    assert_eq!(in_west(&api), [format!("west 10.1.0.8+10.1.0.9 http={gateway_port} chosen")]);
    agent.set_listening(&[]);
    agent.settle(&mut api, &sources);
    assert_eq!(in_west(&api), [format!("west  http={gateway_port} chosen")], "the record stays");
}

#[test]
fn new_leader_trusts_slices_until_it_has_probed() {
    let (mut api, mut agent, sources) =
        (InMemoryApiServer::default(), GatewayPortFixture::new(), remote_sources(|_| {}));
    agent.settle(&mut api, &sources);
    agent.set_listening(&[("10.1.0.8", &[80]), ("10.1.0.9", &[80])]);
    agent.settle(&mut api, &sources);

    let mut next = GatewayPortFixture::new();
    next.setting.gateways.trusting = true;
    assert_eq!(next.settle(&mut api, &sources), [""; 0]);
    assert_eq!(next.port_allocator.gateway_ports(), agent.port_allocator.gateway_ports());
    next.set_listening(&[("10.1.0.9", &[])]);
    next.settle(&mut api, &sources);
    assert_eq!(
        in_west(&api),
        [format!("west 10.1.0.9 http={} chosen", agent.gateway_port(80))],
        "the other one ended"
    );
    next.setting.gateways.trusting = false;
    next.settle(&mut api, &sources);
    assert_eq!(
        in_west(&api),
        [format!("west  http={} chosen", agent.gateway_port(80))],
        "it does not listen"
    );
}

#[test]
fn replicas_publish_gateway_ports_after_list_and_requeue_on_change() {
    let (mut api, now, mut setting) = (InMemoryApiServer::default(), Instant::now(), setting());
    assert_eq!(SinkReconciler::new(now, Arc::default()).gateway_ports(), None);
    let mut reconciler = begin(&api, remote_sources(|_| {}), now);
    rounds_in(&setting, &mut reconciler, &mut api, "", now);
    let gateway_ports = reconciler.gateway_ports().unwrap().clone();
    let keys = [GatewayPortKey { service: name("shop/web"), endpoint: None, port: 80 }];
    assert!(gateway_ports.keys().eq(&keys), "{gateway_ports:?}");
    assert_eq!(
        begin(&api, remote_sources(|_| {}), now).gateway_ports(),
        Some(&gateway_ports),
        "another replica reads them"
    );

    let open: BTreeSet<u16> = gateway_ports.values().copied().collect();
    let listening = OpenGatewayPorts::from([("10.1.0.8".parse().unwrap(), open.clone())]);
    setting.gateways.listening = Arc::new(listening);
    reconciler.requeue_gateway_ports(&open);
    rounds_in(&setting, &mut reconciler, &mut api, "", now);
    assert_eq!(in_west(&api), [format!("west 10.1.0.8 http={} chosen", gateway_ports[&keys[0]])]);
}

#[test]
fn adding_a_port_does_not_disturb_the_served_one() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    agent.settle(&mut api, &remote_sources(|_| {}));
    agent.set_listening(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &remote_sources(|_| {}));
    let http = agent.gateway_port(80);

    agent.settle(&mut api, &remote_sources(two_ports));
    let other = agent.gateway_port(81);
    let served = [format!("west  other={other} chosen"), format!("west 10.1.0.8 http={http} chosen")];
    assert_eq!(in_west(&api), served);
    agent.set_listening(&[("10.1.0.8", &[80, 81])]);
    agent.settle(&mut api, &remote_sources(two_ports));
    assert_eq!(in_west(&api), [format!("west 10.1.0.8 http={http}+other={other} chosen")]);
}

#[test]
fn a_local_endpoint_comes_first_and_the_slices_of_gateways_leave_the_derived_service() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    let both = |ready: bool| {
        here_too(ready, |web| {
            web.ip_families = vec![V4];
            web.candidates = vec![gateway_candidate("west", Tier::Remote)];
        })
    };
    agent.settle(&mut api, &both(false));
    agent.set_listening(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &both(false));
    let gateway_port = agent.gateway_port(80);
    assert_eq!(served(&api), [format!("west 10.1.0.8 http={gateway_port} chosen")]);
    agent.settle(&mut api, &both(true));
    let local = "east 10.1.0.1 http=8080 chosen".to_owned();
    assert_eq!(served(&api), [local, format!("west 10.1.0.8 http={gateway_port} known")]);
    agent.settle(&mut api, &both(false));
    assert_eq!(served(&api), [format!("west 10.1.0.8 http={gateway_port} chosen")]);
}

#[test]
fn direct_import_has_no_gateway_ports() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    agent.set_listening(&[("10.1.0.8", &[])]);
    agent.settle(&mut api, &sources(|_| {}));
    assert_eq!(
        (served(&api), agent.port_allocator.gateway_ports().len()),
        (vec!["west 10.2.0.1 http=8080 chosen".to_owned()], 0)
    );
    let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
    assert_eq!(slice["metadata"]["annotations"][GATEWAY_PORTS_ANNOTATION], Value::Null);
}

#[test]
fn import_without_gateway_port_is_not_ready_if_gateways_exist() {
    let (mut api, sources, mut setting) = (InMemoryApiServer::default(), remote_sources(|_| {}), setting());
    settle(&mut api, &sources, &setting, &mut WriteFeedback::default());
    assert!(ready(&api).starts_with("Ready: "), "{}", ready(&api));
    setting.gateways.listening =
        Arc::new(OpenGatewayPorts::from([("10.1.0.8".parse().unwrap(), BTreeSet::new())]));
    settle(&mut api, &sources, &setting, &mut WriteFeedback::default());
    let expected = "Failed: clients without a sidecar do not get to other networks at port 80: ";
    assert!(ready(&api).starts_with(expected), "{}", ready(&api));
}

#[test]
fn udp_is_listed_and_no_slice_serves_it() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    let dns = |web: &mut Import| {
        two_ports(web);
        web.ports[1].protocol = Protocol::Udp;
    };
    agent.settle(&mut api, &remote_sources(dns));
    agent.set_listening(&[("10.1.0.8", &[80, 81])]);
    agent.settle(&mut api, &remote_sources(dns));
    assert_eq!(in_west(&api), [format!("west 10.1.0.8 http={} chosen", agent.gateway_port(80))]);
    let ports = &api.objects[&key(SinkKind::Import, "web")]["spec"]["ports"];
    assert_eq!(ports[1], json!({ "name": "other", "protocol": "UDP", "port": 81 }));
    assert!(ready(&api).starts_with("Ready: "), "{}", ready(&api));
}

/// A headless import with these endpoints in west.
fn headless(endpoints: &[(&str, Option<&str>)]) -> DesiredInputs {
    remote_sources(|web| {
        web.service_type = ServiceType::Headless;
        web.candidates.remove(0);
        let CandidateRoute::Gateway { endpoints: behind, .. } = &mut web.candidates[0].path else {
            unreachable!()
        };
        behind.extend(endpoints.iter().map(|(id, host)| (endpoint_id(id), host.map(name))));
    })
}

#[test]
fn endpoints_of_a_headless_import_get_addresses_of_this_cluster() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    let sources = headless(&[("a", Some("web-0")), ("b", None)]);
    agent.settle(&mut api, &sources);
    assert_eq!(
        api.objects.keys().filter(|key| key.kind == SinkKind::Service).count(),
        0,
        "no gateway, no address"
    );
    assert_eq!(
        (agent.port_allocator.gateway_ports().len(), ready(&api).starts_with("NoAddress: ")),
        (2, true)
    );

    agent.set_listening(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &sources);
    assert_eq!(ready(&api), "Ready: exported by edge, west");
    let service = |id: &str| {
        let service = derived::name_of_endpoint(&name("shop/web"), &endpoint_id(id));
        let address = api.objects[&key(SinkKind::Service, &service)]["spec"]["clusterIP"].clone();
        (service, address)
    };
    let ((first, address), (_, other)) = (service("a"), service("b"));
    let known = api.observed().instances(&name("shop/web"));
    let known = |id: &str| known.get(&endpoint_id(id)).map(|address| json!(address));
    assert_eq!(
        [known("a"), known("b")],
        [Some(address.clone()), Some(other.clone())],
        "for the agent's own DNS"
    );
    let has = |label: &'static str| move |slice: &&Value| slice["metadata"]["labels"][label].is_string();
    let slices = slices_of(&api);
    let named: Vec<&Value> = slices.iter().filter(has("multicluster.kubernetes.io/service-name")).collect();
    let [named] = named[..] else { panic!("one slice is found by DNS: {named:?}") };
    assert_eq!(named["metadata"]["labels"][KUBE_PROXY_SERVICE_LABEL], "west.web");
    assert_eq!(named["ports"], json!([{ "name": "http", "port": 80, "protocol": "TCP" }]));
    let mut endpoints = named["endpoints"].as_array().unwrap().clone();
    endpoints.sort_by_key(|endpoint| endpoint["hostname"].is_null());
    let conditions = json!({ "ready": true });
    let expected = [
        json!({ "addresses": [address], "conditions": conditions, "hostname": "web-0" }),
        json!({ "addresses": [other], "conditions": conditions }),
    ];
    assert_eq!(endpoints, expected);

    let mut leading = slices.iter().filter(has(KUBE_PROXY_SERVICE_LABEL));
    let leading =
        leading.find(|slice| slice["metadata"]["labels"][KUBE_PROXY_SERVICE_LABEL] == json!(first)).unwrap();
    let id = endpoint_id("a");
    let gateway_port = agent
        .port_allocator
        .gateway_ports()
        .iter()
        .find(|(key, _)| key.endpoint.as_ref() == Some(&id))
        .unwrap()
        .1;
    let annotations = &leading["metadata"]["annotations"];
    let record = json!(format!("80={gateway_port}"));
    assert_eq!(
        (&annotations[ENDPOINT_ANNOTATION], &annotations[GATEWAY_PORTS_ANNOTATION]),
        (&json!(id.as_str()), &record)
    );
    assert_eq!(leading["endpoints"], json!([{ "addresses": ["10.1.0.8"], "conditions": { "ready": true } }]));
    assert_eq!(leading["ports"], json!([{ "name": "http", "port": gateway_port, "protocol": "TCP" }]));

    agent.settle(&mut api, &headless(&[("b", None)]));
    let left: Vec<&str> =
        api.objects.keys().filter(|k| k.kind == SinkKind::Service).map(|k| k.name.as_str()).collect();
    assert_eq!(left, [derived::name_of_endpoint(&name("shop/web"), &endpoint_id("b"))]);
    assert_eq!(agent.port_allocator.gateway_ports().len(), 1);
}

#[test]
fn endpoints_beyond_address_budget_are_reported() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    let ids: Vec<String> = (0..MAX_REMOTE_INSTANCES + 2).map(|n| n.to_string()).collect();
    let many: Vec<(&str, Option<&str>)> = ids.iter().map(|id| (id.as_str(), None)).collect();
    agent.settle(&mut api, &headless(&many));
    agent.set_listening(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &headless(&many));
    assert_eq!(api.objects.keys().filter(|key| key.kind == SinkKind::Service).count(), MAX_REMOTE_INSTANCES);
    let expected = "Failed: 2 of 66 endpoints in other networks have no address here: ";
    assert!(ready(&api).starts_with(expected), "{}", ready(&api));
    let gateway_ports: GatewayPortMap = GatewayPortMap::clone(agent.port_allocator.gateway_ports());
    let of = |id: &EndpointId| gateway_ports.keys().any(|key| key.endpoint.as_ref() == Some(id));
    assert_eq!(ids.iter().filter(|id| of(&endpoint_id(id))).count(), MAX_REMOTE_INSTANCES);
}

/// A headless import with these ports, each with a name, a number and a target. Its endpoints in west are ready or not.
fn stateful(ports: &[(&str, u16, u16)], endpoints: &[(&str, bool)]) -> DesiredInputs {
    remote_sources(|web| {
        web.service_type = ServiceType::Headless;
        web.ports =
            ports.iter().map(|(it, number, _)| Port { name: name(it), port: *number, ..port() }).collect();
        web.candidates.remove(0);
        let CandidateRoute::Gateway { endpoints: ready, weights, .. } = &mut web.candidates[0].path else {
            unreachable!()
        };
        *weights = ports.iter().map(|(it, ..)| (name(it), 1)).collect();
        ready.extend(
            endpoints.iter().filter(|(_, is_ready)| *is_ready).map(|(id, _)| (endpoint_id(id), None)),
        );
        let remote = endpoints.iter().map(|(id, _)| RemoteEndpoint {
            cluster: name("west"),
            id: endpoint_id(id),
            ports: ports.iter().map(|(it, _, target)| (name(it), *target)).collect(),
        });
        web.headless = Some(Arc::new(HeadlessEndpoints { remote: remote.collect(), unready: Vec::new() }));
    })
}

/// Applies the import, with a gateway that listens on all gateway ports.
fn settle_with_gateway(agent: &mut GatewayPortFixture, api: &mut InMemoryApiServer, sources: &DesiredInputs) {
    agent.settle(api, sources);
    agent.set_listening(&[("10.1.0.8", &[80, 7001, 7002])]);
    agent.settle(api, sources);
}

fn service_of_endpoint(api: &InMemoryApiServer, id: &str) -> Option<Value> {
    let service = derived::name_of_endpoint(&name("shop/web"), &endpoint_id(id));
    api.objects.get(&key(SinkKind::Service, &service)).cloned()
}

/// The slice from which CoreDNS answers for the import.
fn slice_for_dns(api: &InMemoryApiServer) -> Option<Value> {
    slices_of(api)
        .into_iter()
        .find(|slice| slice["metadata"]["labels"][KUBE_PROXY_SERVICE_LABEL] == "west.web")
}

#[test]
fn an_endpoint_that_is_not_ready_keeps_its_address_and_leaves_only_dns() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    let ports = &[("http", 80, 80)];
    settle_with_gateway(&mut agent, &mut api, &stateful(ports, &[("a", true), ("new", false)]));
    let (before, gateway_port) = (service_of_endpoint(&api, "a").unwrap(), agent.gateway_port(80));
    assert_eq!((service_of_endpoint(&api, "new"), slice_for_dns(&api).is_some()), (None, true));

    agent.settle(&mut api, &stateful(ports, &[("a", false)]));
    assert_eq!((service_of_endpoint(&api, "a"), slice_for_dns(&api)), (Some(before), None));
    assert_eq!(served(&api), [format!("west 10.1.0.8 http={gateway_port} chosen")]);

    agent.settle(&mut api, &stateful(ports, &[]));
    assert_eq!(service_of_endpoint(&api, "a"), None);
}

#[test]
fn an_endpoint_stays_reachable_while_the_gateways_open_an_added_port() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    settle_with_gateway(&mut agent, &mut api, &stateful(&[("http", 80, 80)], &[("a", true)]));
    agent.settle(&mut api, &stateful(&[("http", 80, 80), ("admin", 7003, 7003)], &[("a", true)]));
    assert!(slice_for_dns(&api).is_some());
    assert!(served(&api).iter().any(|slice| slice.starts_with("west 10.1.0.8 ")), "{:?}", served(&api));
}

#[test]
fn a_ready_endpoint_takes_an_address_from_one_that_is_not_only_if_no_other_is_left() {
    let (mut api, now, mut setting) = (InMemoryApiServer::default(), Instant::now(), setting());
    setting.address_budget = 2;
    let ports = &[("http", 80, 80)];
    let mut reconciler = begin(&api, stateful(ports, &[("a", true)]), now);
    let mut addressed_after = |endpoints: &[(&'static str, bool)]| {
        reconciler.update_sources(stateful(ports, endpoints));
        reconciler.requeue_all();
        rounds_in(&setting, &mut reconciler, &mut api, "", now);
        let granted = reconciler.gateway_ports().unwrap();
        let has_address = |id: &&str| granted.keys().any(|key| key.endpoint == Some(endpoint_id(id)));
        Vec::from_iter(endpoints.iter().map(|(id, _)| *id).filter(has_address))
    };
    assert_eq!(addressed_after(&[("a", true), ("b", true)]), ["a", "b"]);
    assert_eq!(addressed_after(&[("a", false), ("c", true)]), ["a", "c"]);
    let kept = addressed_after(&[("a", false), ("c", false), ("d", true)]);
    assert!(kept == ["a", "d"] || kept == ["c", "d"], "{kept:?}");
}

#[test]
fn clients_dial_the_target_port_unless_a_port_of_the_service_has_its_number() {
    let numbers = |ports: &Value| {
        let port = |port: &Value| format!("{}={}", port["name"].as_str().unwrap_or_default(), port["port"]);
        Vec::from_iter(ports.as_array().unwrap().iter().map(port)).join(" ")
    };
    let collision =
        "; port 7002 of the pods in west is reached here at 7001, because 7002 leads to their port 7003";
    for (ports, of_service, in_dns, note) in [
        (&[("a", 7001, 7002)][..], "a=7001 sealane-7002=7002", "a=7002", ""),
        (&[("", 7001, 7002)], "sealane-7001=7001 sealane-7002=7002", "=7002", ""),
        (&[("a", 7001, 7002), ("b", 7002, 7002)], "a=7001 b=7002", "a=7002 b=7002", ""),
        (
            &[("a", 7001, 7002), ("b", 7002, 7003)],
            "a=7001 b=7002 sealane-7003=7003",
            "a=7001 b=7003",
            collision,
        ),
    ] {
        let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
        settle_with_gateway(&mut agent, &mut api, &stateful(ports, &[("a", true)]));
        assert_eq!(numbers(&service_of_endpoint(&api, "a").unwrap()["spec"]["ports"]), of_service);
        assert_eq!(numbers(&slice_for_dns(&api).unwrap()["ports"]), in_dns);
        let message = ready(&api);
        assert!(message.starts_with(&format!("Ready: exported by edge, west{note}")), "{message}");
        assert_eq!(message.contains("reached here"), !note.is_empty(), "{message}");
    }
}

#[test]
fn a_headless_import_blames_no_gateway_while_one_runs() {
    let (mut api, mut agent) = (InMemoryApiServer::default(), GatewayPortFixture::new());
    agent.set_listening(&[("10.1.0.8", &[])]);
    let steps = agent.settle(&mut api, &headless(&[("a", None)]));
    assert!(ready(&api).starts_with("Pending: waiting for the gateways of this cluster"), "{steps:?}");

    let without_ports = remote_sources(|web| {
        (web.service_type, web.ports, web.candidates) = (ServiceType::Headless, Vec::new(), Vec::new());
        web.unreached.insert(name("west"), UnreachableReason::NotTcp);
    });
    agent.settle(&mut api, &without_ports);
    assert!(ready(&api).ends_with("declare each port that clients use in the Service"), "{}", ready(&api));
}
