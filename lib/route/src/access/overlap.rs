//! Finds a rule that admits a caller for all requests, although another rule limits that caller to some methods or paths. It also
//! finds a rule that admits all the requests of another without its token, its claims or its authorizer.
//! Rules combine by OR, so the limit then has no effect for that caller.

use super::path::PathPattern;
use super::rule::{AccessRule, matches_identity, namespace_of};
use super::table::AccessPolicy;
use crate::hostname::HostPattern;
use sealane_core::net::cidr::Cidr;

/// The most pairs of list items that one search compares. The agent holds a lock meanwhile, and tenants write the lists.
const MAX_COMPARISONS: usize = 1 << 18;

/// Whether a broader rule overlaps a policy's `http` rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuleOverlap {
    /// No rule does.
    None,
    /// A broader rule may match a caller of the narrower one, on one of its ports.
    Found {
        /// The index of the `http` rule.
        rule: usize,
        /// The policy of the broader rule, as `namespace/name`.
        other_policy: String,
        /// The index of the broader rule.
        other_rule: usize,
    },
    /// The policies are too large to compare.
    Unknown,
}

impl AccessPolicy {
    /// The first overlap with a rule of `others`, which select the same pods. Policies of another mode do not combine with
    /// this one.
    #[must_use]
    pub fn overlap<'a>(&self, others: impl IntoIterator<Item = &'a AccessPolicy>) -> RuleOverlap {
        let mut comparisons = 0;
        for other in others.into_iter().filter(|other| other.mode == self.mode) {
            for (other_rule, broad) in other.allow_rules().filter(|(_, rule)| rule.authorizer.is_none()) {
                let may_be_shadowed = |rule: &AccessRule| {
                    rule.checks_credentials() || broad.allows_all_requests() && !rule.allows_all_requests()
                };
                for (rule, narrow) in self.allow_rules().filter(|(_, rule)| may_be_shadowed(rule)) {
                    comparisons +=
                        narrow.item_count() * broad.item_count() + narrow.paths.len() * broad.paths.len();
                    if comparisons > MAX_COMPARISONS {
                        return RuleOverlap::Unknown;
                    }
                    if broad.covers_requests(narrow)
                        && broad.needs_fewer_credentials(narrow)
                        && narrow.shares_caller_and_port(broad)
                    {
                        return RuleOverlap::Found { rule, other_policy: other.name.clone(), other_rule };
                    }
                }
            }
        }
        RuleOverlap::None
    }
}

impl AccessRule {
    fn allows_all_requests(&self) -> bool {
        self.methods.is_empty()
            && self.headers.is_empty()
            && (self.paths.is_empty() || self.paths.iter().any(PathPattern::matches_all))
    }

    /// For a rule without an authorizer: whether it needs no token, or accepts the tokens of `other` with fewer checks.
    fn needs_fewer_credentials(&self, other: &AccessRule) -> bool {
        let Some(own) = &self.token else { return true };
        other
            .token
            .as_ref()
            .is_some_and(|token| own.covers(token) && (other.authorizer.is_some() || !token.covers(own)))
    }

    /// Whether this rule matches every method, path and header of `other`.
    #[must_use]
    pub fn covers_requests(&self, other: &AccessRule) -> bool {
        covers(&self.methods, &other.methods, String::eq)
            && self.headers.iter().all(|condition| other.headers.contains(condition))
            && (self.paths.iter().any(PathPattern::matches_all)
                || covers(&self.paths, &other.paths, PathPattern::covers))
    }

    /// Whether some method and path match both rules.
    #[must_use]
    pub fn shares_requests(&self, other: &AccessRule) -> bool {
        intersect(&self.methods, &other.methods)
            && intersect_by(&self.paths, &other.paths, PathPattern::may_overlap)
    }

    fn item_count(&self) -> usize {
        let token_values =
            self.tokens().flat_map(|token| token.claims.values().chain([&token.audiences])).map(Vec::len);
        token_values.sum::<usize>()
            + self.identities.len()
            + self.clusters.len()
            + self.namespaces.len()
            + self.hosts.len()
            + self.addresses.len()
            + self.ports.len()
    }

    /// Trust domains are not compared with cluster names, so the answer may be true for callers that cannot exist.
    fn shares_caller_and_port(&self, other: &AccessRule) -> bool {
        let (own, others) = (self.identities_in(&other.namespaces), other.identities_in(&self.namespaces));
        intersect(&self.ports, &other.ports)
            && intersect_by(&self.hosts, &other.hosts, HostPattern::intersects)
            && intersect_by(&self.addresses, &other.addresses, Cidr::overlaps)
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

/// Whether one list of a rule matches every value of another. An empty list matches all.
fn covers<T>(wide: &[T], narrow: &[T], item_covers: impl Fn(&T, &T) -> bool) -> bool {
    wide.is_empty()
        || !narrow.is_empty() && narrow.iter().all(|item| wide.iter().any(|own| item_covers(own, item)))
}

/// Whether two lists of a rule match a common value. An empty list matches all.
fn intersect<T: PartialEq>(one: &[T], other: &[T]) -> bool {
    intersect_by(one, other, T::eq)
}

fn intersect_by<T>(one: &[T], other: &[T], items_intersect: impl Fn(&T, &T) -> bool) -> bool {
    one.is_empty() || other.is_empty() || one.iter().any(|a| other.iter().any(|b| items_intersect(a, b)))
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
