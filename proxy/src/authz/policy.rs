//! Access policies: who may call a pod. A pure function of the policies that apply to the pod and of the caller.
//!
//! A pod without policies admits every importer. With policies that are enforced, it is enough that one of them names the
//! caller. A policy that is only tried keeps nobody out, and lets nobody in whom an enforced one keeps out.

use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_proto::agent::v1 as wire;
use std::sync::Arc;

/// What a policy does to callers that it does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// It keeps them out.
    Enforce,
    /// It lets them in, and they are reported.
    Audit,
}

/// What a pod asks of callers that come to its application's ports without a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mtls {
    /// Nothing.
    #[default]
    Permissive,
    /// Nothing, but they are reported.
    Audit,
    /// To stay away.
    Strict,
}

/// Who may call the pods that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Policy {
    /// Its namespace and name.
    pub(crate) name: String,
    /// What it does to others.
    pub(crate) mode: Mode,
    /// Each names some callers. Without any, the policy names nobody.
    pub(crate) rules: Vec<Rule>,
}

/// Some callers: of each list one entry has to fit, and an empty list fits all. An entry that is no valid name fits nobody, so
/// it never lets anybody in.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Rule {
    /// SPIFFE IDs, in which `*` stands for any run of characters. One that a gateway attests is another than the workload's own.
    pub(crate) identities: Vec<String>,
    /// The caller's cluster.
    pub(crate) clusters: Vec<String>,
    /// The caller's namespace, whether the caller proved it itself or a gateway attests it.
    pub(crate) namespaces: Vec<String>,
    /// The pod's port.
    pub(crate) ports: Vec<u32>,
}

/// Who calls, by what its certificate proves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subject {
    identity: String,
    cluster: String,
    namespace: Option<String>,
}

/// What the policies of a pod say of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// It may come in.
    Admitted,
    /// It may come in, but not once these policies are enforced.
    Tried(Vec<String>),
    /// None of these policies names it.
    Refused(Vec<String>),
}

impl Mtls {
    /// What an agent says. What is not understood is taken for the strictest.
    pub(crate) fn told(number: i32) -> Self {
        match wire::Mtls::try_from(number) {
            Ok(wire::Mtls::Unspecified | wire::Mtls::Permissive) => Mtls::Permissive,
            Ok(wire::Mtls::Audit) => Mtls::Audit,
            Ok(wire::Mtls::Strict) | Err(_) => Mtls::Strict,
        }
    }

    /// As an agent says it.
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
    /// A peer that proved its identity, and its cluster.
    pub(crate) fn new(id: &SpiffeId, cluster: &ClusterName) -> Self {
        Subject {
            identity: id.to_string(),
            cluster: cluster.as_str().to_owned(),
            namespace: id.caller().map(|(namespace, _)| namespace.as_str().to_owned()),
        }
    }

    /// Its SPIFFE ID.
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

/// Whether a text is what a pattern stands for. Each part between two `*` is looked for once, so a pattern costs no more than its
/// length and the text's.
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

/// Decides whether a caller may come in at a port of a pod to which these policies apply.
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
