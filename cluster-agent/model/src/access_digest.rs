//! Hashes the access rules of each export, so that the servers can compare exporters without seeing a rule. Pure.
//!
//! Invariant: a digest depends only on what a rule does on the export's ports. It does not depend on the name of the policy, the
//! order of rules and list entries, or the pod's port numbers. Changing the hashed text makes agents of two versions disagree.

use crate::catalog::{ExportShard, LocalCatalog};
use sealane_core::diagnostics::access_digest::{AccessDigest, AccessSummary, ExportAccess, RuleDigests};
use sealane_core::name::PortName;
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, PolicyMode};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A rule with at most this many combinations of callers has one digest for each. A longer list of callers then includes a shorter one.
const MAX_CALLER_COMBINATIONS: usize = 32;

/// A pod's port for each port of the export.
type TargetPorts = BTreeMap<PortName, u16>;

/// The digests of all exports, without the limits of a summary.
#[must_use]
pub fn access_summary(catalog: &LocalCatalog) -> AccessSummary {
    let is_all_open = catalog.policies.values().all(|policy| policy.access.is_none());
    let mut cache = DigestCache::default();
    let listed =
        catalog.shards.iter().filter(|(_, shard)| !is_all_open || shard.is_access_difference_intended);
    let exports = listed.map(|(service, shard)| (service.clone(), cache.export_access(shard))).collect();
    AccessSummary { exports, is_all_open, omitted: 0 }
}

/// Most pods have the same policies and ports as many others.
#[derive(Default)]
struct DigestCache<'a>(BTreeMap<(&'a [Arc<AccessPolicy>], &'a TargetPorts), Arc<AccessDigest>>);

impl<'a> DigestCache<'a> {
    fn export_access(&mut self, shard: &'a ExportShard) -> ExportAccess {
        let (mut variants, mut previous) = (BTreeSet::new(), None);
        for backend in shard.backends.values() {
            let (access, ports) = (&backend.access, &*backend.endpoint.ports);
            if previous.replace((access, ports)) != Some((access, ports)) {
                let cached = self.0.entry((access.policies(), ports));
                variants.insert(Arc::clone(cached.or_insert_with(|| Arc::new(digest(access, ports)))));
            }
        }
        ExportAccess { variants, is_difference_intended: shard.is_access_difference_intended }
    }
}

fn digest(access: &AccessTable, ports: &TargetPorts) -> AccessDigest {
    let has_audited = access.policies().iter().any(|policy| policy.mode == PolicyMode::Audit);
    AccessDigest {
        enforced: rule_digests(access, ports, PolicyMode::Enforce),
        with_audited: has_audited.then(|| rule_digests(access, ports, PolicyMode::Audit)),
    }
}

/// The rules of the policies whose mode is `weakest` or stricter.
fn rule_digests(access: &AccessTable, ports: &TargetPorts, weakest: PolicyMode) -> RuleDigests {
    let allow_mode = access.allow_mode().filter(|mode| *mode <= weakest);
    let (mut allows, mut denies) = (allow_mode.map(|_| BTreeSet::new()), BTreeSet::new());
    for policy in access.policies().iter().filter(|policy| policy.mode <= weakest) {
        for rule in &policy.rules {
            if *rule == AccessRule::deny_all() {
                return RuleDigests { allows: Some(BTreeSet::new()), denies: BTreeSet::new() };
            }
            let hashes = canonical_rules(rule, ports).into_iter().map(|text| hash(&text));
            if rule.is_deny() {
                denies.extend(hashes);
            } else if allow_mode == Some(policy.mode) {
                allows = allows.filter(|_| !admits_all(rule, ports));
                if let Some(allows) = &mut allows {
                    allows.extend(hashes);
                }
            }
        }
    }
    RuleDigests { allows, denies }
}

fn admits_all(rule: &AccessRule, ports: &TargetPorts) -> bool {
    !rule.names_callers() && !rule.is_http() && ports.values().all(|port| rule.has_port(*port))
}

/// The rule as one text for each port of the export that it covers, and for each combination of callers.
fn canonical_rules(rule: &AccessRule, ports: &TargetPorts) -> BTreeSet<String> {
    let callers = [&rule.identities, &rule.clusters, &rule.namespaces].map(BTreeSet::from_iter);
    let combinations = callers.iter().fold(1, |count: usize, list| count.saturating_mul(list.len().max(1)));
    let [identities, clusters, namespaces] = callers.map(|list| -> Vec<Value> {
        match list.is_empty() || combinations > MAX_CALLER_COMBINATIONS {
            true => vec![json!(list)],
            false => list.into_iter().map(|entry| json!([entry])).collect(),
        }
    });
    let exceptions: BTreeSet<String> =
        rule.exceptions().iter().flat_map(|exception| canonical_rules(exception, ports)).collect();
    let conditions = json!([request_conditions(rule), exceptions]);
    let mut texts = BTreeSet::new();
    for (port, _) in ports.iter().filter(|(_, port)| rule.has_port(**port)) {
        for identity in &identities {
            for cluster in &clusters {
                let text =
                    |namespace| json!([port.as_str(), identity, cluster, namespace, conditions]).to_string();
                texts.extend(namespaces.iter().map(text));
            }
        }
    }
    texts
}

/// Leaves out what may differ between clusters that admit the same requests: the source of keys, and an authorizer's settings.
fn request_conditions(rule: &AccessRule) -> Value {
    let paths: BTreeSet<String> = rule.paths.iter().map(ToString::to_string).collect();
    let token = rule.token.as_ref().map(|token| {
        let claims =
            Vec::from_iter(token.claims.iter().map(|(name, values)| (name, BTreeSet::from_iter(values))));
        json!([token.issuer, BTreeSet::from_iter(&token.audiences), claims])
    });
    let authorizer = rule.authorizer.as_ref().map(|authorizer| authorizer.service.to_string());
    // A rule without conditions on headers keeps the digest that released agents compute.
    let headers = rule.headers.iter().map(|header| json!([header.name, header.values, header.not_values]));
    [json!(BTreeSet::from_iter(&rule.methods)), json!(paths), json!(token), json!(authorizer)]
        .into_iter()
        .chain(headers)
        .collect()
}

fn hash(text: &str) -> u64 {
    sealane_trust::sha256(text.as_bytes())[..8].iter().fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::access::RuleAction;

    fn allow(namespaces: &[&str], ports: &[u16]) -> AccessRule {
        let namespaces = namespaces.iter().map(ToString::to_string).collect();
        AccessRule { namespaces, ports: ports.to_vec(), ..AccessRule::default() }
    }

    fn deny(namespace: &str) -> AccessRule {
        AccessRule { action: RuleAction::Deny { exceptions: Vec::new() }, ..allow(&[namespace], &[]) }
    }

    fn of(target_port: u16, policies: Vec<(&str, PolicyMode, Vec<AccessRule>)>) -> AccessDigest {
        let policies = policies.into_iter().map(|(name, mode, rules)| AccessPolicy {
            name: name.to_owned(),
            mode,
            rules,
            route: None,
        });
        digest(&policies.collect(), &[(PortName::parse("http").unwrap(), target_port)].into())
    }

    fn enforced(rules: Vec<AccessRule>) -> RuleDigests {
        of(8080, vec![("shop/a", PolicyMode::Enforce, rules)]).enforced
    }

    #[test]
    fn names_order_and_target_ports_do_not_change_a_digest() {
        let one =
            of(8080, vec![("shop/a", PolicyMode::Enforce, vec![allow(&["x", "y"], &[8080]), deny("z")])]);
        let other = of(
            9090,
            vec![
                ("shop/b", PolicyMode::Enforce, vec![deny("z")]),
                (
                    "shop/c",
                    PolicyMode::Enforce,
                    vec![allow(&["y"], &[]), allow(&["x"], &[9090]), allow(&["m"], &[1])],
                ),
            ],
        );
        assert_eq!(one, other);
    }

    #[test]
    fn a_longer_list_of_callers_includes_a_shorter_one() {
        let [short, long] =
            [&["x"][..], &["x", "y"]].map(|names| enforced(vec![allow(names, &[])]).allows.unwrap());
        assert!(short.is_subset(&long) && short != long);
    }

    #[test]
    fn rules_that_admit_all_or_none_have_one_form() {
        assert!(enforced(vec![allow(&["x"], &[]), allow(&[], &[8080]), allow(&["y"], &[])]).is_open());
        assert_eq!(enforced(vec![allow(&["x"], &[]), AccessRule::deny_all()]), enforced(Vec::new()));
        assert!(!enforced(Vec::new()).is_open());
    }

    #[test]
    fn audited_rules_are_not_enforced() {
        let rules = || vec![allow(&["x"], &[]), deny("z")];
        let audited = of(8080, vec![("shop/a", PolicyMode::Audit, rules())]);
        assert!(audited.enforced.is_open());
        assert_eq!(audited.with_audited, Some(enforced(rules())));
    }
}
