//! The reports about clusters and identities that match no caller.

use super::testing::{pod, policy};
use super::*;
use crate::access_findings::{access_findings, rule_findings, rule_warnings};
use crate::proxy_config::testing::{ConfigTestState, catalog, held, peer};
use crate::view::CachedView;
use serde_json::{Value, json};

const ISTIO: &str = "spiffe://cluster.local/ns/shop/sa/client";

fn index(rule: &Value) -> ClusterIndex {
    let mut index = ClusterIndex::default();
    index.apply(pod("a", Some(15008)));
    index.apply(policy(json!({"mtls": "Strict", "rules": [rule]})));
    index
}

/// The reasons of `Enforced` and `ResolvedRefs`, and the findings, in the cluster `east`.
fn status(rule: &Value, view: CachedView) -> (String, Vec<String>) {
    let (index, config) =
        (index(rule), ConfigTestState::new(view, catalog(&[])).build(&SharedProxyConfig::default()));
    let mut all =
        access_statuses(&index, &ProxyAccessReports::default(), &KeySetStatuses::new(), Some(&config), None);
    let (key, status) = all.pop_first().unwrap();
    let conditions = status.conditions.iter().filter(|it| ["Enforced", "ResolvedRefs"].contains(&it.kind));
    let findings = access_findings(&index, &key, &status.reports);
    (
        Vec::from_iter(conditions.map(|it| it.reason.as_str())).join(" "),
        findings.iter().map(ToString::to_string).collect(),
    )
}

fn with_west() -> CachedView {
    held(1, vec![peer("west")])
}

#[test]
fn name_that_matches_nobody_is_reported_in_every_kind_of_rule() {
    let except = |exception: Value| json!({"deny": {"ports": [80], "except": exception}});
    for (rule, reasons, findings) in [
        (
            json!({"deny": {"identities": ["spiffe://west.fed/ns/shop/*", "spiffe://east.fed/*"]}}),
            "Enforced",
            0,
        ),
        (json!({"identities": ["spiffe://nobody.invalid/nobody"]}), "Enforced", 0),
        (
            json!({"deny": {"identities": ["spiffe://nobody.invalid/nobody"]}}),
            "DenyMatchesNobody UnknownTrustDomain",
            1,
        ),
        (json!({"deny": {"identities": ["*/sa/web", ISTIO]}}), "DenyMatchesNobody UnknownTrustDomain", 1),
        (
            json!({"deny": {"http": {"ports": [80], "paths": ["/a"], "identities": [ISTIO]}}}),
            "DenyMatchesNobody UnknownTrustDomain",
            1,
        ),
        (
            json!({"deny": {"clusters": ["wset"], "identities": ["*/sa/web"]}}),
            "DenyMatchesNobody UnknownCluster",
            1,
        ),
        (json!({"identities": [ISTIO, "spiffe://wset.fed/*"]}), "Enforced UnknownTrustDomain", 2),
        (
            json!({"identities": ["spiffe://east.fed/*"], "clusters": ["west"]}),
            "Enforced ConflictingFields",
            1,
        ),
        (json!({"deny": {"identities": ["*/ns/shop"]}}), "DenyMatchesNobody ImpossibleIdentity", 1),
        (except(json!({"identities": ["*/ns/ops"]})), "Enforced ImpossibleIdentity", 1),
    ] {
        let found = status(&rule, with_west());
        assert_eq!((found.0.as_str(), found.1.len()), (reasons, findings), "{rule}: {found:?}");
    }
}

#[test]
fn finding_names_the_pattern_and_the_remedy() {
    let expected = format!(
        "AccessPolicy shop/all names the identity {ISTIO}, which has the trust domain cluster.local of no cluster and no \
         accepted ForeignMesh; begin with */ns/ to match all clusters; spec.rules[0] denies no caller by this name"
    );
    assert_eq!(status(&json!({"deny": {"identities": [ISTIO]}}), with_west()).1, [expected]);
}

#[test]
fn agent_without_a_view_doubts_no_cluster_or_trust_domain() {
    let rule = json!({"deny": {"identities": [ISTIO], "clusters": ["west"]}});
    assert_eq!(status(&rule, CachedView::empty()), ("Enforced".to_owned(), Vec::new()));
}

#[test]
fn errors_and_warnings_without_a_cluster() {
    for (rule, is_foreign, expected) in [
        (json!({"deny": {"identities": ["*/ns/shop/sa/web/"]}}), false, (1, 0)),
        (json!({"identities": ["*/ns/shop"]}), false, (0, 1)),
        // A foreign mesh can issue `spiffe://legacy.example/ns/shop`, but its callers have no cluster.
        (json!({"deny": {"identities": ["*/ns/shop"]}}), false, (0, 1)),
        (json!({"deny": {"identities": ["*/ns/shop"], "clusters": ["west"]}}), false, (1, 0)),
        (json!({"deny": {"identities": ["*/ns/shop/*", "spiffe://legacy.example/ns/shop"]}}), false, (0, 0)),
        (json!({"deny": {"identities": [ISTIO]}}), false, (0, 1)),
        (json!({"deny": {"identities": [ISTIO]}}), true, (0, 0)),
        (json!({"deny": {"identities": ["spiffe://any.example/a"], "clusters": ["any"]}}), false, (0, 0)),
    ] {
        let (key, policy) = index(&rule).policies.pop_first().unwrap();
        assert_eq!(
            (rule_findings(&key, &policy).len(), rule_warnings(&key, &policy, |_| is_foreign).len()),
            expected,
            "{rule}"
        );
    }
}
