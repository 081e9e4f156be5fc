use super::{CommandChanges, Kind, WithdrawnClusters, describe_command};
use proptest::prelude::*;
use sealane_core::command::{Action, AddCluster, AdminAction, CatalogChange, Command, admin_key};
use sealane_core::identity::Principal;
use sealane_core::model::drain::DrainSpec;
use sealane_core::model::service::{ExportSpec, IpFamily};
use sealane_core::state::{LaneVerdict, UserCertificate, UserId, UserRole};
use sealane_core::testing::histories::{HistoryStep, steps};
use sealane_core::testing::{
    TestFederation, added, admin, endpoint, federated, gateway, http, interest, lanes, name, port, put,
    put_endpoints, routed, scope, spec,
};
use sealane_core::time::Millis;

/// Applies commands, and returns their history entries.
trait Described {
    fn run_described(&mut self, principal: Option<Principal>, action: Action) -> CommandChanges;
    fn write_described(&mut self, cluster: &str, changes: Vec<CatalogChange>) -> CommandChanges;
}

impl Described for TestFederation {
    fn run_described(&mut self, principal: Option<Principal>, action: Action) -> CommandChanges {
        let before = self.state.clone();
        let applied = self.run(principal, action);
        let (_, command) = self.log.last().unwrap();
        describe_command(&before, command, &self.state, &applied.events)
    }

    fn write_described(&mut self, cluster: &str, changes: Vec<CatalogChange>) -> CommandChanges {
        let before = self.state.clone();
        let applied = self.applied(cluster, changes);
        let (_, command) = self.log.last().unwrap();
        describe_command(&before, command, &self.state, &applied.events)
    }
}

/// Formats the entries with their author, one per line.
fn lines(described: &CommandChanges) -> Vec<String> {
    let endpoints = described.endpoints.iter().map(|change| change.to_change());
    let all = described.changes.iter().cloned().chain(endpoints);
    all.map(|change| format!("{} [{}] {}: {}", described.by, change.kind, change.subject, change.message))
        .collect()
}

#[test]
fn export_and_endpoint_changes_are_recorded_with_author() {
    let mut world = TestFederation::of(&["east", "west"]);
    let exported = world.write_described("east", vec![put("shop/cart", http())]);
    let expected =
        "agent of east [export-added] service shop/cart in east: east exports shop/cart, ports http 80/TCP";
    assert_eq!(lines(&exported), [expected]);
    let mut slow = endpoint("east", 2);
    slow.ready = false;
    let filled =
        world.write_described("east", vec![put_endpoints("shop/cart", vec![endpoint("east", 1), slow])]);
    let expected = "agent of east [endpoints-changed] service shop/cart in east: endpoints of shop/cart in east: 2 added; \
                1 of 2 are ready";
    assert_eq!(lines(&filled), [expected]);
    let mut changed = sealane_core::testing::export(spec(vec![port("http", 81)]));
    changed.importers = Some([name("west")].into());
    let expected = "agent of east [export-changed] service shop/cart in east: east changed its export of shop/cart: its ports \
                are http 81/TCP now; only west may import it";
    assert_eq!(lines(&world.write_described("east", vec![put("shop/cart", changed)])), [expected]);
    let gone = CatalogChange::RemoveExport { service: "shop/cart".parse().unwrap() };
    let expected =
        "agent of east [export-removed] service shop/cart in east: east no longer exports shop/cart";
    assert_eq!(lines(&world.write_described("east", vec![gone])), [expected]);
}

#[test]
fn route_changes_are_recorded_with_old_and_new_values() {
    let mut world = TestFederation::of(&["east", "west"]);
    world.put("east", vec![put("shop/cart", http())]);
    world.put("west", vec![put("shop/cart", http())]);
    let canary = |timeout: &str| {
        let mut route = federated("HTTPRoute", "canary", "");
        route.spec = serde_json::json!({"rules": [{"timeouts": {"request": timeout}}]}).to_string().into();
        put("shop/cart", routed(vec![route]))
    };
    let mut write = |cluster, change| {
        let changes = world.write_described(cluster, vec![change]).changes;
        changes.iter().map(|change| format!("[{}] {}", change.kind, change.message)).collect::<Vec<_>>()
    };
    assert_eq!(
        write("east", canary("1s")),
        ["[route-added] east added HTTPRoute shop/canary for shop/cart: rules[0]: {timeouts: {request: 1s}}"]
    );
    assert_eq!(
        write("east", canary("2s")),
        [
            "[route-changed] east changed HTTPRoute shop/canary for shop/cart: rules[0].timeouts.request: 1s -> 2s"
        ]
    );
    assert_eq!(
        write("west", canary("3s")),
        [
            "[route-added] west added HTTPRoute shop/canary for shop/cart: rules[0]: {timeouts: {request: 3s}}; it has no effect, because east is the \
          owner"
        ]
    );
    assert_eq!(
        write("east", CatalogChange::RemoveExport { service: "shop/cart".parse().unwrap() }),
        [
            "[export-removed] east no longer exports shop/cart",
            "[route-removed] east removed HTTPRoute shop/canary for shop/cart: rules[0]: {timeouts: {request: 2s}}",
            "[route-owner-changed] west is now the owner of shop/cart, instead of east; routes and policies in force: \
             1 removed, 1 added",
        ]
    );
    let many = (0..30).map(|n| federated("HTTPRoute", &n.to_string(), "v1 1")).collect();
    let entries = write("west", put("shop/cart", routed(many)));
    assert_eq!(entries[20..], ["[route-changed] west changed 11 more routes or policies for shop/cart"]);
}

fn by_admin(world: &mut TestFederation, action: AdminAction) -> Vec<String> {
    let key = world.admin_key();
    lines(&world.run_described(admin(), Action::Admin { key, action }))
}

#[test]
fn a_drain_is_recorded_from_its_start_to_its_end() {
    let mut world = TestFederation::of(&["east", "west"]);
    let drain = |spec| AdminAction::Drain { name: name("west"), spec };
    assert_eq!(
        by_admin(&mut world, drain(DrainSpec { reason: "upgrade".to_owned(), ..DrainSpec::default() })),
        [
            "ada [cluster-drained] cluster west: cluster west was drained: 0% of its traffic stays, until it is undrained; \
          reason: \"upgrade\""
        ]
    );
    let timed =
        DrainSpec { keep_percent: 10, duration_ms: Some(5_000), gateways: true, ..DrainSpec::default() };
    assert_eq!(
        by_admin(&mut world, drain(timed)),
        [
            "ada [drain-changed] cluster west: the drain of west was replaced: 10% of its traffic stays, for 5 s; its Gateways \
          fail their health check"
        ]
    );
    world.at += 5_000;
    let expire = Action::ExpireDrain { cluster: world.id("west") };
    assert_eq!(
        lines(&world.run_described(None, expire)),
        ["the servers [drain-expired] cluster west: the drain of west expired, and calls return to it"]
    );
    world.drain("west", 0);
    let undrain = || AdminAction::Undrain { name: name("west") };
    assert_eq!(
        by_admin(&mut world, undrain()),
        ["ada [cluster-undrained] cluster west: cluster west was undrained, and calls return to it"]
    );
    assert_eq!(by_admin(&mut world, undrain()), [""; 0]);
}

#[test]
fn a_cluster_that_joins_drained_is_recorded_as_drained() {
    let mut world = TestFederation::of(&["east"]);
    world.admin(AdminAction::AddCluster(AddCluster { drained: true, ..added("west") }));
    let join = Action::JoinByIssuer {
        proof: world.proof("west", [9; 32]),
        key: [1; 32],
        not_after: Millis(1 << 40),
    };
    let kinds: Vec<Kind> = world.run_described(None, join).changes.iter().map(|change| change.kind).collect();
    assert_eq!(kinds, [Kind::ClusterJoined, Kind::ClusterDrained]);
}

#[test]
fn an_equal_copy_and_a_transfer_change_no_route() {
    let mut world = TestFederation::of(&["east", "west"]);
    let cart = || vec![put("shop/cart", routed(vec![federated("HTTPRoute", "canary", "v1 1")]))];
    world.put("east", cart());
    let copied = lines(&world.write_described("west", cart()));
    assert!(copied[1].ends_with("; it is an equal copy, and east is the owner"), "{copied:?}");
    let services = ["shop/cart".parse().unwrap()].into();
    assert_eq!(
        by_admin(&mut world, AdminAction::TransferOwnership { services, to: name("west") }),
        [
            "ada [route-owner-changed] service shop/cart in west: the ownership of shop/cart was transferred from east to west; \
          the same routes and policies stay in force"
        ]
    );
}

#[test]
fn a_required_policy_and_its_absence_are_recorded() {
    let mut world = TestFederation::of(&["east"]);
    world.put("east", vec![put("shop/cart", http())]);
    let mut write = |required: Option<&str>, enforced: &[&str]| {
        let mut spec = spec(vec![port("http", 80)]);
        spec.protection.required_policy = required.map(str::to_owned);
        spec.protection.enforced_policies = enforced.iter().map(|&policy| policy.to_owned()).collect();
        let changes = world
            .write_described("east", vec![put("shop/cart", sealane_core::testing::export(spec))])
            .changes;
        changes.iter().map(|change| format!("[{}] {}", change.kind, change.message)).collect::<Vec<_>>()
    };
    assert_eq!(
        write(Some("deny"), &["deny"]),
        ["[required-policy-changed] shop/cart now requires the AccessPolicy deny of every exporter"]
    );
    assert_eq!(
        write(Some("deny"), &[]),
        [
            "[export-changed] east changed its export of shop/cart: it lacks the required AccessPolicy deny, and gets no calls"
        ]
    );
    assert_eq!(
        write(None, &[])[1..],
        ["[required-policy-changed] shop/cart no longer requires the AccessPolicy deny"]
    );
}

#[test]
fn ip_families_that_go_with_the_last_endpoint_are_no_change_of_the_export() {
    let mut world = TestFederation::of(&["east"]);
    world.put("east", vec![put("shop/cart", http())]);
    let mut described = |ip_families| {
        let export =
            sealane_core::testing::export(ExportSpec { ip_families, ..spec(vec![port("http", 80)]) });
        lines(&world.write_described("east", vec![put("shop/cart", export)])).concat()
    };
    assert_eq!([described(Vec::new()), described(vec![IpFamily::V4])], ["", ""]);
    assert!(described(vec![IpFamily::V6]).ends_with("its IP families changed"));
}

#[test]
fn endpoint_changes_add_up_to_what_is_there_now() {
    let mut world = TestFederation::of(&["east"]);
    world.put("east", vec![put("shop/cart", http())]);
    let mut sum = world
        .write_described("east", vec![put_endpoints("shop/cart", vec![endpoint("east", 1)])])
        .endpoints
        .remove(0);
    let mut unready = endpoint("east", 1);
    unready.ready = false;
    let both = put_endpoints("shop/cart", vec![unready, endpoint("east", 2)]);
    sum.add(&world.write_described("east", vec![both]).endpoints[0]);
    assert_eq!(
        sum.to_change().message,
        "endpoints of shop/cart in east: 2 added, 1 changed; 1 of 2 are ready"
    );
}

#[test]
fn admin_actions_are_recorded_without_secret() {
    let mut world = TestFederation::of(&["east"]);
    let (key, hash, expires) = (world.admin_key(), [9; 32], sealane_core::time::Millis(1 << 40));
    let create =
        Action::Admin { key, action: AdminAction::CreateToken { hash, scope: scope("west"), expires } };
    let expected = "ada [token-created] cluster west: a join token was created for cluster west";
    assert_eq!(lines(&world.run_described(admin(), create.clone())), [expected]);
    assert!(world.run_described(admin(), create).is_empty(), "the same command again changes nothing");
    let key = world.admin_key();
    let remove = Action::Admin { key, action: AdminAction::RemoveCluster { name: name("east") } };
    assert_eq!(
        lines(&world.run_described(admin(), remove)),
        ["ada [cluster-removed] cluster east: cluster east was removed"]
    );
}

#[test]
fn gateway_and_namespace_changes_record_new_values() {
    let mut world = TestFederation::of(&["east"]);
    let mut second = gateway("east", 2, 1);
    second.ready = false;
    let gateways = CatalogChange::PutGateways { gateways: vec![gateway("east", 1, 1), second] };
    let described = world.write_described("east", vec![gateways, interest(&["bank"])]);
    assert_eq!(
        lines(&described),
        [
            "agent of east [gateways-changed] cluster east: 1 of 2 gateways of east are ready: 192.0.2.1:15443, \
             192.0.2.2:15443 (not ready)",
            "agent of east [namespaces-changed] cluster east: east imports into the namespaces bank, and no longer into shop",
        ]
    );
}

#[test]
fn withdrawal_by_witnesses_is_recorded() {
    let mut world = TestFederation::of(&["east", "west"]);
    world.put("west", vec![put("shop/cart", http())]);
    let mut withdrawn = WithdrawnClusters::of(&world.state);
    let member = world.state.cluster_named(&name("west")).unwrap().clone();
    let session = member.session.as_ref().unwrap().id;
    let lapsed = world.run_described(None, Action::Lapse { cluster: member.id, session });
    assert_eq!(lapsed.by, "the servers");
    assert_eq!(lapsed.changes[0].kind, Kind::LeaseExpired);
    assert_eq!(withdrawn.update(&world.state, &lapsed.standings_to_recheck), []);
    let down = world.write_described("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    assert_eq!(lines(&down), ["agent of east [lane-down] cluster east: east does not reach west"]);
    let turned = withdrawn.update(&world.state, &down.standings_to_recheck);
    assert_eq!(turned.iter().map(|change| change.kind).collect::<Vec<_>>(), [Kind::ClusterWithdrawn]);
    assert_eq!(withdrawn, WithdrawnClusters::of(&world.state));
    let back = world.run_described(None, Action::Revive { cluster: member.id, session });
    let turned = withdrawn.update(&world.state, &back.standings_to_recheck);
    assert_eq!(turned[0].message, "other clusters call west again");
}

#[test]
fn lease_change_rechecks_only_its_cluster_and_lane_targets() {
    let mut world = TestFederation::of(&["east", "north", "west"]);
    world.put("west", vec![put("shop/cart", http())]);
    world.put("east", vec![lanes(&[("west", LaneVerdict::Down)])]);
    let mut lapse = |cluster: &str| {
        let member = world.state.cluster_named(&name(cluster)).unwrap().clone();
        let session = member.session.as_ref().unwrap().id;
        let described = world.run_described(None, Action::Lapse { cluster: member.id, session });
        let names = described.standings_to_recheck.iter().map(|id| world.state.clusters[id].name.to_string());
        names.collect::<Vec<_>>().join(" ")
    };
    assert_eq!([lapse("west"), lapse("north"), lapse("east")], ["west", "north", "east west"]);
}

#[test]
fn every_kind_has_a_name_of_its_own() {
    let names: std::collections::BTreeSet<&str> = Kind::ALL.iter().map(|kind| kind.as_str()).collect();
    assert_eq!(names.len(), Kind::ALL.len());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// The incrementally tracked withdrawn clusters match those computed from the whole state, and a repeated command yields
    /// no history entry.
    #[test]
    fn every_change_is_recorded_exactly_once(steps in steps()) {
        let (mut world, mut last): (_, Option<Command>) = (TestFederation::busy(), None);
        let mut withdrawn = WithdrawnClusters::of(&world.state);
        for step in &steps {
            let Some(command) = world.next(step, last.as_ref()) else { continue };
            let described = world.run_described(command.principal.clone(), command.action.clone());
            if matches!(step, HistoryStep::RepeatLast) {
                prop_assert_eq!(&described.changes, &vec![]);
                prop_assert_eq!(&described.endpoints, &vec![]);
            }
            withdrawn.update(&world.state, &described.standings_to_recheck);
            prop_assert_eq!(&withdrawn, &WithdrawnClusters::of(&world.state));
            last = Some(command);
        }
    }
}

#[test]
fn the_history_names_who_added_and_revoked_whom() {
    let (mut world, ann) =
        (TestFederation::new(), UserId { role: UserRole::Reader, name: "ann".parse().unwrap() });
    let certificate = UserCertificate { generation: 1, not_after: Millis(9_000_000) };
    let revoke = AdminAction::RevokeUser { user: ann.clone(), below: None };
    let lines = [AdminAction::AddUser { user: ann, certificate }, revoke.clone(), revoke].map(|action| {
        let action = Action::Admin { key: admin_key(Millis(world.at), [0; 10]), action };
        assert_eq!(action.version(), 7);
        let described = world.run_described(Some(Principal::Admin("bob".parse().unwrap())), action);
        described
            .changes
            .iter()
            .map(|c| format!("{} [{}] {}", described.by, c.kind, c.message))
            .collect::<Vec<_>>()
    });
    let expected = [
        vec!["bob [credential-issued] a certificate was issued to reader ann"],
        vec!["bob [credential-revoked] the certificates of reader ann were revoked"],
        vec![],
    ];
    assert_eq!(lines, expected);
}
