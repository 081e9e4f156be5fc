//! Tests the findings and the descriptions of AccessPolicies.

use super::tests::{index, put, reduce, selecting};
use crate::access_findings::access_findings;
use crate::index::{ClusterIndex, IndexChange, IndexedObject, service};
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_route::describe::describe_access;
use serde_json::json;

fn findings(index: &mut ClusterIndex, app: &str, reason: ReportReason) -> Vec<String> {
    let report =
        ObjectReport::new("AccessPolicy shop/p", "spec", reason, ReportEffect::Unspecified, String::new());
    index.apply(put("shop/p", json!({"podSelector": selecting(app), "rules": [{"clusters": ["east"]}]})));
    let found = access_findings(index, index.policies.keys().next().unwrap(), &[report]);
    found
        .iter()
        .map(|f| format!("{} {}", f.kind.as_str(), f.service.as_ref().map_or("-", |s| s.name.as_str())))
        .collect()
}

#[test]
fn selector_with_a_typo_is_found_but_not_a_service_that_is_scaled_to_zero() {
    let mut index = index();
    assert_eq!(findings(&mut index, "carts", ReportReason::NoPods), ["no-effect cart"]);
    assert_eq!(findings(&mut index, "cart2", ReportReason::NoPods), ["unused -"]);
    let object =
        json!({"metadata": {"name": "carts", "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}});
    let (key, service) = service::reduce(serde_json::from_value(object).unwrap(), &mut vec![]).unwrap();
    index.apply(IndexChange::Put(IndexedObject::Service(key, service)));
    assert_eq!(findings(&mut index, "carts", ReportReason::NoPods), [""; 0]);
}

#[test]
fn findings_name_the_service_of_the_selected_pods() {
    let no_keys = ReportReason::KeysFetchFailed;
    assert_eq!(findings(&mut index(), "web", no_keys), ["keys-unavailable web"]);
}

#[test]
fn description_has_no_claim_values_or_credentials() {
    let token = json!({"issuer": "https://login.test/?secret", "jwksUri": "https://login.test/keys?secret",
        "audiences": ["secret"], "claims": {"team": ["secret"]}});
    let (_, policy, _) = reduce(
        "shop/p",
        json!({"rules": [{"http": {"namespaces": ["web"], "ports": [80], "methods": ["GET"], "token": token}}]}),
    );
    let line = describe_access(&policy.access.unwrap()).concat();
    assert!(line.starts_with("rules[0]: allow callers of the namespace web on port 80 for the method GET with a token of https://login.test/"), "{line}");
    assert!(line.ends_with("claim team") && !line.contains("secret"), "{line}");
}
