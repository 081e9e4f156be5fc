//! Finds the entries of `identities` that can match no caller.
//!
//! Invariant: an entry is reported only if no caller can match it. Where that is too costly to decide, it is not reported.

use super::rule::{AccessRule, matches_identity, namespace_of};
use sealane_core::identity::SpiffeId;
use sealane_core::model::foreign::pattern_domain;
use sealane_core::name::{ClusterName, TrustDomain};
use std::collections::{BTreeMap, BTreeSet};

/// Each wildcard is one more comparison with every trust domain.
const MAX_CHECKED_WILDCARDS: usize = 8;

/// The forms of an identity's parts. `D` stands for a trust domain, `N` for a namespace, and `A` for a ServiceAccount.
const DOMAIN_FORM: &str = "spiffe://D";
const MEMBER_PATH_FORMS: [&str; 3] = ["/ns/N/sa/A", "/sealane/gateway/ns/N/sa/A", "/sealane/gateway"];

/// The trust domains from which callers can come.
#[derive(Debug, Clone, Default)]
pub struct CallerDomains {
    /// `spiffe://DOMAIN` of each cluster and foreign mesh, with the name of the cluster.
    prefixes: BTreeMap<String, Option<ClusterName>>,
    clusters: BTreeSet<String>,
}

impl CallerDomains {
    /// Adds the trust domain of a cluster, or with `None` that of a foreign mesh.
    pub fn insert(&mut self, domain: &TrustDomain, cluster: Option<&ClusterName>) {
        self.prefixes.insert(format!("spiffe://{domain}"), cluster.cloned());
        self.clusters.extend(cluster.map(ToString::to_string));
    }

    /// Whether a member of the federation has this name.
    #[must_use]
    pub fn has_cluster(&self, name: &str) -> bool {
        self.clusters.contains(name)
    }

    /// The clusters whose trust domains match; `None` for each foreign mesh.
    fn matching<'a>(&'a self, head: &'a str) -> impl Iterator<Item = Option<&'a ClusterName>> {
        let all = head.contains('*').then_some(&self.prefixes).into_iter().flatten();
        let matching = all.filter(|(prefix, _)| matches_identity(head, prefix)).map(|(_, cluster)| cluster);
        matching.chain(self.prefixes.get(head)).map(Option::as_ref)
    }
}

/// Why an identity pattern matches no caller. The text follows the pattern in a sentence.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternFault {
    /// No caller's identity has this form.
    #[error("matches no identity: a workload has spiffe://TRUST-DOMAIN/ns/NAMESPACE/sa/SERVICEACCOUNT")]
    NoSuchIdentity,
    /// The pattern spells out a trust domain that nobody has.
    #[error(
        "has the trust domain {0} of no cluster and no accepted ForeignMesh; begin with */ns/ to match all clusters"
    )]
    UnknownDomain(TrustDomain),
    /// The pattern's wildcards fit no trust domain.
    #[error("fits the trust domain of no cluster; begin with */ns/ to match all clusters")]
    NoMatchingDomain,
    /// The callers that match the pattern are in none of the rule's clusters or namespaces.
    #[error(
        "matches no caller of the rule's clusters and namespaces; a caller must match all fields of a rule"
    )]
    ExcludedByRule,
}

impl AccessRule {
    /// Why an entry of the rule's `identities` matches no caller. Without `domains`, any trust domain may exist.
    #[must_use]
    pub fn pattern_fault(&self, pattern: &str, domains: Option<&CallerDomains>) -> Option<PatternFault> {
        if pattern.matches('*').count() > MAX_CHECKED_WILDCARDS {
            return None;
        }
        let domain = pattern_domain(pattern);
        let heads = |is_path: fn(&str) -> bool| {
            let splits = splits(pattern).filter(|(head, tail)| fits_form(head, DOMAIN_FORM) && is_path(tail));
            Vec::from_iter(splits.map(|(head, _)| head))
        };
        let of_members = heads(|tail| MEMBER_PATH_FORMS.iter().any(|form| fits_form(tail, form)));
        let of_foreign = if self.is_deny() || domain.is_some() { heads(is_spiffe_path) } else { Vec::new() };
        if of_members.is_empty() && of_foreign.is_empty() {
            return Some(PatternFault::NoSuchIdentity);
        }
        // A foreign caller has no cluster, and only a deny rule reads a namespace from its path.
        let may_be_foreign = self.clusters.is_empty() && (self.is_deny() || self.namespaces.is_empty());
        if namespace_of(pattern).is_some_and(|namespace| !lists(&self.namespaces, namespace)) {
            return Some(PatternFault::ExcludedByRule);
        }
        let domains = domains?;
        let mut members = of_members.iter().flat_map(|head| domains.matching(head)).flatten().peekable();
        let has_member = members.peek().is_some();
        if members.any(|cluster| lists(&self.clusters, cluster.as_str())) {
            return None;
        }
        let has_foreign =
            of_foreign.iter().flat_map(|head| domains.matching(head)).any(|cluster| cluster.is_none());
        match domain {
            _ if has_foreign && may_be_foreign => None,
            _ if has_foreign || has_member => Some(PatternFault::ExcludedByRule),
            Some(domain) if !domains.prefixes.contains_key(&format!("spiffe://{domain}")) => {
                Some(PatternFault::UnknownDomain(domain))
            }
            _ if of_members.is_empty() => Some(PatternFault::NoSuchIdentity),
            _ => Some(PatternFault::NoMatchingDomain),
        }
    }
}

fn lists(names: &[String], name: &str) -> bool {
    names.is_empty() || names.iter().any(|own| own == name)
}

/// The ways to divide a pattern into one for `spiffe://DOMAIN` and one for the path. A wildcard can belong to both.
fn splits(pattern: &str) -> impl Iterator<Item = (&str, &str)> {
    // The path begins at the third slash at the latest.
    let last = pattern.match_indices('/').nth(2).map_or(pattern.len(), |(at, _)| at);
    let cuts = pattern.match_indices(['/', '*']).take_while(move |(at, _)| *at <= last);
    cuts.map(|(at, cut)| (&pattern[..at + usize::from(cut == "*")], &pattern[at..]))
}

/// Whether a pattern that begins with a slash or a wildcard matches any valid path.
fn is_spiffe_path(tail: &str) -> bool {
    SpiffeId::parse(&format!("spiffe://a/{}", tail.strip_prefix('/').unwrap_or(tail).replace('*', "x")))
        .is_ok()
}

/// Whether a pattern matches some text of this form. Bit N of `reached` says that it can have matched the form's first N bytes.
fn fits_form(pattern: &str, form: &str) -> bool {
    let mut reached = 1_u64;
    for byte in pattern.bytes() {
        let mut next = 0;
        for (at, symbol) in form.bytes().enumerate() {
            // A name has one or more bytes, so it also continues from the position after it.
            let from = if symbol.is_ascii_uppercase() { 0b11 << at } else { 1 << at };
            next |= u64::from(reached & from != 0 && accepts(symbol, byte)) << (at + 1);
        }
        reached = if byte == b'*' { u64::MAX << reached.trailing_zeros() } else { next };
        if reached == 0 {
            return false;
        }
    }
    reached & (1 << form.len()) != 0
}

fn accepts(symbol: u8, byte: u8) -> bool {
    let is_label = byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    match symbol {
        b'N' => is_label,
        b'A' => is_label || byte == b'.',
        b'D' => is_label || matches!(byte, b'.' | b'_'),
        literal => literal == byte,
    }
}

#[cfg(test)]
mod tests {
    use super::PatternFault::{ExcludedByRule, NoMatchingDomain, NoSuchIdentity, UnknownDomain};
    use super::*;
    use crate::access::CallerIdentity;
    use proptest::prelude::*;

    fn domains() -> CallerDomains {
        let mut domains = CallerDomains::default();
        for (domain, cluster) in
            [("east.fed", Some("east")), ("west.fed", Some("west")), ("legacy.example", None)]
        {
            domains.insert(&domain.parse().unwrap(), cluster.map(|name| name.parse().unwrap()).as_ref());
        }
        domains
    }

    #[test]
    fn faults_of_allow_and_deny_rules() {
        let istio = || Some(UnknownDomain("cluster.local".parse().unwrap()));
        for (pattern, in_allow, in_deny) in [
            ("*", None, None),
            ("*/sa/web", None, None),
            ("spiffe://*.fed/ns/shop/*", None, None),
            ("spiffe://east.fed/sealane/gateway/ns/shop/sa/web.v1", None, None),
            ("spiffe://legacy.example/Ledger", None, None),
            ("spiffe://cluster.local/ns/shop/sa/client", istio(), istio()),
            ("spiffe://cluster.local*", Some(NoMatchingDomain), Some(NoMatchingDomain)),
            ("*cluster.local/ns/shop/sa/client", Some(NoMatchingDomain), None),
            ("spiffe://*.example/ns/shop/sa/web", Some(NoMatchingDomain), None),
            ("*/ns/shop", Some(NoSuchIdentity), None),
            ("*/ns/Shop/sa/web", Some(NoSuchIdentity), None),
            ("*/ns/shop/sa/web/", Some(NoSuchIdentity), Some(NoSuchIdentity)),
            ("*/ns//sa/web", Some(NoSuchIdentity), Some(NoSuchIdentity)),
            ("spiffe://east.fed", Some(NoSuchIdentity), Some(NoSuchIdentity)),
            ("spiffe://East.fed/ns/shop/sa/web", Some(NoSuchIdentity), Some(NoSuchIdentity)),
            ("spiffe://east.fed/namespace/shop/*", Some(NoSuchIdentity), Some(NoSuchIdentity)),
        ] {
            let faults = [AccessRule::default(), AccessRule::deny_all()]
                .map(|rule| rule.pattern_fault(pattern, Some(&domains())));
            assert_eq!(faults, [in_allow, in_deny], "{pattern}");
        }
    }

    #[test]
    fn other_fields_of_the_rule_can_exclude_a_pattern() {
        let in_west = AccessRule { clusters: vec!["west".to_owned()], ..AccessRule::default() };
        let in_shop = AccessRule { namespaces: vec!["shop".to_owned()], ..AccessRule::default() };
        for (pattern, expected) in [
            ("*/ns/shop/*", [None, None]),
            ("*/ns/bank/*", [None, Some(ExcludedByRule)]),
            ("spiffe://east.fed/*", [Some(ExcludedByRule), None]),
            ("spiffe://legacy.example/ns/shop/*", [Some(ExcludedByRule), Some(ExcludedByRule)]),
        ] {
            assert_eq!(
                [&in_west, &in_shop].map(|rule| rule.pattern_fault(pattern, Some(&domains()))),
                expected,
                "{pattern}"
            );
        }
    }

    #[test]
    fn any_trust_domain_may_exist_while_they_are_unknown() {
        let faults = ["spiffe://cluster.local/a", "*/ns/shop"]
            .map(|pattern| AccessRule::default().pattern_fault(pattern, None));
        assert_eq!(faults, [None, Some(NoSuchIdentity)]);
    }

    proptest! {
        #[test]
        fn pattern_that_matches_a_caller_has_no_fault(caller in 0..3_usize, cuts in prop::collection::vec((0..60_usize, 0..25_usize), 0..4)) {
            let id = ["spiffe://east.fed/ns/shop/sa/web.v1", "spiffe://west.fed/sealane/gateway/ns/a/sa/b", "spiffe://legacy.example/A_b/c"][caller];
            let mut pattern = id.to_owned();
            for (start, length) in cuts {
                let start = start.min(pattern.len());
                pattern.replace_range(start..(start + length).min(pattern.len()), "*");
            }
            let id = SpiffeId::parse(id).unwrap();
            let caller = match ["east", "west"].get(caller) {
                Some(cluster) => CallerIdentity::new(&id, &cluster.parse().unwrap()),
                None => CallerIdentity::foreign(&id),
            };
            let allow = AccessRule::for_identities(vec![pattern.clone()]);
            prop_assert!(!allow.allows(Some(&caller), 80) || allow.pattern_fault(&pattern, Some(&domains())).is_none());
            prop_assert_eq!(AccessRule::deny_all().pattern_fault(&pattern, Some(&domains())), None);
        }
    }
}
