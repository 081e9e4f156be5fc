//! A damaged manifest must not lift an EgressPolicy.

use super::{PolicyManifestFixture, PolicyMode};

const POLICY: &str = "\
apiVersion: sealane.dev/v1alpha1
kind: EgressPolicy
metadata: {name: cart, namespace: shop}
spec:
  podSelector: {matchLabels: {app: cart}}
  rules: [{hosts: [api.example], ports: [443]}]
";

#[test]
fn a_mistake_keeps_the_last_version_or_allows_nothing_also_after_a_restart() {
    for (right, wrong, rules) in [
        ("EgressPolicy", "EgresPolicy", 1),
        ("sealane.dev", "selane.dev", 1),
        ("namespace:", "namspace:", 1),
        ("app: cart", "app: ''", 1),
        ("[443]", "[443", 1),
        (POLICY, "", 1),
        ("ports", "port", 0),
    ] {
        let mut agent = PolicyManifestFixture::new(POLICY);
        agent.write(&POLICY.replace(right, wrong));
        for _ in 0..2 {
            let (key, cart) = agent.index.pods.iter().find(|(key, _)| &*key.name == "cart").unwrap();
            let policies = agent.index.egress_policies_of(&key.namespace, &cart.labels);
            let found = Vec::from_iter(policies.iter().map(|(_, policy)| (policy.mode, policy.rules.len())));
            assert_eq!(found, [(PolicyMode::Enforce, rules)], "{wrong}");
            assert!(!agent.problems.is_empty(), "{wrong}");
            agent.restart();
        }
    }
}

#[test]
fn another_projects_kind_of_that_name_is_ignored() {
    let agent = PolicyManifestFixture::new(&POLICY.replace("sealane.dev", "gateway.example"));
    assert!(agent.index.egress_policies.is_empty());
}
