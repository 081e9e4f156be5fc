//! Tests the problems for agents and proxies that cannot follow a drain or enforce an identity grant.

use super::*;
use sealane_core::command::AdminAction;
use sealane_core::diagnostics::capabilities::{CapabilityReport, OutdatedProxies, ProxyCapability};
use sealane_core::model::drain::DrainSpec;
use sealane_core::testing::{interest, lanes};

fn current() -> DiagnosisFixture {
    DiagnosisFixture::two_exporters(http(), http())
}

fn with_old_proxies(cluster: &str, role: ProxyRole) -> DiagnosisFixture {
    let group =
        |missing| OutdatedProxies { missing, role, count: 7, examples: vec!["shop/web-0".to_owned()] };
    let outdated = [ProxyCapability::Drains, ProxyCapability::IdentityGrants].map(group).into();
    let mut fixture = current();
    fixture.summary(cluster).capabilities =
        Some(CapabilityReport { outdated, ..CapabilityReport::default() });
    fixture
}

fn drain_west(mut fixture: DiagnosisFixture, spec: DrainSpec) -> DiagnosisFixture {
    fixture.world.admin(AdminAction::Drain { name: name("west"), spec });
    fixture
}

fn restrict(fixture: &mut DiagnosisFixture, cluster: &str) {
    let id = fixture.world.id(cluster);
    Arc::make_mut(fixture.world.state.clusters.get_mut(&id).unwrap()).identities.namespaces =
        vec!["shop".to_owned()];
}

#[test]
fn a_released_agent_is_named_only_while_it_calls_a_drained_cluster_or_is_drained() {
    let mut fixture = current();
    for cluster in ["east", "west"] {
        fixture.summary(cluster).capabilities = None;
    }
    assert_eq!(fixture.problems(), []);
    fixture.world.drain("west", 0);
    let message = |fixture: &DiagnosisFixture| fixture.only(Code::DrainIncomplete).message;
    assert_eq!(
        message(&fixture),
        "older than 0.5, and unable to follow this drain of west: the agent of east and west"
    );
    fixture.world.put("east", vec![interest(&["other"])]);
    assert!(message(&fixture).ends_with(": the agent of west"));
    fixture.world.undrain("west");
    assert!(!fixture.has(Code::DrainIncomplete));
}

#[test]
fn released_proxies_are_named_only_for_a_drain_that_they_cannot_follow() {
    let sidecars = || with_old_proxies("east", ProxyRole::Sidecar);
    let mut whole = drain_west(sidecars(), DrainSpec::default());
    assert_eq!(whole.problems(), []);
    whole.summary("east").capabilities.as_mut().unwrap().partial_drains.insert(name("west"));
    assert!(whole.has(Code::DrainIncomplete), "only some ports move");

    let partial = drain_west(sidecars(), DrainSpec { keep_percent: 10, ..DrainSpec::default() })
        .only(Code::DrainIncomplete);
    assert!(partial.message.ends_with(": 7 proxies in east (shop/web-0 and 6 more)"), "{partial:?}");
    let closing = drain_west(sidecars(), DrainSpec { close_after_ms: Some(1_000), ..DrainSpec::default() });
    assert_eq!(closing.only(Code::DrainIncomplete).affects, "in east: open connections are not closed");
}

#[test]
fn only_the_ingress_of_the_drained_cluster_matters_for_its_gateways() {
    let drained = |cluster, role| {
        drain_west(with_old_proxies(cluster, role), DrainSpec { gateways: true, ..DrainSpec::default() })
    };
    assert_eq!(drained("west", ProxyRole::Sidecar).problems(), []);
    assert_eq!(drained("east", ProxyRole::Ingress).problems(), []);
    assert_eq!(
        drained("west", ProxyRole::Ingress).only(Code::DrainIncomplete).affects,
        "in west: the Gateways of west still pass their health check"
    );
}

#[test]
fn a_silent_agent_is_named_unless_it_has_passed_the_drain_on() {
    let reachable = || {
        let mut fixture = current();
        fixture.world.put("east", vec![lanes(&[("west", state::LaneVerdict::Up)])]);
        fixture
    };
    let mut fixture = reachable();
    fixture.world.lapse("west");
    fixture.world.drain("west", 0);
    assert!(
        fixture.only(Code::DrainIncomplete).affects.starts_with("the callers in west still use its pods")
    );

    let mut fixture = reachable();
    fixture.world.drain("west", 0);
    fixture.world.at += 60_000;
    fixture.world.lapse("west");
    assert!(!fixture.has(Code::DrainIncomplete));
}

#[test]
fn partners_that_cannot_enforce_an_identity_grant_are_named() {
    let mut fixture = with_old_proxies("north", ProxyRole::Sidecar);
    fixture.summary("west").capabilities = None;
    fixture.summary("east").capabilities = None;
    assert_eq!(fixture.problems(), []);
    restrict(&mut fixture, "east");
    assert_eq!(
        fixture.only(Code::GrantUnenforced).message,
        "older than 0.5, and unable to enforce the identity grant \"shop\" of east: the agent of west; 7 proxies in north \
         (shop/web-0 and 6 more)"
    );
    fixture.world.put("east", vec![interest(&["other"])]);
    assert!(!fixture.has(Code::GrantUnenforced), "east has no partner");
}
