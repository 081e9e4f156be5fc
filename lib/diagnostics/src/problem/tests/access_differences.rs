//! Tests the comparison of the exporters' access rules, and the advice about refusals that other exporters bypass.

use super::*;
use sealane_core::diagnostics::access_digest::{AccessDigest, AccessSummary, ExportAccess, RuleDigests};

fn rules(allows: Option<&[u64]>, denies: &[u64]) -> AccessDigest {
    let allows = allows.map(|allows| allows.iter().copied().collect());
    AccessDigest {
        enforced: RuleDigests { allows, denies: denies.iter().copied().collect() },
        with_audited: None,
    }
}

fn denying() -> AccessDigest {
    rules(None, &[9])
}

fn report(
    fixture: &mut DiagnosisFixture,
    cluster: &str,
    variants: &[AccessDigest],
    is_difference_intended: bool,
) {
    let access =
        ExportAccess { variants: variants.iter().cloned().map(Arc::new).collect(), is_difference_intended };
    fixture.summary(cluster).access =
        Some(AccessSummary { exports: [(key("shop/cart"), access)].into(), ..AccessSummary::default() });
}

fn exporters(of_west: &[AccessDigest], of_north: &[AccessDigest]) -> DiagnosisFixture {
    let mut fixture = DiagnosisFixture::two_exporters(http(), http());
    report(&mut fixture, "west", of_west, false);
    report(&mut fixture, "north", of_north, false);
    fixture
}

fn described(mut fixture: DiagnosisFixture) -> String {
    let problems = fixture.problems_after(30_000);
    let prefix = "the exporters of shop/cart enforce different access rules: ";
    problems.iter().map(|problem| problem.message.trim_start_matches(prefix)).collect()
}

#[test]
fn each_kind_of_difference_names_the_exporter_that_admits_more() {
    let audited = AccessDigest { with_audited: Some(denying().enforced), ..AccessDigest::default() };
    for (of_west, of_north, expected) in [
        (denying(), denying(), ""),
        (denying(), rules(None, &[]), "north admits every caller, while west enforces an AccessPolicy"),
        (denying(), audited, "north only audits rules that west enforces"),
        (
            rules(Some(&[1]), &[9]),
            denying(),
            "north admits every caller that it does not deny, while west has allow rules",
        ),
        (rules(Some(&[1]), &[9]), rules(Some(&[1]), &[]), "north lacks a deny rule that west enforces"),
        (rules(Some(&[1, 2]), &[]), rules(Some(&[1]), &[]), "west has an allow rule that north lacks"),
        (rules(Some(&[1]), &[9]), rules(Some(&[]), &[]), "west has an allow rule that north lacks"),
        (
            rules(Some(&[1]), &[]),
            rules(Some(&[2]), &[]),
            "north has other allow rules than west; west has other allow rules than north",
        ),
    ] {
        assert_eq!(described(exporters(&[of_west], &[of_north])), expected);
    }
}

#[test]
fn a_cluster_without_policies_is_named_after_the_grace_period() {
    let mut fixture = exporters(&[denying()], &[]);
    fixture.summary("north").access = Some(AccessSummary { is_all_open: true, ..AccessSummary::default() });
    assert_eq!(fixture.problems_after(29_000), []);
    let [found] = &fixture.problems_after(1_000)[..] else { panic!("{:?}", fixture.codes()) };
    assert_eq!((found.code, &found.subject), (Code::AccessDiffers, &service("shop/cart", Some("north"))));
    assert!(
        found.next_step.contains("`sealane.dev/require-policy: NAME` to the ServiceExport in west"),
        "{found:?}"
    );
}

#[test]
fn unknown_rules_are_not_open() {
    for access in [None, Some(AccessSummary::default())] {
        let mut fixture = exporters(&[denying()], &[]);
        fixture.summary("north").access = access;
        assert_eq!(described(fixture), "");
    }
    assert_eq!(described(exporters(&[denying()], &[])), "", "an export without pods");
    let mut fixture = exporters(&[denying()], &[]);
    fixture.summary("north").access = Some(AccessSummary { omitted: 2, ..AccessSummary::default() });
    assert_eq!(described(fixture), "the access rules of 2 exports in north exceed the limits of a summary");
}

#[test]
fn some_pods_must_admit_more_than_all_pods_of_the_other_exporter() {
    let mixed = [denying(), AccessDigest::default()];
    assert_eq!(described(exporters(&mixed, &mixed)), "");
    assert!(described(exporters(&[denying()], &mixed)).starts_with("north admits every caller"));
}

#[test]
fn only_the_stricter_exporter_or_the_owner_can_mark_a_difference() {
    let open = AccessDigest::default;
    for (of_west, of_north, marked, is_reported) in [
        (denying(), open(), "north", true),
        (denying(), open(), "west", false),
        (open(), denying(), "north", false),
        (open(), denying(), "west", false),
    ] {
        let mut fixture = DiagnosisFixture::two_exporters(http(), http());
        report(&mut fixture, "west", &[of_west], marked == "west");
        report(&mut fixture, "north", &[of_north], marked == "north");
        assert_eq!(!described(fixture).is_empty(), is_reported, "{marked}");
    }
}

#[test]
fn a_left_out_exporter_is_reported_once() {
    let mut fixture = exporters(&[denying()], &[AccessDigest::default()]);
    fixture.export("west", protected(true, true));
    fixture.problems_after(60_000);
    assert_eq!(fixture.codes(), [(Code::PolicyMissing, service("shop/cart", Some("north")))]);
}

#[test]
fn a_refusal_says_which_exporter_bypasses_it() {
    let mut fixture = exporters(&[denying()], &[AccessDigest::default()]);
    let refusal =
        failure("shop/cart", (ConnectionSide::Called, Some("east")), CallFailureReason::NotAllowed, 40);
    fixture.summary("west").failures.push(refusal);
    let found = fixture.only(Code::CallerNotAllowed);
    assert!(
        found.message.ends_with("The pods in north have other rules, and may serve the same callers"),
        "{found:?}"
    );
    assert!(
        found.next_step.contains("If the refusal is right, enforce the same rules in north"),
        "{found:?}"
    );
}

#[test]
fn a_refused_failover_names_both_remedies_unless_it_is_intended() {
    let refused = RefusedFailover {
        service: key("shop/cart"),
        cluster: name("west"),
        reason: "a deny rule matches".to_owned(),
        callers: ["shop/web".to_owned()].into(),
        admitted_by: [name("north")].into(),
    };
    let problems = |fixture: &DiagnosisFixture| {
        let input = DiagnosisInput { refused_failovers: vec![refused.clone()], ..fixture.input() };
        find(&input, &mut TrafficHistory::default())
    };
    let mut fixture = DiagnosisFixture::two_exporters(http(), http());
    let next_step = problems(&fixture).remove(0).next_step;
    assert!(
        next_step.contains("sealane.dev/require-policy") && next_step.contains("admit them in west"),
        "{next_step}"
    );
    report(&mut fixture, "west", &[denying()], true);
    assert_eq!(problems(&fixture), []);
}
