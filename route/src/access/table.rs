//! The policies of one pod, and their decisions.
//!
//! A pod without policies allows every caller. Otherwise a connection needs one rule that names its caller and its port. If a rule
//! with methods or paths names the port, each request must then match one of that caller's rules. If a pod has an enforced policy,
//! its audit policies are ignored.

use super::path::RequestPath;
use super::rule::{AccessRule, CallerIdentity};
use std::sync::Arc;

/// A policy's action for callers that it does not match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyMode {
    /// Deny callers that the policy does not match.
    Enforce,
    /// Allow and report callers that the policy does not match.
    Audit,
}

/// An access policy: which callers may reach the pods that it selects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessPolicy {
    /// The policy's namespace and name.
    pub name: String,
    /// Whether unmatched callers are denied or only reported.
    pub mode: PolicyMode,
    /// A caller must match one rule. A policy without rules matches no caller.
    pub rules: Vec<AccessRule>,
}

impl AccessPolicy {
    /// Whether a rule names methods or paths.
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
    /// The caller is allowed, but these audit policies would deny it if enforced.
    Audited(Vec<String>),
    /// The caller is denied: it matches none of the enforced policies, which are listed.
    Denied(Vec<String>),
}

/// The policies that select one pod. It is cheap to clone, and allocates nothing if it is empty.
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

    /// The mode of the policies that take effect; `None` without policies.
    #[must_use]
    pub fn mode(&self) -> Option<PolicyMode> {
        let is_enforced = self.0.as_ref()?.iter().any(|policy| policy.mode == PolicyMode::Enforce);
        Some(if is_enforced { PolicyMode::Enforce } else { PolicyMode::Audit })
    }

    fn effective(&self) -> impl Iterator<Item = &Arc<AccessPolicy>> {
        let mode = self.mode();
        self.policies().iter().filter(move |policy| Some(policy.mode) == mode)
    }

    fn effective_rules(&self) -> impl Iterator<Item = &AccessRule> {
        self.effective().flat_map(|policy| &policy.rules)
    }

    fn effective_names(&self) -> Vec<String> {
        self.effective().map(|policy| policy.name.clone()).collect()
    }

    /// Decides about a caller's connection to a port of the pod.
    #[must_use]
    pub fn decide(&self, caller: &CallerIdentity, port: u16) -> AccessDecision {
        match self.mode() {
            None => AccessDecision::Allowed,
            Some(_) if self.effective_rules().any(|rule| rule.allows(caller, port)) => {
                AccessDecision::Allowed
            }
            Some(PolicyMode::Enforce) => AccessDecision::Denied(self.effective_names()),
            Some(PolicyMode::Audit) => AccessDecision::Audited(self.effective_names()),
        }
    }

    /// The mode in which a port's requests are checked; `None` if no rule with methods or paths names the port.
    #[must_use]
    pub fn request_mode(&self, port: u16) -> Option<PolicyMode> {
        self.mode().filter(|_| self.effective_rules().any(|rule| rule.is_http() && rule.has_port(port)))
    }

    /// Selects the rules for a caller's requests; `None` if the port's requests are not checked. A plaintext caller has no
    /// identity, so it gets only the rules that name no caller.
    #[must_use]
    pub fn request_rules(&self, caller: Option<&CallerIdentity>, port: u16) -> Option<RequestRules> {
        let mode = self.request_mode(port)?;
        let applies = |rule: &AccessRule| match caller {
            Some(caller) => rule.allows(caller, port),
            None => !rule.names_callers() && rule.has_port(port),
        };
        let mut rules = Vec::new();
        for policy in self.effective() {
            let indexes = (0..policy.rules.len()).filter(|at| applies(&policy.rules[*at]));
            rules.extend(indexes.map(|at| (Arc::clone(policy), at)));
        }
        Some(RequestRules { mode, policies: self.effective_names(), rules })
    }
}

/// The rules for one caller's requests to one port.
#[derive(Debug)]
pub struct RequestRules {
    /// Whether a request that matches no rule is denied or only reported.
    pub mode: PolicyMode,
    /// The names of the policies in that mode.
    pub policies: Vec<String>,
    /// The rules that name the caller and the port, each as a policy and an index into its rules.
    rules: Vec<(Arc<AccessPolicy>, usize)>,
}

impl RequestRules {
    fn rules(&self) -> impl Iterator<Item = &AccessRule> {
        self.rules.iter().map(|(policy, at)| &policy.rules[*at])
    }

    /// Whether a rule without methods and paths admits the caller.
    #[must_use]
    pub fn allows_all(&self) -> bool {
        self.rules().any(|rule| !rule.is_http())
    }

    /// Whether a rule allows the request. `path` has no query.
    #[must_use]
    pub fn allows(&self, method: &[u8], path: &[u8]) -> bool {
        let path = RequestPath::new(path);
        self.rules().any(|rule| rule.allows_request(method, &path))
    }
}

#[cfg(test)]
mod tests;
