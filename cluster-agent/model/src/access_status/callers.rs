//! The condition `CallersRefused`, which lists the callers that a policy denies. That is no fault, so it has no report.

use crate::condition::{ConditionDraft, shorten};
use crate::proxy_config::{DenialDetail, DeniedCalls, ProxyStatus};
use crate::truncated_list::TruncatedList;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const CALLERS_REFUSED_CONDITION: &str = "CallersRefused";

/// The callers that an AccessPolicy denied, and those that it would deny but let through in audit mode.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeniedCallers {
    /// The refused callers, each with the causes.
    pub refused: BTreeMap<String, BTreeSet<DenialDetail>>,
    /// The callers that passed in audit mode.
    pub audited: BTreeMap<String, BTreeSet<DenialDetail>>,
}

/// The callers that proxies report, by the policy's `namespace/name`.
pub fn denied_callers<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> BTreeMap<String, DeniedCallers> {
    let mut all: BTreeMap<String, DeniedCallers> = BTreeMap::new();
    for DeniedCalls { policy, caller, detail, passed, .. } in proxies.flat_map(|proxy| &proxy.judged) {
        let callers = all.entry(policy.clone()).or_default();
        let callers = if *passed { &mut callers.audited } else { &mut callers.refused };
        callers.entry(caller.clone()).or_default().insert(*detail);
    }
    all
}

/// The condition that lists the callers that a policy denies.
#[must_use]
pub fn callers_refused(callers: &DeniedCallers) -> ConditionDraft {
    let DeniedCallers { refused, audited } = callers;
    let audited_label = "allowed, because the policy is in audit mode";
    let groups = [("Refused", "refused", refused), ("WouldRefuse", audited_label, audited)];
    let groups: Vec<_> = groups.into_iter().filter(|(.., callers)| !callers.is_empty()).collect();
    if groups.is_empty() {
        let message = "no connected proxy reports a caller that the policy denies";
        return ConditionDraft::new(CALLERS_REFUSED_CONDITION, "False", "NoCallers", message.to_owned());
    }
    let reasons: Vec<&str> = groups.iter().map(|(reason, ..)| *reason).collect();
    let describe = |(caller, details): (&String, &BTreeSet<DenialDetail>)| {
        let causes: TruncatedList = details.iter().filter(|detail| !detail.is_unmatched()).collect();
        if causes.is_empty() { caller.clone() } else { format!("{caller} ({causes})") }
    };
    let mut parts: Vec<String> = groups
        .iter()
        .map(|(_, what, callers)| {
            format!("{what}: {}", callers.iter().map(describe).collect::<TruncatedList>())
        })
        .collect();
    let all = || {
        refused.iter().chain(audited).flat_map(|(caller, details)| {
            details.iter().map(|detail| (caller.starts_with("spiffe://"), *detail))
        })
    };
    let advice: BTreeSet<_> = all().filter_map(|(_, detail)| detail.advice()).collect();
    parts.extend(advice.into_iter().map(str::to_owned));
    if all().any(|(has_identity, detail)| has_identity && detail.is_unmatched()) {
        parts.push("to let a SPIFFE ID call, name it in spec.rules".to_owned());
    }
    if all().any(|(has_identity, detail)| !has_identity && detail.depends_on_identity()) {
        parts.push(
            "an address means a plaintext caller: give its pod the label sealane.dev/mesh=sidecar or node"
                .to_owned(),
        );
    }
    ConditionDraft::new(CALLERS_REFUSED_CONDITION, "True", &reasons.join(","), shorten(parts.join("; ")))
}
