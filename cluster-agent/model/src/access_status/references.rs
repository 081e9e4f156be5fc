//! Checks that the clusters and identities in an AccessPolicy's rules can match a caller.

use crate::index::IndexedPolicy;
use crate::policy_status::PolicyStatus;
use crate::proxy_config::SharedProxyConfig;
use sealane_core::diagnostics::report::{ReportEffect, ReportReason};
use sealane_core::time::Revision;
use sealane_route::access::{AccessRule, CallerDomains, PatternFault};

/// The most entries of `identities` that are checked in one policy. A check may compare the entry with every trust domain.
const MAX_CHECKED_PATTERNS: usize = 1024;
/// A pattern is shortened to this length in a message, so that the cause still fits into a finding.
const MAX_QUOTED_PATTERN_BYTES: usize = 200;

/// `rules` cannot be empty, so a policy that admits nobody on purpose names a trust domain with this suffix (RFC 2606).
const RESERVED_SUFFIX: &str = ".invalid";

/// The trust domains of all members and accepted foreign meshes; `None` until the agent has a view.
pub(super) fn caller_domains(config: Option<&SharedProxyConfig>) -> Option<CallerDomains> {
    let mut domains = CallerDomains::default();
    for peer in config.filter(|config| config.revision != Revision::default())?.peers.values() {
        domains.insert(&peer.trust_domain, peer.foreign.is_none().then_some(&peer.name));
    }
    Some(domains)
}

/// Reports each value in the rules that matches nothing. Without `domains`, every cluster and trust domain may exist.
pub(crate) fn check_rules(
    status: &mut PolicyStatus,
    policy: &IndexedPolicy,
    domains: Option<&CallerDomains>,
) {
    let mut patterns_left = MAX_CHECKED_PATTERNS;
    for (at, rule) in policy.access.iter().flat_map(|access| &access.rules).enumerate() {
        let field = format!("spec.rules[{at}]");
        let effect = if rule.is_deny() { ReportEffect::DeniesNobody } else { ReportEffect::AdmitsNobody };
        let exceptions = rule.exceptions().iter().map(|exception| (exception, ReportEffect::ExemptsNobody));
        for (part, effect) in [(rule, effect)].into_iter().chain(exceptions) {
            let is_unknown = |name: &&String| domains.is_some_and(|domains| !domains.has_cluster(name));
            for name in part.clusters.iter().filter(is_unknown) {
                let message = format!("names the cluster {name}, which is not in the federation");
                status.report(&field, ReportReason::UnknownCluster, effect, message).name =
                    Some(name.clone());
            }
            // One misspelled cluster must not be reported again for each pattern.
            let domains = domains.filter(|_| !part.clusters.iter().any(|name| is_unknown(&name)));
            for (reason, message) in
                part.identities.iter().take(patterns_left).filter_map(|pattern| fault(part, pattern, domains))
            {
                status.report(&field, reason, effect, message);
            }
            patterns_left = patterns_left.saturating_sub(part.identities.len());
        }
        for claim in rule.tokens().flat_map(|token| token.scope_claims_with_spaces()) {
            let message = format!(
                "lists a value with a space for the claim {claim}, where each value must be one scope"
            );
            status.report(&field, ReportReason::ScopeWithSpace, ReportEffect::ScopeNeverMatches, message);
        }
    }
}

fn fault(
    rule: &AccessRule,
    pattern: &str,
    domains: Option<&CallerDomains>,
) -> Option<(ReportReason, String)> {
    // A foreign caller has no cluster, so it matches no rule that lists clusters.
    let excludes_foreign = || !rule.clusters.is_empty() && denies_only_foreign_callers(rule, pattern);
    let fault = rule
        .pattern_fault(pattern, domains)
        .or_else(|| excludes_foreign().then_some(PatternFault::NoSuchIdentity))?;
    let reason = match &fault {
        PatternFault::UnknownDomain(domain)
            if !rule.is_deny() && domain.as_str().ends_with(RESERVED_SUFFIX) =>
        {
            return None;
        }
        PatternFault::UnknownDomain(_) | PatternFault::NoMatchingDomain => ReportReason::UnknownTrustDomain,
        PatternFault::NoSuchIdentity => ReportReason::ImpossibleIdentity,
        PatternFault::ExcludedByRule => ReportReason::ConflictingFields,
    };
    Some((reason, format!("names the identity {}, which {fault}", quoted(pattern))))
}

fn quoted(pattern: &str) -> String {
    sealane_core::text::truncate_with_ellipsis(pattern.to_owned(), MAX_QUOTED_PATTERN_BYTES)
}

/// Whether a denied pattern has a wildcard in its trust domain, and a path that only a foreign mesh can issue, as in `*/ns/shop`.
fn denies_only_foreign_callers(rule: &AccessRule, pattern: &str) -> bool {
    // In an allow rule, such a pattern matches only the identities of clusters.
    rule.is_deny()
        && rule.pattern_fault(pattern, None).is_none()
        && AccessRule::default().pattern_fault(pattern, None) == Some(PatternFault::NoSuchIdentity)
}

/// The field and the message for each denied pattern that only a foreign caller can match. [`check_rules`] reports these
/// only if it knows that no ForeignMesh fits.
pub(crate) fn foreign_only_denies(policy: &IndexedPolicy) -> impl Iterator<Item = (String, String)> {
    let rules = policy.access.iter().flat_map(|access| &access.rules).enumerate();
    rules
        .flat_map(|(at, rule)| rule.identities.iter().map(move |pattern| (at, rule, pattern)))
        .take(MAX_CHECKED_PATTERNS)
        .filter(|(_, rule, pattern)| rule.clusters.is_empty() && denies_only_foreign_callers(rule, pattern))
        .map(|(at, _, pattern)| {
            let message = format!(
                "names the identity {}, which only a caller from a foreign mesh can have: a cluster's workload has \
                 spiffe://TRUST-DOMAIN/ns/NAMESPACE/sa/SERVICEACCOUNT",
                quoted(pattern)
            );
            (format!("spec.rules[{at}]"), message)
        })
}

/// A deny that names callers in vain is not enforced: the callers that its author meant still pass.
pub(super) fn check_denies(status: &mut PolicyStatus) {
    if let Some(first) = status.reports.iter().find(|report| report.effect == ReportEffect::DeniesNobody) {
        let (field, message) = (first.field.clone(), format!("{} {}", first.field, first.message));
        status.report(&field, ReportReason::DenyMatchesNobody, ReportEffect::DeniesNobody, message);
    }
}
