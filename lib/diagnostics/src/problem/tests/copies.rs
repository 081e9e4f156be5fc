//! Tests the problems with copies of federation-wide objects.

use super::*;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::route_coverage::{RouteCoverage, RouteGap};
use sealane_core::testing::{federated, lanes, routed};

const MINUTE_MS: u64 = 60_000;

fn route(version: &str) -> Export {
    routed(vec![federated("HTTPRoute", "rewrite", version)])
}

fn conflicted(object: &str) -> ConfigFinding {
    let finding = ConfigFinding::new(
        FindingKind::Conflicted,
        &object,
        "spec.parentRefs",
        "is not accepted",
        "it is ignored",
    );
    ConfigFinding { service: Some(key("shop/cart")), ..finding }
}

#[test]
fn equal_copies_are_no_problem_although_a_released_agent_reports_a_conflict() {
    let mut fixture = DiagnosisFixture::two_exporters(route("v1"), route("v1"));
    fixture.summary("north").capabilities = None;
    fixture.summary("north").config_findings.push(conflicted("HTTPRoute shop/rewrite"));
    assert_eq!(fixture.problems_after(20 * MINUTE_MS), []);
}

#[test]
fn other_conflicts_are_still_reported() {
    let mut fixture = DiagnosisFixture::two_exporters(route("v1"), route("v1"));
    fixture.summary("north").config_findings = vec![conflicted("HTTPRoute shop/local")];
    assert!(fixture.has(Code::ConfigIneffective));
    fixture.summary("north").config_findings = vec![conflicted("HTTPRoute shop/rewrite")];
    assert_eq!(fixture.problems(), [], "the summary may be older than the owner's change");
    assert_eq!(fixture.problems_after(MINUTE_MS).len(), 1);
}

#[test]
fn a_differing_copy_is_one_warning_after_a_rollout_has_stalled() {
    let mut fixture = DiagnosisFixture::two_exporters(route("v2"), route("v1"));
    fixture.summary("north").config_findings.push(conflicted("HTTPRoute shop/rewrite"));
    assert_eq!(fixture.problems_after(9 * MINUTE_MS), []);
    fixture.export("west", route("v3"));
    fixture.export("north", route("v2"));
    assert_eq!(fixture.problems_after(9 * MINUTE_MS), [], "the next step has its own period");
    let [found] = &fixture.problems_after(MINUTE_MS)[..] else { panic!("{:?}", fixture.codes()) };
    assert_eq!((found.code, found.since), (Code::CopiesDiffer, Some(NOW.plus(9 * MINUTE_MS))));
    assert_eq!(
        found.message,
        "west owns the routes and policies of shop/cart, and has no equal copy of HTTPRoute shop/rewrite in north"
    );
    assert!(found.next_step.starts_with("apply the same version in west and in north"), "{found:?}");
    fixture.export("north", route("v3"));
    assert!(!fixture.has(Code::CopiesDiffer));
}

#[test]
fn a_change_that_waits_for_a_silent_owner_names_the_transfer_at_once() {
    let mut fixture = DiagnosisFixture::two_exporters(route("bad"), route("bad"));
    fixture.world.lapse("west");
    assert!(!fixture.has(Code::CopiesDiffer));
    fixture.export("north", route("corrected"));
    let next_step = fixture.only(Code::CopiesDiffer).next_step;
    assert!(next_step.ends_with("`sealane cluster transfer west north --service shop/cart`"), "{next_step}");
}

#[test]
fn an_object_that_the_owner_deleted_is_reported_while_a_copy_keeps_it() {
    let mut fixture = DiagnosisFixture::two_exporters(route("v1"), route("v1"));
    fixture.export("west", http());
    assert_eq!(fixture.problems_after(9 * MINUTE_MS), []);
    fixture.problems_after(MINUTE_MS);
    assert_eq!(
        fixture.only(Code::CopiesDiffer).next_step,
        "to keep it, apply it in west. To end it, delete it in north too, or run `sealane cluster transfer west west --service shop/cart`"
    );
}

#[test]
fn a_successor_without_a_copy_has_deleted_nothing() {
    let mut fixture = DiagnosisFixture::two_exporters(route("v1"), http());
    fixture.export("east", route("v1"));
    fixture.world.put("west", vec![CatalogChange::RemoveExport { service: key("shop/cart") }]);
    assert_eq!(fixture.world.state.service_config(&key("shop/cart")).retained().len(), 1);
    fixture.problems_after(20 * MINUTE_MS);
    assert!(!fixture.has(Code::CopiesDiffer));
}

#[test]
fn a_released_agent_that_suspends_the_objects_of_a_lost_owner_is_named() {
    let mut fixture = DiagnosisFixture::two_exporters(route("v1"), route("v1"));
    let coverage = RouteCoverage { service: key("shop/cart"), gaps: [RouteGap::NotApplied].into() };
    fixture.summary("east").route_coverage = Some(vec![coverage]);
    fixture.summary("east").capabilities = None;
    assert!(!fixture.has(Code::RoutesSuspended), "west is reachable");
    fixture.world.put("east", vec![lanes(&[("west", state::LaneVerdict::Down)])]);
    assert_eq!(
        fixture.only(Code::RoutesSuspended).message,
        "the agent of east is older than 0.5, and suspends HTTPRoute shop/rewrite while west is unreachable"
    );
    fixture.summary("east").capabilities = Some(Default::default());
    assert!(!fixture.has(Code::RoutesSuspended));
}
