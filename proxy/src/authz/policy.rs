//! AccessPolicy evaluation: a pure function of a pod's policies and the caller.
//!
//! A pod without policies allows every importer. With enforced policies, at least one of them must match the caller. An
//! audit policy denies no caller, and never allows one that the enforced policies deny.

use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_proto::agent::v1 as wire;
use std::sync::Arc;

/// What a policy does with callers that it does not match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Deny them.
    Enforce,
    /// Allow and report them.
    Audit,
}

/// How a pod treats plaintext callers, which reach the application's ports without a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mtls {
    /// Allow plaintext callers.
    #[default]
    Permissive,
    /// Allow and report plaintext callers.
    Audit,
    /// Reject plaintext callers.
    Strict,
}

/// The callers that may reach the selected pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The policy's namespace and name.
    pub(crate) name: String,
    /// Whether unmatched callers are denied or only reported.
    pub(crate) mode: Mode,
    /// A caller must match one rule. A policy without rules matches no caller.
    pub(crate) rules: Vec<Rule>,
}

/// A caller matches if each list has a matching entry or is empty. An invalid entry matches no caller, so it never grants
/// access.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Rule {
    /// SPIFFE IDs, in which `*` matches any run of characters. An ID that a gateway attests differs from the workload's own.
    pub(crate) identities: Vec<String>,
    /// The caller clusters that the rule matches.
    pub(crate) clusters: Vec<String>,
    /// The caller namespaces that the rule matches, whether proven by the caller or attested by a gateway.
    pub(crate) namespaces: Vec<String>,
    /// The pod's ports that the rule matches.
    pub(crate) ports: Vec<u32>,
}

/// A caller, as identified by its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subject {
    identity: String,
    cluster: String,
    namespace: Option<String>,
}

/// The result of evaluating a pod's policies for a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// The caller is allowed.
    Admitted,
    /// The caller is allowed, but these audit policies would deny it if enforced.
    Tried(Vec<String>),
    /// None of these enforced policies matches the caller.
    Refused(Vec<String>),
}

impl Mtls {
    /// Converts from the wire value. An unknown value means `Strict`.
    pub(crate) fn told(number: i32) -> Self {
        match wire::Mtls::try_from(number) {
            Ok(wire::Mtls::Unspecified | wire::Mtls::Permissive) => Mtls::Permissive,
            Ok(wire::Mtls::Audit) => Mtls::Audit,
            Ok(wire::Mtls::Strict) | Err(_) => Mtls::Strict,
        }
    }

    /// Converts to the wire value.
    pub(crate) fn number(self) -> i32 {
        let told = match self {
            Mtls::Permissive => wire::Mtls::Permissive,
            Mtls::Audit => wire::Mtls::Audit,
            Mtls::Strict => wire::Mtls::Strict,
        };
        told.into()
    }
}

impl Subject {
    /// Creates a caller from a verified identity and its cluster.
    pub(crate) fn new(id: &SpiffeId, cluster: &ClusterName) -> Self {
        Subject {
            identity: id.to_string(),
            cluster: cluster.as_str().to_owned(),
            namespace: id.caller().map(|(namespace, _)| namespace.as_str().to_owned()),
        }
    }

    /// The caller's SPIFFE ID.
    pub(crate) fn identity(&self) -> &str {
        &self.identity
    }
}

impl Policy {
    fn names(&self, caller: &Subject, port: u16) -> bool {
        self.rules.iter().any(|rule| rule.names(caller, port))
    }
}

impl Rule {
    fn names(&self, caller: &Subject, port: u16) -> bool {
        fits(&self.identities, |pattern| matches(pattern, &caller.identity))
            && fits(&self.clusters, |cluster| *cluster == caller.cluster)
            && fits(&self.namespaces, |namespace| caller.namespace.as_ref() == Some(namespace))
            && fits(&self.ports, |own| *own == u32::from(port))
    }
}

fn fits<T>(list: &[T], entry: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(entry)
}

/// Matches a text against a `*` pattern. Each part between two `*` is searched once, so the cost is linear in the lengths of
/// pattern and text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    for part in middle.split('*') {
        let Some((_, after)) = text.split_once(part) else { return false };
        text = after;
    }
    text.ends_with(last)
}

/// Decides whether these policies allow a caller at a port of a pod.
pub(crate) fn judge(policies: &[Arc<Policy>], caller: &Subject, port: u16) -> Judgement {
    let of = |mode: Mode| policies.iter().filter(move |policy| policy.mode == mode);
    let names = |mode: Mode| -> Vec<String> { of(mode).map(|policy| policy.name.clone()).collect() };
    let admits = |mode: Mode| of(mode).any(|policy| policy.names(caller, port));
    let is_set = |mode: Mode| of(mode).next().is_some();
    match (is_set(Mode::Enforce), is_set(Mode::Audit)) {
        (true, _) if !admits(Mode::Enforce) => Judgement::Refused(names(Mode::Enforce)),
        (false, true) if !admits(Mode::Audit) => Judgement::Tried(names(Mode::Audit)),
        _ => Judgement::Admitted,
    }
}

#[cfg(test)]
mod tests;
