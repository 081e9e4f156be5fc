//! Describes the rules of an AccessPolicy.

use super::{join, labelled};
use crate::access::{AccessPolicy, AccessRule, PolicyMode};
use sealane_core::text::url::redact_urls;

/// One line for each rule, and one for audit mode.
#[must_use]
pub fn describe_access(policy: &AccessPolicy) -> Vec<String> {
    let mut lines = Vec::new();
    if policy.mode == PolicyMode::Audit {
        lines.push("audit mode: violations are reported, not refused".to_owned());
    }
    if policy.rules.is_empty() {
        lines.push("allows no caller".to_owned());
    }
    for (at, rule) in policy.rules.iter().enumerate() {
        let action = if rule.is_deny() { "deny" } else { "allow" };
        let parts = [rule].into_iter().chain(rule.exceptions()).map(conditions);
        lines.push(format!("rules[{at}]: {action} {}", join(parts, "; except ")));
    }
    lines
}

fn conditions(rule: &AccessRule) -> String {
    let token = rule.token.as_deref();
    let parts = [
        Some(
            if rule.names_callers() || !rule.addresses.is_empty() { "callers" } else { "all callers" }
                .to_owned(),
        ),
        labelled("with the identity", &rule.identities),
        labelled("of the namespace", &rule.namespaces),
        labelled("in the cluster", &rule.clusters),
        labelled("from the address range", &rule.addresses),
        labelled("for the host", &rule.hosts),
        labelled("on port", &rule.ports),
        labelled("for the method", &rule.methods),
        labelled("at the path", &rule.paths),
        labelled("with a condition on the header", rule.headers.iter().map(|header| &header.name)),
        labelled("with a token of", token.map(|token| redact_urls(token.issuer.clone()))),
        labelled("and a matching claim", token.iter().flat_map(|token| token.claims.keys())),
        rule.authorizer.as_ref().map(|authorizer| {
            format!("if the authorizer {}:{} admits them", authorizer.service, authorizer.port)
        }),
    ];
    join(parts.into_iter().flatten(), " ")
}
