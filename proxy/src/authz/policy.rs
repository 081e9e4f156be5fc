//! AccessPolicy evaluation: a pure function of a pod's policies and the caller.
//!
//! A pod without policies allows every importer. With enforced policies, at least one of them must match the caller. An
//! audit policy denies no caller, and never allows one that the enforced policies deny.
//!
//! A caller from a foreign mesh matches only an entry of `identities` that spells out its trust domain.

use super::peer::PeerCluster;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_proto::agent::v1 as wire;
use sealane_route::access::{PathPattern, matches_foreign_identity, matches_identity};
use std::sync::Arc;

/// A policy's action for callers that it does not match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyMode {
    /// Deny callers that the policy does not match.
    Enforce,
    /// Allow and report callers that the policy does not match.
    Audit,
}

/// How a pod treats plaintext callers, which reach the application's ports without a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum MtlsMode {
    /// Allow plaintext callers.
    #[default]
    Permissive,
    /// Allow and report plaintext callers.
    Audit,
    /// Reject plaintext callers.
    Strict,
}

/// An access policy: which callers may reach the pods that it selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AccessPolicy {
    /// The policy's namespace and name.
    pub(crate) name: String,
    /// Whether unmatched callers are denied or only reported.
    pub(crate) mode: PolicyMode,
    /// A caller must match one rule. A policy without rules matches no caller.
    pub(crate) rules: Vec<AccessRule>,
}

/// A caller matches if each list has a matching entry or is empty. An invalid entry matches no caller, so it never grants
/// access.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct AccessRule {
    /// The SPIFFE IDs that the rule matches; `*` matches any run of characters. When a gateway calls on behalf of a workload
    /// without a proxy, it presents a different ID from that workload's own.
    pub(crate) identities: Vec<String>,
    /// The caller clusters that the rule matches.
    pub(crate) clusters: Vec<String>,
    /// The caller namespaces that the rule matches, whether proven by the caller or attested by a gateway.
    pub(crate) namespaces: Vec<String>,
    /// The pod's ports that the rule matches.
    pub(crate) ports: Vec<u32>,
    /// The methods that the rule allows. Like `paths`, they do not decide about a connection.
    pub(crate) methods: Vec<String>,
    /// The paths that the rule allows.
    pub(crate) paths: Vec<PathPattern>,
}

/// A caller, as identified by its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CallerIdentity {
    identity: String,
    /// `None` for a caller from a foreign mesh.
    cluster: Option<String>,
    namespace: Option<String>,
}

/// The result of evaluating a pod's policies for a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AccessDecision {
    /// The caller is allowed.
    Allowed,
    /// The caller is allowed, but these audit policies would deny it if enforced.
    Audited(Vec<String>),
    /// The caller is denied: it matches none of the enforced policies, which are listed.
    Denied(Vec<String>),
}

impl MtlsMode {
    /// Converts from the wire value. An unknown value means `Strict`.
    pub(crate) fn from_wire(number: i32) -> Self {
        match wire::Mtls::try_from(number) {
            Ok(wire::Mtls::Unspecified | wire::Mtls::Permissive) => MtlsMode::Permissive,
            Ok(wire::Mtls::Audit) => MtlsMode::Audit,
            Ok(wire::Mtls::Strict) | Err(_) => MtlsMode::Strict,
        }
    }

    /// Converts the mTLS mode to its protobuf enum number.
    pub(crate) fn wire_value(self) -> i32 {
        let mode_on_wire = match self {
            MtlsMode::Permissive => wire::Mtls::Permissive,
            MtlsMode::Audit => wire::Mtls::Audit,
            MtlsMode::Strict => wire::Mtls::Strict,
        };
        mode_on_wire.into()
    }
}

impl CallerIdentity {
    /// Creates a caller from a verified identity and its cluster.
    pub(crate) fn new(id: &SpiffeId, cluster: &ClusterName) -> Self {
        CallerIdentity {
            identity: id.to_string(),
            cluster: Some(cluster.as_str().to_owned()),
            namespace: id.caller().map(|(namespace, _)| namespace.as_str().to_owned()),
        }
    }

    /// Creates a caller from a foreign mesh. It has no cluster and no namespace, whatever its path says.
    pub(crate) fn foreign(id: &SpiffeId) -> Self {
        CallerIdentity { identity: id.to_string(), cluster: None, namespace: None }
    }

    /// Creates a caller from a verified identity and the peer of its trust domain.
    pub(crate) fn of_peer(id: &SpiffeId, peer: &PeerCluster) -> Self {
        if peer.is_foreign { Self::foreign(id) } else { Self::new(id, &peer.name) }
    }

    /// The caller's SPIFFE ID.
    pub(crate) fn identity(&self) -> &str {
        &self.identity
    }
}

impl AccessPolicy {
    fn allows(&self, caller: &CallerIdentity, port: u16) -> bool {
        self.rules.iter().any(|rule| rule.allows(caller, port))
    }
}

impl AccessRule {
    pub(super) fn allows(&self, caller: &CallerIdentity, port: u16) -> bool {
        let is_named = match caller.cluster {
            Some(_) => matches_any(&self.identities, |pattern| matches_identity(pattern, &caller.identity)),
            None => self.identities.iter().any(|pattern| matches_foreign_identity(pattern, &caller.identity)),
        };
        is_named
            && matches_any(&self.clusters, |cluster| caller.cluster.as_ref() == Some(cluster))
            && matches_any(&self.namespaces, |namespace| caller.namespace.as_ref() == Some(namespace))
            && self.has_port(port)
    }

    pub(super) fn has_port(&self, port: u16) -> bool {
        matches_any(&self.ports, |own| *own == u32::from(port))
    }

    pub(super) fn names_callers(&self) -> bool {
        !(self.identities.is_empty() && self.clusters.is_empty() && self.namespaces.is_empty())
    }

    /// Whether the rule names methods or paths.
    pub(super) fn is_http(&self) -> bool {
        !self.methods.is_empty() || !self.paths.is_empty()
    }
}

fn matches_any<T>(list: &[T], entry: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(entry)
}

/// Decides whether these policies allow a caller at a port of a pod.
pub(crate) fn evaluate(policies: &[Arc<AccessPolicy>], caller: &CallerIdentity, port: u16) -> AccessDecision {
    let of = |mode: PolicyMode| policies.iter().filter(move |policy| policy.mode == mode);
    let names = |mode: PolicyMode| -> Vec<String> { of(mode).map(|policy| policy.name.clone()).collect() };
    let admits = |mode: PolicyMode| of(mode).any(|policy| policy.allows(caller, port));
    let is_set = |mode: PolicyMode| of(mode).next().is_some();
    match (is_set(PolicyMode::Enforce), is_set(PolicyMode::Audit)) {
        (true, _) if !admits(PolicyMode::Enforce) => AccessDecision::Denied(names(PolicyMode::Enforce)),
        (false, true) if !admits(PolicyMode::Audit) => AccessDecision::Audited(names(PolicyMode::Audit)),
        _ => AccessDecision::Allowed,
    }
}

#[cfg(test)]
mod tests;
