//! Tests the problems with `sealane.dev/require-policy`, and that other problems do not mislead beside them.

use super::*;
use sealane_core::model::service::InvalidExportReason;

fn north_left_out() -> DiagnosisFixture {
    DiagnosisFixture::two_exporters(protected(true, true), protected(false, false))
}

#[test]
fn a_left_out_exporter_is_one_warning_with_the_policy_and_its_setter() {
    let mut fixture = north_left_out();
    fixture.observation("north").error = format!("shop/cart: {EXPORT_REFUSED_PREFIX}MissingPolicy");
    assert_eq!(
        fixture.problems(),
        [problem(
            (Code::PolicyMissing, ProblemSeverity::Warning),
            service("shop/cart", Some("north")),
            None,
            [
                "north gets no calls to shop/cart, also in a failover. They go to west",
                "west requires the AccessPolicy deny for shop/cart, but north has no valid one in Enforce mode that selects all pods of the Service",
                "apply the AccessPolicy shop/deny in north; `sealane policies shop/cart` shows its conditions. To end the requirement \
                 instead, remove `sealane.dev/require-policy` from the ServiceExport in west",
            ],
        )]
    );
    fixture.export("north", protected(false, true));
    fixture.observation("north").error.clear();
    assert_eq!(fixture.problems(), []);
}

#[test]
fn a_released_agent_is_told_to_upgrade() {
    let mut fixture = north_left_out();
    fixture.summary("north").capabilities = None;
    let found = fixture.only(Code::PolicyMissing);
    assert!(
        found.message.ends_with("the agent of north is older than 0.5, and cannot report its policies"),
        "{found:?}"
    );
    assert!(found.next_step.starts_with("upgrade the agent of north"), "{found:?}");
}

#[test]
fn equal_exports_without_the_policy_are_one_error_that_explains_the_failed_calls() {
    let mut fixture = DiagnosisFixture::two_exporters(protected(true, false), protected(true, false));
    fixture.fail_calls(("east", None), "shop/cart", CallFailureReason::NoHealthyUpstream, 40);
    let [found] = &fixture.problems()[..] else { panic!("{:?}", fixture.codes()) };
    assert_eq!(
        (found.code, found.severity, found.since),
        (Code::PolicyMissing, ProblemSeverity::Error, Some(BEGAN))
    );
}

#[test]
fn the_way_out_depends_on_the_state_of_the_setter() {
    let mut fixture = north_left_out();
    fixture.world.lapse("west");
    let next_step = fixture.only(Code::PolicyMissing).next_step;
    assert!(next_step.ends_with("`sealane cluster transfer west north --service shop/cart`"), "{next_step}");

    let mut fixture = north_left_out();
    fixture.world.put("west", vec![CatalogChange::RemoveExport { service: key("shop/cart") }]);
    let found = fixture.only(Code::PolicyMissing);
    assert_eq!(found.severity, ProblemSeverity::Error);
    assert!(found.message.starts_with("west, which no longer exports it, requires"), "{found:?}");
    assert!(found.next_step.contains("`sealane cluster remove west`"), "{found:?}");
}

#[test]
fn a_left_out_exporter_is_no_failover_for_a_lost_cluster() {
    let mut fixture = north_left_out();
    fixture.world.put("east", vec![sealane_core::testing::lanes(&[("west", state::LaneVerdict::Down)])]);
    fixture.world.lapse("west");
    assert!(fixture.only(Code::ClusterGone).affects.contains("no other cluster has shop/cart"));
    assert_eq!(fixture.only(Code::PolicyMissing).severity, ProblemSeverity::Error);
}

#[test]
fn an_annotation_of_another_exporter_than_the_owner_becomes_a_warning() {
    let mut fixture = DiagnosisFixture::two_exporters(http(), protected(true, true));
    assert_eq!(fixture.only(Code::ConfigIneffective).severity, ProblemSeverity::Notice);
    let [found] = &fixture.problems_after(600_000)[..] else { panic!("{:?}", fixture.codes()) };
    assert_eq!(found.severity, ProblemSeverity::Warning);
    assert!(found.message.contains("binds no other cluster, because west owns shop/cart"), "{found:?}");
}

#[test]
fn replacing_the_application_of_a_drained_cluster_raises_no_warning() {
    let mut fixture = north_left_out();
    fixture.world.drain("north", 0);
    let no_pods =
        sealane_core::command::CatalogChange::RetainEndpoints { service: key("shop/cart"), ids: [].into() };
    fixture.world.put("north", vec![no_pods]);
    assert_eq!(fixture.problems(), []);
    fixture
        .world
        .put("north", vec![put("shop/cart", Export { spec: Err(InvalidExportReason::NoService), ..http() })]);
    assert_eq!(fixture.only(Code::ExportRefused).severity, ProblemSeverity::Notice);
    fixture.world.undrain("north");
    assert_eq!(fixture.only(Code::ExportRefused).severity, ProblemSeverity::Warning);
}

#[test]
fn the_problems_of_many_services_are_limited() {
    let mut fixture = DiagnosisFixture::two_exporters(http(), http());
    for service in (0..25).map(|n| format!("shop/s{n}")) {
        let endpoints = put_endpoints(&service, vec![endpoint("west", 1)]);
        fixture.world.put("west", vec![put(&service, protected(true, false)), endpoints]);
    }
    let problems = fixture.problems();
    assert_eq!((problems.len(), problems.iter().flat_map(Problem::services).count()), (20, 25));
    assert!(
        problems.iter().any(|problem| problem.affects.ends_with("not listed: 5 more problems of this kind"))
    );
}
