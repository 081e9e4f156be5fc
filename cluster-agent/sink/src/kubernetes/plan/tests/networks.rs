//! Tests for imports from other networks: gateway ports in slices, changing gateways, and addresses for headless endpoints.

use super::refused::{begin, rounds_in};
use super::*;
use crate::kubernetes::objects::remote_networks::{self, ENDPOINT, RECORD};
use crate::kubernetes::reconciler::Conductor;
use sealane_agent_model::gateway_ports::{DoorKey, Doors, Listening, Register};
use sealane_agent_model::proxy_config::testing::gateway_candidate;
use sealane_core::model::service::Protocol;
use sealane_core::name::EndpointId;
use tokio::time::Instant;

/// The agent's state for gateway ports: the allocations and the listening gateways.
struct Agent {
    register: Register,
    setting: Setting,
    learnt: Learnt,
}

impl Agent {
    fn new() -> Self {
        Agent { register: Register::default(), setting: setting(), learnt: Learnt::default() }
    }

    /// Executes the planned effects, as the reconciler does.
    fn settle(&mut self, api: &mut Api, sources: &Sources) -> Vec<String> {
        let service: ServiceKey = name("shop/web");
        let mut steps = Vec::new();
        // An effect may change which gateway ports are needed.
        for _ in 0..2 {
            self.register.record(&service, &api.observed().doors(&service));
            let wanted = sources.import(&service);
            let wanted =
                wanted.map(|o| remote_networks::wanted(&o.import, |id| self.register.knows(&service, id)));
            self.learnt.doors =
                self.register.grant(&service, &wanted.unwrap_or_default(), self.setting.addressed);
            steps.extend(settle(api, sources, &self.setting, &mut self.learnt));
        }
        self.register.record(&service, &api.observed().doors(&service));
        steps
    }

    /// Sets which of the recorded gateway ports each gateway listens on.
    fn hear(&mut self, gateways: &[(&str, &[u16])]) {
        let open = |ports: &[u16]| -> BTreeSet<u16> {
            let doors = self.register.doors().iter().filter(|(key, _)| ports.contains(&key.port));
            doors.map(|(_, door)| *door).collect()
        };
        let listening: Listening =
            gateways.iter().map(|(gateway, ports)| (gateway.parse().unwrap(), open(ports))).collect();
        self.setting.gateways.listening = Arc::new(listening);
    }

    fn door(&self, port: u16) -> u16 {
        *self.register.doors().iter().find(|(key, _)| key.port == port).unwrap().1
    }
}

/// A service that only west and edge export, both in other networks.
fn away(change: impl FnOnce(&mut Import)) -> Sources {
    sources(|web| {
        web.candidates =
            vec![gateway_candidate("edge", Tier::Remote), gateway_candidate("west", Tier::Remote)];
        web.clusters = [name("edge"), name("west")].into();
        change(web);
    })
}

/// Adds a second port.
fn two_ports(web: &mut Import) {
    web.ports.push(Port { name: name("other"), port: 81, ..port() });
    for candidate in &mut web.candidates {
        if let Path::Gateway { weights, .. } = &mut candidate.path {
            weights.insert(name("other"), 1);
        }
    }
}

fn ready(api: &Api) -> String {
    let ready = &api.objects[&key(Kind::Import, "web")]["status"]["conditions"][0];
    format!("{}: {}", ready["reason"].as_str().unwrap(), ready["message"].as_str().unwrap())
}

/// Short descriptions of the slices from the cluster `west`.
fn in_west(api: &Api) -> Vec<String> {
    served(api).into_iter().filter(|slice| slice.starts_with("west")).collect()
}

#[test]
fn a_slice_records_the_doors_and_gets_the_gateways_that_listen() {
    let (mut api, mut agent, sources) = (Api::default(), Agent::new(), away(|_| {}));
    agent.settle(&mut api, &sources);
    let door = agent.door(80);
    assert_eq!(served(&api), [format!("edge  http={door} chosen"), format!("west  http={door} chosen")]);
    assert!(ready(&api).contains("clients without a sidecar do not get to edge, west"), "{}", ready(&api));

    agent.hear(&[("10.1.0.8", &[80]), ("10.1.0.9", &[])]);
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
                "sealane.dev/doors": format!("80={door}"),
                "sealane.dev/federation": "07070707070707070707070707070707",
                "sealane.dev/revision": "1.7",
            },
            "ownerReferences": slice["metadata"]["ownerReferences"],
        },
        "addressType": "IPv4",
        "endpoints": [{ "addresses": ["10.1.0.8"], "conditions": { "ready": true } }],
        "ports": [{ "name": "http", "port": door, "protocol": "TCP" }],
    });
    assert_eq!(slice, expected);

    agent.hear(&[("10.1.0.8", &[80]), ("10.1.0.9", &[80])]);
    agent.settle(&mut api, &sources);
    assert_eq!(in_west(&api), [format!("west 10.1.0.8+10.1.0.9 http={door} chosen")]);
    agent.hear(&[]);
    agent.settle(&mut api, &sources);
    assert_eq!(in_west(&api), [format!("west  http={door} chosen")], "the record stays");
}

#[test]
fn another_replica_reads_the_doors_and_believes_the_slices_until_it_has_connected() {
    let (mut api, mut agent, sources) = (Api::default(), Agent::new(), away(|_| {}));
    agent.settle(&mut api, &sources);
    agent.hear(&[("10.1.0.8", &[80]), ("10.1.0.9", &[80])]);
    agent.settle(&mut api, &sources);

    let mut next = Agent::new();
    next.setting.gateways.trusting = true;
    assert_eq!(next.settle(&mut api, &sources), [""; 0]);
    assert_eq!(next.register.doors(), agent.register.doors());
    next.hear(&[("10.1.0.9", &[])]);
    next.settle(&mut api, &sources);
    assert_eq!(
        in_west(&api),
        [format!("west 10.1.0.9 http={} chosen", agent.door(80))],
        "the other one ended"
    );
    next.setting.gateways.trusting = false;
    next.settle(&mut api, &sources);
    assert_eq!(in_west(&api), [format!("west  http={} chosen", agent.door(80))], "it does not listen");
}

#[test]
fn every_replica_tells_the_doors_once_slices_were_read_and_looks_again_where_gateways_turn() {
    let (mut api, now, mut setting) = (Api::default(), Instant::now(), setting());
    assert_eq!(Conductor::new(now, Arc::default()).doors(), None);
    let mut conductor = begin(&api, away(|_| {}), now);
    rounds_in(&setting, &mut conductor, &mut api, "", now);
    let doors = conductor.doors().unwrap().clone();
    let keys = [DoorKey { service: name("shop/web"), endpoint: None, port: 80 }];
    assert!(doors.keys().eq(&keys), "{doors:?}");
    assert_eq!(begin(&api, away(|_| {}), now).doors(), Some(&doors), "another replica reads them");

    let open: BTreeSet<u16> = doors.values().copied().collect();
    let listening = Listening::from([("10.1.0.8".parse().unwrap(), open.clone())]);
    setting.gateways.listening = Arc::new(listening);
    conductor.reopen(&open);
    rounds_in(&setting, &mut conductor, &mut api, "", now);
    assert_eq!(in_west(&api), [format!("west 10.1.0.8 http={} chosen", doors[&keys[0]])]);
}

#[test]
fn a_port_that_comes_takes_nothing_from_the_one_that_is_served() {
    let (mut api, mut agent) = (Api::default(), Agent::new());
    agent.settle(&mut api, &away(|_| {}));
    agent.hear(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &away(|_| {}));
    let http = agent.door(80);

    agent.settle(&mut api, &away(two_ports));
    let other = agent.door(81);
    let served = [format!("west  other={other} chosen"), format!("west 10.1.0.8 http={http} chosen")];
    assert_eq!(in_west(&api), served);
    agent.hear(&[("10.1.0.8", &[80, 81])]);
    agent.settle(&mut api, &away(two_ports));
    assert_eq!(in_west(&api), [format!("west 10.1.0.8 http={http}+other={other} chosen")]);
}

#[test]
fn a_local_endpoint_comes_first_and_the_slices_of_gateways_lose_the_label() {
    let (mut api, mut agent) = (Api::default(), Agent::new());
    let both = |ready: bool| {
        here_too(ready, |web| {
            web.ip_families = vec![V4];
            web.candidates = vec![gateway_candidate("west", Tier::Remote)];
        })
    };
    agent.settle(&mut api, &both(false));
    agent.hear(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &both(false));
    let door = agent.door(80);
    assert_eq!(served(&api), [format!("west 10.1.0.8 http={door} chosen")]);
    agent.settle(&mut api, &both(true));
    let local = "east 10.1.0.1 http=8080 chosen".to_owned();
    assert_eq!(served(&api), [local, format!("west 10.1.0.8 http={door} known")]);
    agent.settle(&mut api, &both(false));
    assert_eq!(served(&api), [format!("west 10.1.0.8 http={door} chosen")]);
}

#[test]
fn an_import_that_is_reached_directly_has_no_doors() {
    let (mut api, mut agent) = (Api::default(), Agent::new());
    agent.hear(&[("10.1.0.8", &[])]);
    agent.settle(&mut api, &sources(|_| {}));
    assert_eq!(
        (served(&api), agent.register.doors().len()),
        (vec!["west 10.2.0.1 http=8080 chosen".to_owned()], 0)
    );
    let [slice] = &slices_of(&api)[..] else { panic!("one slice") };
    assert_eq!(slice["metadata"]["annotations"][RECORD], Value::Null);
}

#[test]
fn an_import_without_a_door_is_not_ready_where_gateways_could_listen() {
    let (mut api, sources, mut setting) = (Api::default(), away(|_| {}), setting());
    settle(&mut api, &sources, &setting, &mut Learnt::default());
    assert!(ready(&api).starts_with("Ready: "), "{}", ready(&api));
    setting.gateways.listening = Arc::new(Listening::from([("10.1.0.8".parse().unwrap(), BTreeSet::new())]));
    settle(&mut api, &sources, &setting, &mut Learnt::default());
    let expected = "Failed: clients without a sidecar do not get to other networks at port 80: ";
    assert!(ready(&api).starts_with(expected), "{}", ready(&api));
}

#[test]
fn udp_is_listed_and_no_slice_serves_it() {
    let (mut api, mut agent) = (Api::default(), Agent::new());
    let dns = |web: &mut Import| {
        two_ports(web);
        web.ports[1].protocol = Protocol::Udp;
    };
    agent.settle(&mut api, &away(dns));
    agent.hear(&[("10.1.0.8", &[80, 81])]);
    agent.settle(&mut api, &away(dns));
    assert_eq!(in_west(&api), [format!("west 10.1.0.8 http={} chosen", agent.door(80))]);
    let ports = &api.objects[&key(Kind::Import, "web")]["spec"]["ports"];
    assert_eq!(ports[1], json!({ "name": "other", "protocol": "UDP", "port": 81 }));
    assert!(ready(&api).starts_with("Ready: "), "{}", ready(&api));
}

/// A headless import with these endpoints in west.
fn headless(endpoints: &[(&str, Option<&str>)]) -> Sources {
    away(|web| {
        web.service_type = ServiceType::Headless;
        web.candidates.remove(0);
        let Path::Gateway { endpoints: behind, .. } = &mut web.candidates[0].path else { unreachable!() };
        behind.extend(endpoints.iter().map(|(id, host)| (endpoint_id(id), host.map(name))));
    })
}

#[test]
fn endpoints_of_a_headless_import_get_addresses_of_this_cluster() {
    let (mut api, mut agent) = (Api::default(), Agent::new());
    let sources = headless(&[("a", Some("web-0")), ("b", None)]);
    agent.settle(&mut api, &sources);
    assert_eq!(
        api.objects.keys().filter(|key| key.kind == Kind::Service).count(),
        0,
        "no gateway, no address"
    );
    assert_eq!((agent.register.doors().len(), ready(&api).starts_with("NoAddress: ")), (2, true));

    agent.hear(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &sources);
    assert_eq!(ready(&api), "Ready: exported by edge, west");
    let service = |id: &str| {
        let service = derived::name_of_endpoint(&name("shop/web"), &endpoint_id(id));
        let address = api.objects[&key(Kind::Service, &service)]["spec"]["clusterIP"].clone();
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
    assert_eq!(named["metadata"]["labels"][KUBE_PROXY], Value::Null);
    assert_eq!(named["ports"], json!([{ "name": "http", "port": 80, "protocol": "TCP" }]));
    let mut endpoints = named["endpoints"].as_array().unwrap().clone();
    endpoints.sort_by_key(|endpoint| endpoint["hostname"].is_null());
    let conditions = json!({ "ready": true });
    let expected = [
        json!({ "addresses": [address], "conditions": conditions, "hostname": "web-0" }),
        json!({ "addresses": [other], "conditions": conditions }),
    ];
    assert_eq!(endpoints, expected);

    let mut leading = slices.iter().filter(has(KUBE_PROXY));
    let leading = leading.find(|slice| slice["metadata"]["labels"][KUBE_PROXY] == json!(first)).unwrap();
    let id = endpoint_id("a");
    let door = agent.register.doors().iter().find(|(key, _)| key.endpoint.as_ref() == Some(&id)).unwrap().1;
    let annotations = &leading["metadata"]["annotations"];
    let record = json!(format!("80={door}"));
    assert_eq!((&annotations[ENDPOINT], &annotations[RECORD]), (&json!(id.as_str()), &record));
    assert_eq!(leading["endpoints"], json!([{ "addresses": ["10.1.0.8"], "conditions": { "ready": true } }]));
    assert_eq!(leading["ports"], json!([{ "name": "http", "port": door, "protocol": "TCP" }]));

    agent.settle(&mut api, &headless(&[("b", None)]));
    let left: Vec<&str> =
        api.objects.keys().filter(|k| k.kind == Kind::Service).map(|k| k.name.as_str()).collect();
    assert_eq!(left, [derived::name_of_endpoint(&name("shop/web"), &endpoint_id("b"))]);
    assert_eq!(agent.register.doors().len(), 1);
}

#[test]
fn more_endpoints_than_may_have_an_address_are_told() {
    let (mut api, mut agent) = (Api::default(), Agent::new());
    let ids: Vec<String> = (0..remote_networks::MOST + 2).map(|n| n.to_string()).collect();
    let many: Vec<(&str, Option<&str>)> = ids.iter().map(|id| (id.as_str(), None)).collect();
    agent.settle(&mut api, &headless(&many));
    agent.hear(&[("10.1.0.8", &[80])]);
    agent.settle(&mut api, &headless(&many));
    assert_eq!(api.objects.keys().filter(|key| key.kind == Kind::Service).count(), remote_networks::MOST);
    let expected = "Failed: 2 of 66 endpoints in other networks have no address here: ";
    assert!(ready(&api).starts_with(expected), "{}", ready(&api));
    let known: Doors = Doors::clone(agent.register.doors());
    let of = |id: &EndpointId| known.keys().any(|key| key.endpoint.as_ref() == Some(id));
    assert_eq!(ids.iter().filter(|id| of(&endpoint_id(id))).count(), remote_networks::MOST);
}
