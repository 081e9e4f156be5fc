//! The policies of one pod, and their decisions.
//!
//! A deny rule that matches always wins. Apart from that, a pod without allow rules allows every caller. Otherwise a connection needs
//! one allow rule that names its caller and its port. If an `http` allow rule names the port, each request must then match one of that
//! caller's rules. If a pod has enforced allow rules, the allow rules of its audit policies are ignored.

use super::authorizer::Authorizer;
use super::denial::{Denial, DenialCause};
use super::request::RequestDecision;
use super::rule::{AccessRule, Caller, CallerIdentity};
use crate::kind::ObjectKind;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What happens to the calls that violate a policy. The stricter mode comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyMode {
    /// Deny them.
    Enforce,
    /// Allow and report them.
    Audit,
}

/// An access policy: which callers may reach the pods that it selects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessPolicy {
    /// The policy's namespace and name.
    pub name: String,
    /// Whether violations are denied or only reported.
    pub mode: PolicyMode,
    /// The allow and deny rules, in the order of `spec.rules`. A policy without rules matches no caller.
    pub rules: Vec<AccessRule>,
    /// In a Gateway's table: the route that the policy is limited to.
    pub route: Option<RouteScope>,
}

/// The requests to a Gateway that a policy for a route applies to. Policies combine only if their scopes are equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteScope {
    /// The route's namespace/name.
    pub route: String,
    /// The route's kind.
    pub kind: ObjectKind,
    /// The position in the route's `spec.rules`; `None` for all rules.
    pub rule: Option<usize>,
    /// The part of the route that the policy names; empty for the whole route.
    pub section: String,
}

impl AccessPolicy {
    /// A policy for pods, an exit or a whole Gateway.
    pub fn new(name: impl ToString, mode: PolicyMode, rules: Vec<AccessRule>) -> Self {
        AccessPolicy { name: name.to_string(), mode, rules, route: None }
    }

    /// Whether the policy refuses the callers that no allow rule matches. A policy with only deny rules does not.
    #[must_use]
    pub fn is_allowlist(&self) -> bool {
        self.rules.is_empty() || self.allow_rules().next().is_some()
    }

    pub(super) fn allow_rules(&self) -> impl Iterator<Item = (usize, &AccessRule)> {
        self.rules.iter().enumerate().filter(|(_, rule)| !rule.is_deny())
    }

    /// Whether a rule depends on requests.
    #[must_use]
    pub fn has_http_rules(&self) -> bool {
        self.rules.iter().any(AccessRule::is_http)
    }
}

/// The result of evaluating a pod's policies for a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessDecision {
    /// The caller is allowed.
    Allowed,
    /// The caller is allowed, but audit policies would deny it if enforced.
    Audited(Vec<Denial>),
    /// The caller is denied.
    Denied(Vec<Denial>),
}

impl AccessDecision {
    fn of(decision: RequestDecision) -> Self {
        match (decision.denied.is_empty(), decision.audited.is_empty()) {
            (false, _) => AccessDecision::Denied(decision.denied),
            (true, false) => AccessDecision::Audited(decision.audited),
            (true, true) => AccessDecision::Allowed,
        }
    }
}

/// The position of a rule in an [`AccessTable`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RuleIndex {
    pub(super) policy: usize,
    rule: usize,
}

/// The policies that select one pod or one Gateway. It is cheap to clone, and allocates nothing if it is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessTable(Option<Arc<[Arc<AccessPolicy>]>>);

impl<P: Into<Arc<AccessPolicy>>> FromIterator<P> for AccessTable {
    fn from_iter<I: IntoIterator<Item = P>>(policies: I) -> Self {
        let mut policies = policies.into_iter().map(Into::into).peekable();
        AccessTable(policies.peek().is_some().then(|| policies.collect()))
    }
}

impl AccessTable {
    /// All policies, in both modes.
    #[must_use]
    pub fn policies(&self) -> &[Arc<AccessPolicy>] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Whether the pod has no policy.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The strictest mode among the policies; `None` without policies.
    #[must_use]
    pub fn mode(&self) -> Option<PolicyMode> {
        self.policies().iter().map(|policy| policy.mode).min()
    }

    /// The mode of the allow rules that take effect; `None` if no policy is an allowlist.
    #[must_use]
    pub fn allow_mode(&self) -> Option<PolicyMode> {
        self.policies().iter().filter(|policy| policy.is_allowlist()).map(|policy| policy.mode).min()
    }

    pub(super) fn policy(&self, index: RuleIndex) -> &AccessPolicy {
        &self.policies()[index.policy]
    }

    pub(super) fn rule(&self, index: RuleIndex) -> &AccessRule {
        &self.policy(index).rules[index.rule]
    }

    fn rules(&self) -> impl Iterator<Item = (RuleIndex, &AccessRule)> {
        self.policies().iter().enumerate().flat_map(|(policy, of)| {
            of.rules.iter().enumerate().map(move |(rule, own)| (RuleIndex { policy, rule }, own))
        })
    }

    /// The allow rules that take effect.
    pub(super) fn allow_rules(&self) -> impl Iterator<Item = (RuleIndex, &AccessRule)> {
        let mode = self.allow_mode();
        self.rules().filter(move |(index, rule)| !rule.is_deny() && Some(self.policy(*index).mode) == mode)
    }

    pub(super) fn deny_rules(&self) -> impl Iterator<Item = (RuleIndex, &AccessRule)> {
        self.rules().filter(|(_, rule)| rule.is_deny())
    }

    pub(super) fn denial(&self, index: RuleIndex, cause: DenialCause) -> Denial {
        let policy = self.policy(index).name.clone();
        match *self.rule(index) == AccessRule::deny_all() {
            true => Denial { policy, rule: None, cause: DenialCause::InvalidPolicy },
            false => Denial { policy, rule: Some(index.rule), cause },
        }
    }

    /// The denials of a call that matches no allow rule.
    pub(super) fn no_rule_denials(&self) -> impl Iterator<Item = Denial> {
        let mode = self.allow_mode();
        let allowlists =
            self.policies().iter().filter(move |policy| Some(policy.mode) == mode && policy.is_allowlist());
        allowlists.map(|policy| Denial {
            policy: policy.name.clone(),
            rule: None,
            cause: DenialCause::NoRule,
        })
    }

    /// Decides about a caller's connection to a port of the pod.
    #[must_use]
    pub fn decide(&self, caller: &CallerIdentity, port: u16) -> AccessDecision {
        AccessDecision::of(self.decide_caller(Some(caller).into(), port))
    }

    /// Applies the parts of the rules that do not depend on a request.
    pub(super) fn decide_caller(&self, caller: Caller<'_>, port: u16) -> RequestDecision {
        let mut decision = self.apply_deny_rules(caller, port);
        if let Some(mode) = self.allow_mode().filter(|_| decision.denied.is_empty())
            && !self.allow_rules().any(|(_, rule)| rule.allows(caller, port))
        {
            decision.add(mode, self.no_rule_denials());
        }
        decision
    }

    /// Whether allow rules match a caller, but only on other ports than this one.
    #[must_use]
    pub fn allows_only_other_ports(&self, caller: &CallerIdentity, port: u16) -> bool {
        let rules = || self.allow_rules().map(|(_, rule)| rule);
        !rules().any(|rule| rule.allows(Some(caller), port))
            && rules().any(|rule| rule.ports.first().is_some_and(|other| rule.allows(Some(caller), *other)))
    }

    /// Decides about a plaintext connection. Only deny rules apply to it, besides the pod's mTLS mode.
    #[must_use]
    pub fn decide_plaintext(&self, port: u16) -> AccessDecision {
        AccessDecision::of(self.apply_deny_rules(None.into(), port))
    }

    fn apply_deny_rules(&self, caller: Caller<'_>, port: u16) -> RequestDecision {
        let mut decision = RequestDecision::default();
        for (index, _) in self.deny_rules().filter(|(_, rule)| !rule.is_http() && rule.denies(caller, port)) {
            decision.add(self.policy(index).mode, [self.denial(index, DenialCause::DenyRule)]);
        }
        decision
    }

    /// The strictest mode in which a port's requests are checked; `None` if no `http` rule names the port.
    #[must_use]
    pub fn request_mode(&self, port: u16) -> Option<PolicyMode> {
        let checking =
            self.deny_rules().chain(self.allow_rules()).filter(|(_, rule)| rule.checks_requests(port));
        checking.map(|(index, _)| self.policy(index).mode).min()
    }

    /// The allow and deny rules of the enforced policies.
    pub fn enforced_rules(&self) -> impl Iterator<Item = &AccessRule> {
        let enforced = self.policies().iter().filter(|policy| policy.mode == PolicyMode::Enforce);
        enforced.flat_map(|policy| &policy.rules)
    }

    /// The authorizers that some caller's requests to a port may need. Their mode is [`AccessTable::allow_mode`].
    pub fn authorizers(&self, port: u16) -> impl Iterator<Item = &Arc<Authorizer>> {
        self.allow_rules()
            .filter(move |(_, rule)| rule.has_port(port))
            .filter_map(|(_, rule)| rule.authorizer.as_ref())
    }
}

#[cfg(test)]
pub(super) mod tests;
