use super::*;
use sealane_agent_model::drain::Drains;
use sealane_agent_model::proxy_config::AssignedAddresses;
use sealane_agent_model::proxy_config::testing::{gateway_candidate, import, name, own};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::model::service::ServiceType;
use sealane_core::view::UnreachableReason;
use sealane_route::drain::DrainedCluster;
use sealane_route::kind::ObjectKind;
use sealane_route::table::{PortRoutes, Rule, WeightedBackend};
use serde_json::{Value, from_value, json};

/// What east knows of `shop/cart`. East, north and west have two endpoints each, in a region and a zone of their own name.
struct Situation {
    import: Import,
    traffic: TrafficPolicy,
    policy: Option<ActivePolicy>,
    drains: Drains,
    health: BackendHealth,
    index: ClusterIndex,
}

type Change = fn(&mut Situation);

fn place(cluster: &str) -> Locality {
    Locality { region: Some(name(cluster)), zone: Some(name(cluster)) }
}

impl Situation {
    fn new() -> Self {
        let candidates = [("east", Tier::Local), ("north", Tier::Remote), ("west", Tier::Remote)].map(
            |(cluster, tier)| {
                let mut candidate = gateway_candidate(cluster, tier);
                let CandidateRoute::Gateway { locality, .. } = &mut candidate.path else { unreachable!() };
                *locality = place(cluster);
                candidate
            },
        );
        let import = Import::clone(&import("shop/cart", candidates.into()));
        let (drains, health, index) = Default::default();
        Situation { import, traffic: TrafficPolicy::Local, policy: None, drains, health, index }
    }

    fn with_policy(&mut self, spec: Value) -> &mut Self {
        let spec = from_value(spec).unwrap();
        self.policy =
            Some(ActivePolicy { name: String::new(), spec, http_ports: vec![80], unready: BTreeMap::new() });
        self
    }

    fn with_traffic(&mut self, traffic: TrafficPolicy) -> &mut Self {
        self.traffic = traffic;
        self
    }

    /// East does not export the Service, and merges its local name with the import.
    fn with_local_name(&mut self, is_ready: bool) -> &mut Self {
        self.lose("east");
        self.import.clusters.retain(|cluster| cluster.as_str() != "east");
        self.index = super::super::local_name::tests::index("clusterset", is_ready);
        self
    }

    fn lose(&mut self, cluster: &str) {
        self.import.candidates.retain(|candidate| candidate.cluster.as_str() != cluster);
    }

    fn withdraw(&mut self, cluster: &str) {
        self.lose(cluster);
        self.import.unreached.insert(name(cluster), UnreachableReason::ClusterWithdrawn);
    }

    fn drain(&mut self, cluster: &str) {
        self.drains.insert(name(cluster), DrainedCluster::default());
    }

    fn eject(&mut self, cluster: &str, pods: u32) {
        self.health.ejected_pods.insert(name(cluster), pods);
    }

    fn set_unready(&mut self, cluster: &str, pods: u32) {
        self.policy.as_mut().unwrap().unready.insert(cluster.to_owned(), pods);
    }

    fn describe(&self, healthy: &mut HealthyImport) -> String {
        let own = LocalCluster { locality: place("east"), ..own() };
        let (mut config, service) = (SharedProxyConfig::default(), &self.import.service);
        let mut outbound =
            OutboundService::of(Arc::new(self.import.clone()), AssignedAddresses::default(), self.traffic);
        outbound.drain =
            config.plan_drain(&own.cluster, &outbound, &self.drains, &config.routes).map(Arc::new);
        outbound.local_name_drain =
            config.plan_local_name_drain(&own.cluster, &outbound, &self.drains, &config.routes).map(Arc::new);
        config.outbound.insert(service.clone(), Arc::new(outbound));
        let routing = NormalRouting {
            own: &own,
            config: &config,
            index: &self.index,
            cached_view: &CachedView::empty(),
        };
        let Some(settings) = routing.settings(service) else { return "not balanced".to_owned() };
        let settings = BackendSettings { policy: self.policy.clone(), ..settings };
        let exporters =
            routing.exporters_of(&settings, &self.health, healthy).into_iter().map(|(cluster, it)| {
                format!(
                    "{cluster} {:.0} {}",
                    it.normal_share * 100.0,
                    it.reason.map_or("ok", |reason| reason.as_str())
                )
            });
        Vec::from_iter(exporters).join(", ")
    }
}

fn check(cases: &[(Change, &str)]) {
    for (row, (change, expected)) in cases.iter().enumerate() {
        let (mut situation, mut healthy) = (Situation::new(), HealthyImport::default());
        assert_eq!(situation.describe(&mut healthy), "");
        change(&mut situation);
        assert_eq!(situation.describe(&mut healthy), *expected, "row {row}");
    }
}

#[test]
fn by_default_only_the_own_cluster_has_a_normal_share() {
    check(&[
        (|it| it.lose("east"), "east 100 no_pods"),
        (|it| it.import.candidates[0].draining = true, "east 100 no_pods"),
        (|it| it.withdraw("west"), "east 100 ok"),
        (|it| it.drain("east"), "east 100 drain"),
        (|it| it.eject("east", 1), "east 100 ok"),
        (|it| it.eject("east", 2), "east 100 errors"),
        (|it| it.health.reasons = [(name("east"), DisplacementReason::Latency)].into(), "east 100 latency"),
        (|it| it.import.service_type = ServiceType::Headless, "not balanced"),
    ]);
}

#[test]
fn a_drain_that_moves_nothing_is_no_reason_and_one_that_does_comes_first() {
    let (mut situation, mut healthy) = (Situation::new(), HealthyImport::default());
    situation.drain("east");
    situation.eject("east", 2);
    assert_eq!(situation.describe(&mut healthy), "east 100 drain");
    situation.lose("north");
    situation.lose("west");
    assert_eq!(situation.describe(&mut healthy), "east 100 errors");
}

#[test]
fn normal_shares_follow_the_traffic_setting_and_the_policy() {
    fn halves() -> Value {
        json!({"clusters": [{"name": "north", "weight": 1}, {"name": "west", "weight": 1}]})
    }
    fn spill() -> Value {
        json!({"spillBelowHealthyPercent": 70})
    }
    check(&[
        (
            |it| it.with_traffic(TrafficPolicy::Spread).withdraw("west"),
            "east 33 ok, north 33 ok, west 33 link_down",
        ),
        (|it| it.with_traffic(TrafficPolicy::Zone).withdraw("west"), "east 100 ok"),
        (|it| it.with_traffic(TrafficPolicy::Zone).lose("east"), "east 100 no_pods"),
        (|it| it.with_policy(halves()).lose("west"), "north 50 ok, west 50 no_pods"),
        (
            |it| it.with_policy(halves()).import.candidates[2].tier = Tier::Avoided,
            "north 50 ok, west 50 link_down",
        ),
        (
            |it| it.with_policy(json!({"clusters": [{"region": "west"}]})).withdraw("west"),
            "west 100 link_down",
        ),
        (|it| it.with_policy(spill()).set_unready("east", 2), "east 100 no_pods"),
        (|it| it.with_policy(spill()).eject("east", 1), "east 100 errors"),
        (|it| it.with_policy(json!({"spillBelowHealthyPercent": 50})).set_unready("east", 1), "east 100 ok"),
    ]);
}

#[test]
fn the_local_pods_of_a_local_name_come_first_without_an_export() {
    check(&[
        (|it| it.with_local_name(true).withdraw("west"), "east 100 ok"),
        (|it| it.with_local_name(false).withdraw("west"), "east 100 no_pods"),
        (|it| it.with_local_name(true).drain("east"), "east 100 drain"),
        (|it| it.with_local_name(true).eject("east", 1), "east 100 errors"),
    ]);
}

#[test]
fn an_exporter_that_was_never_ready_counts_as_one_endpoint() {
    let mut situation = Situation::new();
    situation.with_traffic(TrafficPolicy::Spread).lose("west");
    assert_eq!(situation.describe(&mut HealthyImport::default()), "east 40 ok, north 40 ok, west 20 no_pods");
}

#[test]
fn calls_are_pinned_by_a_backend_of_their_route_that_names_their_cluster() {
    let backend = Backend::Import { service: name("shop/cart"), port: 80, cluster: Some(name("west")) };
    let rule = Rule {
        route: "shop/canary".to_owned(),
        index: 0,
        name: None,
        matches: Vec::new(),
        server_names: Vec::new(),
        filters: Default::default(),
        backends: vec![WeightedBackend { backend, weight: 1, filters: Default::default() }],
        timeouts: Default::default(),
        retry: None,
        policies: Vec::new(),
        session_persistence: None,
    };
    for (kind, route, cluster, expected) in [
        (ObjectKind::HttpRoute, "shop/canary", "west", true),
        (ObjectKind::HttpRoute, "shop/canary", "north", false),
        (ObjectKind::HttpRoute, "", "west", false),
        (ObjectKind::TcpRoute, "", "west", true),
    ] {
        let routing =
            Routing { ports: [(80, PortRoutes { kind, rules: vec![rule.clone()] })].into(), policy: None };
        let edge = RequestEdge::new(ConnectionSide::Calling, name("shop/cart"));
        let edge = RequestEdge { route: route.to_owned(), peer_cluster: Some(name(cluster)), ..edge };
        assert_eq!(is_pinned(&routing, &edge), expected, "{kind:?} {route} {cluster}");
    }
}
