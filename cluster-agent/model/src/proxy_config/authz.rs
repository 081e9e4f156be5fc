//! Converts access policies for proxies, and parses their reports of denied callers.
//!
//! Invariant: no proxy ignores an enforced policy. A proxy without policy support sees such a service as having no
//! importers. An audit-mode policy never denies a call, whatever the proxy supports.

use super::{Inbound, InboundTarget};
use crate::index::policy::{Access, Mode, Mtls, Rule};
use sealane_core::name::ServiceKey;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::convert::field;
use serde::Serialize;
use std::collections::BTreeSet;

/// The protocol's limit on callers in one report.
const MOST: usize = 64;
/// Fits an identity with the longest trust domain, namespace and ServiceAccount.
const LONGEST: usize = 640;

/// The distinct policies of a service.
pub(super) struct Policies<'a>(Vec<&'a Access>);

impl<'a> Policies<'a> {
    pub(super) fn of(inbound: &'a Inbound) -> Self {
        let targets = inbound.ports.iter().flat_map(|port| &port.targets);
        let all: BTreeSet<&Access> = targets.flat_map(|target| &target.access).map(AsRef::as_ref).collect();
        Policies(all.into_iter().collect())
    }

    /// The indices of the policies that apply to `target`.
    pub(super) fn places(&self, target: &InboundTarget) -> Vec<u32> {
        let place = |access: &Access| self.0.binary_search(&access).ok();
        let places = target.access.iter().filter_map(|access| place(access));
        places.filter_map(|place| u32::try_from(place).ok()).collect()
    }

    pub(super) fn to_wire(&self) -> Vec<wire::AccessPolicy> {
        self.0.iter().map(|access| policy(access)).collect()
    }
}

fn policy(access: &Access) -> wire::AccessPolicy {
    let mode = match access.mode {
        Mode::Enforce => wire::AccessMode::Enforce,
        Mode::Audit => wire::AccessMode::Audit,
    };
    let rule = |rule: &Rule| wire::AccessRule {
        identities: rule.identities.clone(),
        clusters: rule.clusters.clone(),
        namespaces: rule.namespaces.clone(),
        ports: rule.ports.iter().map(|port| u32::from(*port)).collect(),
    };
    wire::AccessPolicy {
        name: access.name.clone(),
        mode: mode.into(),
        rules: access.rules.iter().map(rule).collect(),
    }
}

/// Downgrades a delta for a proxy without policy support: services with an enforced policy deny all callers.
pub fn without_policies(delta: &mut wire::ProxyDelta) {
    for item in &mut delta.upserts {
        let Some(Kind::Inbound(inbound)) = &mut item.kind else { continue };
        let is_tried = |policy: &wire::AccessPolicy| policy.mode == i32::from(wire::AccessMode::Audit);
        if !inbound.access.iter().all(is_tried) {
            inbound.importers.clear();
        }
        inbound.access.clear();
        inbound.ports.iter_mut().flat_map(|port| &mut port.targets).for_each(|t| t.access.clear());
    }
}

/// The wire form of a pod's mTLS mode, which governs plaintext callers.
pub fn mtls(said: Option<Mtls>) -> wire::Mtls {
    match said {
        None => wire::Mtls::Unspecified,
        Some(Mtls::Permissive) => wire::Mtls::Permissive,
        Some(Mtls::Audit) => wire::Mtls::Audit,
        Some(Mtls::Strict) => wire::Mtls::Strict,
    }
}

/// One caller's calls since the proxy started that a policy denied or would deny, or that a gateway did not forward.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Judged {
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

/// Parses and bounds a proxy's report. `policy` resolves the policy name, and returns `None` if the proxy may not report on
/// it.
pub fn judged(calls: Vec<wire::JudgedCalls>, policy: impl Fn(&str) -> Option<String>) -> Vec<Judged> {
    let reduce = |calls: wire::JudgedCalls| {
        let service: Option<ServiceKey> = field::optional(calls.service, "judged.service").ok()?;
        Some(Judged {
            service: service.map(|service| service.to_string()),
            caller: calls.caller.chars().take(LONGEST).collect(),
            policy: policy(&calls.policy)?,
            passed: calls.passed,
            calls: calls.calls,
            last_ms: calls.last_ms,
            reason: (!calls.reason.is_empty()).then(|| calls.reason.chars().take(LONGEST).collect()),
        })
    };
    calls.into_iter().take(MOST).filter_map(reduce).collect()
}

#[cfg(test)]
mod tests {
    use super::super::InboundPort;
    use super::*;
    use crate::proxy_config::testing::name;
    use std::sync::Arc;

    fn access(name: &str, identities: &[&str]) -> Arc<Access> {
        let identities = identities.iter().map(|&identity| identity.to_owned()).collect();
        let rules = vec![Rule { identities, ports: vec![8080], ..Rule::default() }];
        Arc::new(Access { name: name.to_owned(), mode: Mode::Enforce, rules })
    }

    fn service(access: &[&[Arc<Access>]]) -> Inbound {
        let target = |access: &&[Arc<Access>]| InboundTarget {
            endpoint: crate::catalog::endpoint_id("a"),
            address: "10.0.0.1".parse().unwrap(),
            app_port: 8080,
            inbound_port: None,
            ready: true,
            spiffe_id: None,
            access: access.to_vec(),
        };
        let targets = access.iter().map(target).collect();
        let ports = vec![InboundPort { port: 80, name: name("http"), targets }];
        let importers = [name("east")].into();
        Inbound { service: name("shop/cart"), ports, importers, without_sessions: false }
    }

    #[test]
    fn each_policy_is_told_once_and_targets_name_it_by_its_place() {
        let (a, b) = (access("shop/a", &["*"]), access("shop/b", &["*/sa/web"]));
        let inbound = service(&[std::slice::from_ref(&b), &[], &[b.clone(), a]]);
        let policies = Policies::of(&inbound);
        let places: Vec<_> = inbound.ports[0].targets.iter().map(|target| policies.places(target)).collect();
        assert_eq!(places, [vec![1], vec![], vec![1, 0]]);
        let told = policies.to_wire();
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
        assert_eq!(told, [policy("shop/a", "*"), policy("shop/b", "*/sa/web")]);
    }

    #[test]
    fn a_proxy_that_knows_no_policies_lets_nobody_in_where_one_is_enforced() {
        let tried =
            |name: &str| Arc::new(Access { mode: Mode::Audit, ..Access::clone(&access(name, &["*"])) });
        let told = |access: &[&[Arc<Access>]]| {
            let item = super::super::wire::item(&super::super::Item::Inbound(Arc::new(service(access))));
            let mut delta = wire::ProxyDelta { upserts: vec![item], ..Default::default() };
            without_policies(&mut delta);
            match delta.upserts.remove(0).kind {
                Some(Kind::Inbound(inbound)) => {
                    let targets = inbound.ports.iter().flat_map(|port| &port.targets);
                    let places = targets.map(|target| target.access.len()).sum::<usize>();
                    (inbound.importers, inbound.access.len() + places)
                }
                other => panic!("{other:?}"),
            }
        };
        let everybody = || vec!["east".to_owned()];
        assert_eq!(told(&[&[], &[]]), (everybody(), 0));
        assert_eq!(told(&[&[], &[tried("shop/b")]]), (everybody(), 0));
        assert_eq!(told(&[&[], &[access("shop/a", &["*"])]]), (vec![], 0));
        assert_eq!(told(&[&[tried("shop/b")], &[access("shop/a", &["*"])]]), (vec![], 0));
    }

    #[test]
    fn a_proxy_reports_only_of_policies_that_it_may_speak_of() {
        let calls = |policy: &str| wire::JudgedCalls {
            caller: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
            policy: policy.to_owned(),
            calls: 2,
            last_ms: 7,
            ..Default::default()
        };
        let own = |policy: &str| (policy == "shop/a").then(|| policy.to_owned());
        let expected = Judged {
            service: None,
            caller: "spiffe://east.fed/ns/shop/sa/web".to_owned(),
            policy: "shop/a".to_owned(),
            passed: false,
            calls: 2,
            last_ms: 7,
            reason: None,
        };
        assert_eq!(judged(vec![calls("other/a"), calls("shop/a")], own), [expected]);
        assert_eq!(judged(vec![calls("shop/a"); MOST + 1], own).len(), MOST);
        let long = wire::JudgedCalls { reason: "é".repeat(LONGEST + 1), ..calls("shop/a") };
        assert_eq!(judged(vec![long], own)[0].reason, Some("é".repeat(LONGEST)));
    }
}
