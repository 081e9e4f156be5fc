//! Lists access policies for proxies, and parses their reports of denied callers.

use super::DenialDetail;
use crate::index::policy::PodMtlsMode;
use sealane_core::name::ServiceKey;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_proto_policy::encode_access_policy;
use sealane_route::access::{AccessPolicy, AccessTable, DenialCause};
use serde::Serialize;
use std::collections::BTreeSet;

/// The protocol's limit on denied callers in one proxy report.
const MAX_REPORTED_CALLERS: usize = 64;
/// The maximum length of a caller or a reason in a denied-calls report. It fits an identity with the longest trust domain,
/// namespace and ServiceAccount.
const MAX_REPORTED_NAME_LEN: usize = 640;

/// The deduplicated AccessPolicies of several pods, which refer to them by index.
pub(super) struct PolicyList<'a>(Vec<&'a AccessPolicy>);

impl<'a> PolicyList<'a> {
    pub(super) fn of(tables: impl Iterator<Item = &'a AccessTable>) -> Self {
        let all: BTreeSet<&AccessPolicy> =
            tables.flat_map(AccessTable::policies).map(AsRef::as_ref).collect();
        PolicyList(all.into_iter().collect())
    }

    /// The indices of one pod's policies.
    pub(super) fn indices(&self, table: &AccessTable) -> Vec<u32> {
        let position = |access: &AccessPolicy| self.0.binary_search(&access).ok();
        let positions = table.policies().iter().filter_map(|access| position(access));
        positions.filter_map(|position| u32::try_from(position).ok()).collect()
    }

    pub(super) fn to_wire(&self) -> Vec<wire::AccessPolicy> {
        self.0.iter().map(|access| encode_access_policy(access)).collect()
    }
}

/// The wire form of a pod's policies.
pub(crate) fn policies(access: &AccessTable) -> Vec<wire::AccessPolicy> {
    access.policies().iter().map(|access| encode_access_policy(access)).collect()
}

/// The wire form of a pod's mTLS mode, which governs plaintext callers.
pub fn mtls(mode: Option<PodMtlsMode>) -> wire::Mtls {
    match mode {
        None => wire::Mtls::Unspecified,
        Some(PodMtlsMode::Permissive) => wire::Mtls::Permissive,
        Some(PodMtlsMode::Audit) => wire::Mtls::Audit,
        Some(PodMtlsMode::Strict) => wire::Mtls::Strict,
    }
}

/// Counts one caller's denied calls since the proxy started: those that a policy denied or would deny, or that a gateway did
/// not forward.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DeniedCalls {
    /// The target service, if the caller named one.
    pub service: Option<String>,
    /// The caller's identity, or the address of a plaintext caller.
    pub caller: String,
    /// The policy, as `namespace/name`; empty if `reason` is set.
    pub policy: String,
    /// The rule and the cause.
    #[serde(flatten)]
    pub detail: DenialDetail,
    /// Whether the calls were allowed because the policy is in audit mode.
    pub passed: bool,
    /// The number of denied calls.
    pub calls: u64,
    /// The time of the last call.
    pub last_ms: u64,
    /// Why a gateway did not forward the call of a pod without a proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Parses a proxy's report of denied calls and limits its size. `policy` resolves a policy name, and returns `None` if the
/// proxy may not report on that policy.
pub fn parse_denied_calls(
    calls: Vec<wire::JudgedCalls>,
    policy: impl Fn(&str) -> Option<String>,
) -> Vec<DeniedCalls> {
    let reduce = |calls: wire::JudgedCalls| {
        let service: Option<ServiceKey> = field::optional(calls.service, "judged.service").ok()?;
        Some(DeniedCalls {
            service: service.map(|service| service.to_string()),
            caller: calls.caller.chars().take(MAX_REPORTED_NAME_LEN).collect(),
            policy: policy(&calls.policy)?,
            detail: DenialDetail { rule: calls.rule, cause: DenialCause::from_code(&calls.cause) },
            passed: calls.passed,
            calls: calls.calls,
            last_ms: calls.last_ms,
            reason: (!calls.reason.is_empty())
                .then(|| calls.reason.chars().take(MAX_REPORTED_NAME_LEN).collect()),
        })
    };
    calls.into_iter().take(MAX_REPORTED_CALLERS).filter_map(reduce).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_route::access::{AccessRule, PolicyMode};
    use std::sync::Arc;

    fn access(name: &str, identities: &[&str]) -> Arc<AccessPolicy> {
        let identities = identities.iter().map(|&identity| identity.to_owned()).collect();
        let rules = vec![AccessRule { identities, ports: vec![8080], ..AccessRule::default() }];
        Arc::new(AccessPolicy::new(name, PolicyMode::Enforce, rules))
    }

    #[test]
    fn each_policy_is_sent_once_and_referenced_by_index() {
        let (a, b) = (access("shop/a", &["*"]), access("shop/b", &["*/sa/web"]));
        let tables = [vec![b.clone()], vec![], vec![b, a]].map(AccessTable::from_iter);
        let policies = PolicyList::of(tables.iter());
        let positions = tables.each_ref().map(|table| policies.indices(table));
        assert_eq!(positions, [vec![1], vec![], vec![1, 0]]);
        let encoded = policies.to_wire();
        let rule = |identity: &str| wire::AccessRule {
            identities: vec![identity.to_owned()],
            ports: vec![8080],
            ..Default::default()
        };
        let policy = |name: &str, identity: &str| wire::AccessPolicy {
            name: name.to_owned(),
            mode: wire::AccessMode::Enforce.into(),
            rules: vec![rule(identity)],
            required_features: vec!["access-policies".to_owned()],
            route: None,
        };
        assert_eq!(encoded, [policy("shop/a", "*"), policy("shop/b", "*/sa/web")]);
    }

    #[test]
    fn proxy_reports_only_on_permitted_policies() {
        let calls = |policy: &str| wire::JudgedCalls {
            caller: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
            policy: policy.to_owned(),
            rule: Some(3),
            cause: "deny_rule".to_owned(),
            calls: 2,
            last_ms: 7,
            ..Default::default()
        };
        let own = |policy: &str| (policy == "shop/a").then(|| policy.to_owned());
        let expected = DeniedCalls {
            service: None,
            caller: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
            policy: "shop/a".to_owned(),
            detail: DenialDetail { rule: Some(3), cause: Some(DenialCause::DenyRule) },
            passed: false,
            calls: 2,
            last_ms: 7,
            reason: None,
        };
        assert_eq!(parse_denied_calls(vec![calls("other/a"), calls("shop/a")], own), [expected]);
        assert_eq!(
            parse_denied_calls(vec![calls("shop/a"); MAX_REPORTED_CALLERS + 1], own).len(),
            MAX_REPORTED_CALLERS
        );
        let long = wire::JudgedCalls { reason: "é".repeat(MAX_REPORTED_NAME_LEN + 1), ..calls("shop/a") };
        assert_eq!(parse_denied_calls(vec![long], own)[0].reason, Some("é".repeat(MAX_REPORTED_NAME_LEN)));
    }
}
