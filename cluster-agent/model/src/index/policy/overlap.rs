//! Finds a rule that admits a caller for all requests, although another rule limits that caller to some methods or paths.
//! Rules combine by OR, so the limit then has no effect for that caller. Pure.

use super::{AllowRule, PolicyRules};
use sealane_route::access::matches_identity;

/// The most pairs of list items that one search compares. It holds the index's lock, and tenants write the lists.
const MAX_COMPARISONS: usize = 1 << 18;

/// Whether a broader rule overlaps a policy's rules with methods or paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuleOverlap {
    /// No rule does.
    None,
    /// A broader rule may match a caller of the narrower one, on one of its ports.
    Found {
        /// The index of the rule with methods or paths.
        rule: usize,
        /// The policy of the broader rule, as `namespace/name`.
        other_policy: String,
        /// The index of the broader rule.
        other_rule: usize,
    },
    /// The policies are too large to compare.
    Unknown,
}

impl PolicyRules {
    /// The first overlap with a rule of `others`, which select the same pods. Policies of another mode do not combine with
    /// this one.
    #[must_use]
    pub fn overlap<'a>(&self, others: impl IntoIterator<Item = &'a PolicyRules>) -> RuleOverlap {
        let mut comparisons = 0;
        for other in others.into_iter().filter(|other| other.mode == self.mode) {
            for (other_rule, broad) in other.rules.iter().enumerate().filter(|(_, r)| r.allows_all_requests())
            {
                for (rule, narrow) in self.rules.iter().enumerate().filter(|(_, r)| !r.allows_all_requests())
                {
                    comparisons += narrow.item_count() * broad.item_count();
                    if comparisons > MAX_COMPARISONS {
                        return RuleOverlap::Unknown;
                    }
                    if narrow.shares_caller_and_port(broad) {
                        return RuleOverlap::Found { rule, other_policy: other.name.clone(), other_rule };
                    }
                }
            }
        }
        RuleOverlap::None
    }
}

impl AllowRule {
    fn allows_all_requests(&self) -> bool {
        self.methods.is_empty() && (self.paths.is_empty() || self.paths.iter().any(|path| path == "/*"))
    }

    fn item_count(&self) -> usize {
        self.identities.len() + self.clusters.len() + self.namespaces.len() + self.ports.len()
    }

    /// Trust domains are not compared with cluster names, so the answer may be true for callers that cannot exist.
    fn shares_caller_and_port(&self, other: &AllowRule) -> bool {
        let (own, others) = (self.identities_in(&other.namespaces), other.identities_in(&self.namespaces));
        *self != AllowRule::deny_all()
            && *other != AllowRule::deny_all()
            && intersect(&self.ports, &other.ports)
            && intersect(&self.clusters, &other.clusters)
            && intersect(&self.namespaces, &other.namespaces)
            && own.iter().any(|one| others.iter().any(|another| patterns_intersect(one, another)))
    }

    /// The rule's identity patterns that may match a caller in one of these namespaces.
    fn identities_in(&self, namespaces: &[String]) -> Vec<&str> {
        let fits = |pattern: &&str| {
            namespaces.is_empty()
                || namespace_of(pattern).is_none_or(|own| namespaces.iter().any(|n| n == own))
        };
        self.identities
            .iter()
            .map(String::as_str)
            .chain(self.identities.is_empty().then_some("*"))
            .filter(fits)
            .collect()
    }
}

/// Whether two lists of a rule match a common value. An empty list matches all.
fn intersect<T: PartialEq>(one: &[T], other: &[T]) -> bool {
    one.is_empty() || other.is_empty() || one.iter().any(|item| other.contains(item))
}

/// The namespace that an identity pattern spells out.
fn namespace_of(pattern: &str) -> Option<&str> {
    let (namespace, _) = pattern.split_once("/ns/")?.1.split_once('/')?;
    (!namespace.contains('*')).then_some(namespace)
}

/// Whether some identity matches both patterns.
fn patterns_intersect(one: &str, other: &str) -> bool {
    fn ends(pattern: &str) -> Option<(&str, &str)> {
        Some((pattern.split_once('*')?.0, pattern.rsplit_once('*')?.1))
    }
    match (ends(one), ends(other)) {
        (None, _) => matches_identity(other, one),
        (_, None) => matches_identity(one, other),
        (Some((start, end)), Some((other_start, other_end))) => {
            (start.starts_with(other_start) || other_start.starts_with(start))
                && (end.ends_with(other_end) || other_end.ends_with(end))
                && namespace_of(one).zip(namespace_of(other)).is_none_or(|(one, other)| one == other)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::AccessPolicyMode;
    use super::super::rule::parse_rule;
    use super::*;
    use serde_json::{Value, json};

    fn policy(name: &str, rules: &[Value]) -> PolicyRules {
        let rules = rules.iter().map(|rule| parse_rule("rule", rule.clone()).unwrap()).collect();
        PolicyRules { name: name.to_owned(), mode: AccessPolicyMode::Enforce, rules }
    }

    #[test]
    fn broader_rule_overlaps_if_it_may_match_the_same_caller_and_port() {
        let http = json!({"identities": ["*/ns/shop/sa/web"], "clusters": ["east"], "ports": [80], "methods": ["GET"]});
        let narrow = policy("shop/narrow", &[json!({"ports": [9090]}), json!({"http": http})]);
        let table = [
            (json!({"identities": ["*"]}), true),
            (json!({"ports": [80]}), true),
            (json!({"namespaces": ["pay", "shop"]}), true),
            (json!({"identities": ["spiffe://east.test/*"]}), true),
            (json!({"identities": ["spiffe://east.test/ns/shop/sa/web"]}), true),
            (json!({"http": {"ports": [80], "paths": ["/*"]}}), true),
            (json!({"http": {"ports": [80], "paths": ["/a/*"]}}), false),
            (json!({"ports": [81]}), false),
            (json!({"clusters": ["west"]}), false),
            (json!({"namespaces": ["pay"]}), false),
            (json!({"identities": ["*/ns/pay/sa/*"]}), false),
            (json!({"identities": ["*/sa/admin", "spiffe://east.test/ns/shop/sa/db"]}), false),
        ];
        for (rule, overlaps) in table {
            let broad = policy("shop/broad", std::slice::from_ref(&rule));
            let found = RuleOverlap::Found { rule: 1, other_policy: "shop/broad".to_owned(), other_rule: 0 };
            let expected = if overlaps { found } else { RuleOverlap::None };
            assert_eq!(narrow.overlap([&narrow, &broad]), expected, "{rule}");
            let audit = PolicyRules { mode: AccessPolicyMode::Audit, ..broad };
            assert_eq!(narrow.overlap([&audit]), RuleOverlap::None, "{rule}");
        }
    }

    #[test]
    fn search_is_bounded() {
        let names = |prefix: &str| (0..64).map(|n| format!("*/sa/{prefix}{n}")).collect::<Vec<_>>();
        let http = json!({"http": {"identities": names("a"), "ports": [80], "methods": ["GET"]}});
        let broad = policy("shop/broad", &vec![json!({"identities": names("b")}); 64]);
        assert_eq!(policy("shop/narrow", &vec![http; 64]).overlap([&broad]), RuleOverlap::Unknown);
    }
}
