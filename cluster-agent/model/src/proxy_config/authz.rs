//! Converts access policies for proxies, and parses their reports of denied callers.
//!
//! Invariant: no proxy ignores an enforced policy. A proxy without policy support sees such a service as having no
//! importers, and so does a proxy that is too old for a rule with methods or paths. An audit-mode policy never denies a call, whatever the proxy supports.

use super::{InboundService, InboundTarget};
use crate::index::policy::PodMtlsMode;
use sealane_core::name::ServiceKey;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::convert::field;
use sealane_route::access::{AccessPolicy, AccessRule, AccessTable, PolicyMode};
use serde::Serialize;
use std::collections::BTreeSet;

/// The protocol's limit on denied callers in one proxy report.
const MAX_REPORTED_CALLERS: usize = 64;
/// The maximum length of a caller or a reason in a denied-calls report. It fits an identity with the longest trust domain,
/// namespace and ServiceAccount.
const MAX_REPORTED_NAME_LEN: usize = 640;

/// The deduplicated AccessPolicies that apply to a service's backends, which refer to them by index.
pub(super) struct ServicePolicyTable<'a>(Vec<&'a AccessPolicy>);

impl<'a> ServicePolicyTable<'a> {
    pub(super) fn of(inbound: &'a InboundService) -> Self {
        let targets = inbound.ports.iter().flat_map(|port| &port.targets);
        let all: BTreeSet<&AccessPolicy> =
            targets.flat_map(|target| target.access.policies()).map(AsRef::as_ref).collect();
        ServicePolicyTable(all.into_iter().collect())
    }

    /// The indices, in the service's policy table, of the AccessPolicies that apply to the backend `target`.
    pub(super) fn indices(&self, target: &InboundTarget) -> Vec<u32> {
        let position = |access: &AccessPolicy| self.0.binary_search(&access).ok();
        let positions = target.access.policies().iter().filter_map(|access| position(access));
        positions.filter_map(|position| u32::try_from(position).ok()).collect()
    }

    pub(super) fn to_wire(&self) -> Vec<wire::AccessPolicy> {
        self.0.iter().map(|access| policy(access)).collect()
    }
}

/// The wire form of a pod's policies.
pub(crate) fn policies(access: &AccessTable) -> Vec<wire::AccessPolicy> {
    access.policies().iter().map(|access| policy(access)).collect()
}

fn policy(access: &AccessPolicy) -> wire::AccessPolicy {
    let mode = match access.mode {
        PolicyMode::Enforce => wire::AccessMode::Enforce,
        PolicyMode::Audit => wire::AccessMode::Audit,
    };
    wire::AccessPolicy {
        name: access.name.clone(),
        mode: mode.into(),
        rules: access.rules.iter().map(rule).collect(),
    }
}

fn rule(rule: &AccessRule) -> wire::AccessRule {
    let AccessRule { identities, clusters, namespaces, ports, methods, paths } = rule.clone();
    let ports = ports.into_iter().map(u32::from).collect();
    let paths = paths.iter().map(ToString::to_string).collect();
    wire::AccessRule { identities, clusters, namespaces, ports, methods, paths }
}

/// Downgrades a delta for a proxy that would ignore methods and paths: where such a rule is enforced, the service and the
/// pod's local calls deny all callers.
pub fn without_http_rules(delta: &mut wire::ProxyDelta) {
    for item in &mut delta.upserts {
        if let Some(Kind::Inbound(inbound)) = &mut item.kind
            && deny_all_if_http(&mut inbound.access)
        {
            inbound.importers.clear();
        }
    }
    if let Some(mesh) = &mut delta.mesh {
        deny_all_if_http(&mut mesh.access);
    }
}

/// If an enforced policy names methods or paths, makes all enforced policies deny every caller, and returns true. Unlike a
/// missing importer, a denial also ends open connections at once.
fn deny_all_if_http(policies: &mut [wire::AccessPolicy]) -> bool {
    let is_enforced = |policy: &wire::AccessPolicy| policy.mode != i32::from(wire::AccessMode::Audit);
    let mut rules = policies.iter().filter(|policy| is_enforced(policy)).flat_map(|policy| &policy.rules);
    let has_http = rules.any(|rule| !rule.methods.is_empty() || !rule.paths.is_empty());
    for policy in policies.iter_mut().filter(|policy| has_http && is_enforced(policy)) {
        policy.rules.clear();
    }
    has_http
}

/// Downgrades a delta for a proxy without policy support: services with an enforced policy deny all callers.
pub fn without_policies(delta: &mut wire::ProxyDelta) {
    for item in &mut delta.upserts {
        let Some(Kind::Inbound(inbound)) = &mut item.kind else { continue };
        let is_audit = |policy: &wire::AccessPolicy| policy.mode == i32::from(wire::AccessMode::Audit);
        if !inbound.access.iter().all(is_audit) {
            inbound.importers.clear();
        }
        inbound.access.clear();
        inbound.ports.iter_mut().flat_map(|port| &mut port.targets).for_each(|t| t.access.clear());
    }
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
    use super::super::InboundPort;
    use super::*;
    use crate::proxy_config::testing::name;
    use std::sync::Arc;

    fn access(name: &str, identities: &[&str]) -> Arc<AccessPolicy> {
        let identities = identities.iter().map(|&identity| identity.to_owned()).collect();
        let rules = vec![AccessRule { identities, ports: vec![8080], ..AccessRule::default() }];
        Arc::new(AccessPolicy { name: name.to_owned(), mode: PolicyMode::Enforce, rules })
    }

    fn service(access: &[&[Arc<AccessPolicy>]]) -> InboundService {
        let target = |access: &&[Arc<AccessPolicy>]| InboundTarget {
            endpoint: crate::catalog::endpoint_id("a"),
            address: "10.0.0.1".parse().unwrap(),
            app_port: 8080,
            inbound_port: None,
            ready: true,
            spiffe_id: None,
            access: access.iter().cloned().collect(),
        };
        let targets = access.iter().map(target).collect();
        let ports = vec![InboundPort { port: 80, name: name("http"), targets, is_http2: false }];
        let importers = [name("east")].into();
        InboundService {
            service: name("shop/cart"),
            ports,
            importers,
            without_sessions: false,
            foreign_callers: Vec::new(),
        }
    }

    #[test]
    fn each_policy_is_sent_once_and_referenced_by_index() {
        let (a, b) = (access("shop/a", &["*"]), access("shop/b", &["*/sa/web"]));
        let inbound = service(&[std::slice::from_ref(&b), &[], &[b.clone(), a]]);
        let policies = ServicePolicyTable::of(&inbound);
        let positions: Vec<_> =
            inbound.ports[0].targets.iter().map(|target| policies.indices(target)).collect();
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
        };
        assert_eq!(encoded, [policy("shop/a", "*"), policy("shop/b", "*/sa/web")]);
    }

    #[test]
    fn proxy_without_policy_support_denies_all_where_enforced() {
        let tried = |name: &str| {
            Arc::new(AccessPolicy { mode: PolicyMode::Audit, ..AccessPolicy::clone(&access(name, &["*"])) })
        };
        let encode = |access: &[&[Arc<AccessPolicy>]]| {
            let item =
                super::super::wire::item(&super::super::ProxyConfigItem::Inbound(Arc::new(service(access))));
            let mut delta = wire::ProxyDelta { upserts: vec![item], ..Default::default() };
            without_policies(&mut delta);
            match delta.upserts.remove(0).kind {
                Some(Kind::Inbound(inbound)) => {
                    let targets = inbound.ports.iter().flat_map(|port| &port.targets);
                    let positions = targets.map(|target| target.access.len()).sum::<usize>();
                    (inbound.importers, inbound.access.len() + positions)
                }
                other => panic!("{other:?}"),
            }
        };
        let everybody = || vec!["east".to_owned()];
        assert_eq!(encode(&[&[], &[]]), (everybody(), 0));
        assert_eq!(encode(&[&[], &[tried("shop/b")]]), (everybody(), 0));
        assert_eq!(encode(&[&[], &[access("shop/a", &["*"])]]), (vec![], 0));
        assert_eq!(encode(&[&[tried("shop/b")], &[access("shop/a", &["*"])]]), (vec![], 0));
    }

    #[test]
    fn proxy_without_request_policies_denies_all_where_an_http_rule_is_enforced() {
        let delta = |policies: &[Arc<AccessPolicy>], importers: &[&str]| {
            let importers = importers.iter().map(|importer| name(importer)).collect();
            let inbound = Arc::new(InboundService { importers, ..service(&[policies]) });
            let access = policies.iter().map(|rules| policy(rules)).collect();
            wire::ProxyDelta {
                upserts: vec![super::super::wire::item(&super::super::ProxyConfigItem::Inbound(inbound))],
                mesh: Some(wire::MeshConfig { access, ..Default::default() }),
                ..Default::default()
            }
        };
        let with = |name: &str, mode, rules| Arc::new(AccessPolicy { name: name.to_owned(), mode, rules });
        let http = || {
            vec![AccessRule { ports: vec![8080], methods: vec!["GET".to_owned()], ..AccessRule::default() }]
        };
        let mut audited =
            delta(&[access("shop/a", &["*"]), with("shop/b", PolicyMode::Audit, http())], &["east"]);
        let before = audited.clone();
        without_http_rules(&mut audited);
        assert_eq!(audited, before);
        let mut enforced =
            delta(&[access("shop/a", &["*"]), with("shop/b", PolicyMode::Enforce, http())], &["east"]);
        without_http_rules(&mut enforced);
        let closed = ["shop/a", "shop/b"].map(|name| with(name, PolicyMode::Enforce, Vec::new()));
        assert_eq!(enforced, delta(&closed, &[]));
    }

    #[test]
    fn proxy_reports_only_on_permitted_policies() {
        let calls = |policy: &str| wire::JudgedCalls {
            caller: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
            policy: policy.to_owned(),
            calls: 2,
            last_ms: 7,
            ..Default::default()
        };
        let own = |policy: &str| (policy == "shop/a").then(|| policy.to_owned());
        let expected = DeniedCalls {
            service: None,
            caller: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
            policy: "shop/a".to_owned(),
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
