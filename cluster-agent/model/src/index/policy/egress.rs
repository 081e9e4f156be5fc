//! EgressPolicies (`sealane.dev/v1alpha1`): which destinations outside the cluster a pod may connect to.
//!
//! Invariant: an invalid policy keeps its mode and has no rules, so it allows nothing.

mod rule;

use super::header::{has_federation_scope, misplaced_labels};
use super::raw::{describe_spec_errors, parse_selector};
use super::{AccessPolicyObject, PodLabels, PodSelector, PolicyKey};
use crate::index::last_applied::spec_with_nulls;
use crate::index::{
    ClusterIndex, FieldError, FieldErrorEffect, FieldErrors, KindKnowledge, MeshChanges, name_of,
    namespace_of,
};
use sealane_core::kind::Kind;
use sealane_core::name::Namespace;
use sealane_core::net::udp::UdpAllowlist;
use sealane_route::access::PolicyMode;
use sealane_route::egress::{EgressPolicy, EgressRule, EgressTable, StrictCheck};
use sealane_route::spec::{EgressPolicySpec, FieldPath, PartialSpec};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The fields of an EgressPolicy that the agent uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexedEgressPolicy {
    /// Selects the pods that the policy applies to, in its namespace or in the whole cluster.
    pub selector: PodSelector,
    /// Whether other destinations are refused or only reported.
    pub mode: PolicyMode,
    /// The checks that refuse traffic if the policy is enforced.
    pub strict: Vec<StrictCheck>,
    /// The allowed destinations.
    pub rules: Arc<[EgressRule]>,
    /// Whether the policy is marked as federation-wide, which has no effect.
    pub has_federation_scope: bool,
    /// Validation errors, for the policy's author.
    pub errors: Vec<String>,
    /// The policy's generation, if it has one.
    pub generation: Option<i64>,
    /// The `spec` as JSON, for the history.
    pub spec: Arc<str>,
}

impl IndexedEgressPolicy {
    /// The Kubernetes kind.
    pub const KIND: &str = "EgressPolicy";

    /// Reduces a policy. Outside its `spec` it has the fields of an AccessPolicy.
    ///
    /// # Errors
    /// Fails if the name is missing or the namespace is invalid.
    pub fn reduce(
        object: AccessPolicyObject,
        field_errors: &mut FieldErrors,
    ) -> Result<(PolicyKey, Self), FieldError> {
        let meta = object.metadata;
        let key = PolicyKey { namespace: namespace_of(&meta)?, name: name_of(&meta)?.to_owned() };
        let written = object.spec.map(|stored| spec_with_nulls(&meta, stored)).unwrap_or_default();
        let spec_json = written.to_string().into();
        let PartialSpec { valid: spec, invalid, unknown } = EgressPolicySpec::read(&written);
        let mut errors = Vec::new();
        let selector = parse_selector(spec.pod_selector.as_ref(), &written, &meta, &mut errors);
        errors.extend(invalid);
        if written.get("rules").is_none() {
            errors.push(FieldPath::spec().missing("rules", "to allow no destination, write rules: []"));
        }
        let mode = spec.mode.unwrap_or(PolicyMode::Enforce);
        // Like an invalid mode, an invalid `strict` fails closed.
        let is_strict = |check: &StrictCheck| {
            spec.strict.contains(check) || spec.strict.is_empty() && written.get("strict").is_some()
        };
        let strict = StrictCheck::ALL.into_iter().filter(is_strict).collect();
        let rules = rule::parse_rules(&spec.rules.unwrap_or_default(), &key.namespace, &mut errors);
        errors.extend(unknown);
        let found =
            [object.header_flaws, misplaced_labels(&meta, true), describe_spec_errors(errors)].concat();
        let policy = IndexedEgressPolicy {
            selector,
            mode,
            strict,
            rules: if found.is_empty() { rules.into() } else { Arc::default() },
            has_federation_scope: has_federation_scope(&meta),
            errors: found.iter().map(ToString::to_string).collect(),
            generation: meta.generation,
            spec: spec_json,
        };
        let effect = FieldErrorEffect::PolicyAllowsNothing;
        field_errors.extend(found.into_iter().map(|error| FieldError { effect, ..error }));
        Ok((key, policy))
    }
}

impl IndexedEgressPolicy {
    /// Whether it is enforced, and lists the check `ServiceEndpoints`.
    #[must_use]
    pub fn refuses_endpoints(&self) -> bool {
        self.mode == PolicyMode::Enforce && self.strict.contains(&StrictCheck::ServiceEndpoints)
    }

    /// Whether it has a field that proxies without the feature `egress-v2` do not enforce.
    #[must_use]
    pub fn needs_egress_v2(&self) -> bool {
        !self.strict.is_empty() || self.rules.iter().any(|rule| rule.is_udp() || !rule.port_ranges.is_empty())
    }
}

/// The fingerprint by which a pod's annotation names its allowlist; `None` for the default.
#[must_use]
pub fn udp_fingerprint(allowlist: &UdpAllowlist) -> Option<NonZeroU64> {
    if *allowlist == UdpAllowlist::default() {
        return None;
    }
    let destinations = Vec::from_iter(allowlist.destinations.iter().map(ToString::to_string)).join(",");
    let digest = sealane_trust::sha256(format!("{} {destinations}", allowlist.rejects_private).as_bytes());
    NonZeroU64::new(u64::from_be_bytes(*digest.first_chunk()?) | 1)
}

impl ClusterIndex {
    /// The EgressPolicies that select a pod in `namespace`, including those of the ceiling.
    #[must_use]
    pub fn egress_policies_of(
        &self,
        namespace: &Namespace,
        labels: &PodLabels,
    ) -> Vec<(&PolicyKey, &Arc<IndexedEgressPolicy>)> {
        self.in_scope_of(&self.egress_policies, namespace, |policy| policy.selector.selects(labels))
    }

    /// The strictest mode of these policies; `None` if there is none.
    #[must_use]
    pub fn egress_mode_of(&self, namespace: &Namespace, labels: &PodLabels) -> Option<PolicyMode> {
        self.egress_policies_of(namespace, labels).into_iter().map(|(_, policy)| policy.mode).min()
    }

    /// The table by which the proxy of such a pod decides. It copies every host, so do not build one for each pod.
    #[must_use]
    pub fn egress_from(&self, namespace: &Namespace, labels: &PodLabels) -> EgressTable {
        self.egress_table(namespace, labels, |_| true)
    }

    /// What such a pod's policies say about UDP, and whether that exceeds the limit of its capture rules.
    #[must_use]
    pub fn udp_allowlist_of(&self, namespace: &Namespace, labels: &PodLabels) -> (UdpAllowlist, bool) {
        self.egress_table(namespace, labels, EgressRule::is_udp).udp_allowlist()
    }

    fn egress_table(
        &self,
        namespace: &Namespace,
        labels: &PodLabels,
        is_kept: fn(&EgressRule) -> bool,
    ) -> EgressTable {
        let policies =
            self.egress_policies_of(namespace, labels).into_iter().map(|(key, policy)| EgressPolicy {
                name: key.to_string(),
                mode: policy.mode,
                is_ceiling: self.is_system(key.namespace.as_str()),
                strict: policy.strict.clone(),
                rules: policy.rules.iter().filter(|rule| is_kept(rule)).cloned().collect(),
            });
        EgressTable::new(policies.collect())
    }

    /// Records what the agent knows about the EgressPolicies. Without a complete list, proxies keep those that they have.
    pub fn set_unlisted(&mut self, kinds: &BTreeMap<Kind, KindKnowledge>, changes: &mut MeshChanges) {
        self.egress_knowledge = kinds.get(&Kind::EgressPolicy).copied().unwrap_or_default();
        changes.pods.extend(self.pods.iter().map(|(key, _)| key.clone()));
    }
}

#[cfg(test)]
mod tests;
