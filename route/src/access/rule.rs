//! One access rule, and the callers and requests that it matches.
//!
//! A caller from a foreign mesh matches only an entry of `identities` that spells out its trust domain.

use super::path::{PathPattern, RequestPath};
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;

/// The longest method, in bytes.
const MAX_METHOD_LENGTH: usize = 32;

/// A caller matches if each list has a matching entry or is empty. An invalid entry matches no caller, so it never grants
/// access.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct AccessRule {
    /// The SPIFFE IDs that the rule matches; `*` matches any run of characters. When a gateway calls on behalf of a workload
    /// without a proxy, it presents a different ID from that workload's own.
    pub identities: Vec<String>,
    /// The caller clusters that the rule matches.
    pub clusters: Vec<String>,
    /// The caller namespaces that the rule matches, whether proven by the caller or attested by a gateway.
    pub namespaces: Vec<String>,
    /// The pod's ports that the rule matches.
    pub ports: Vec<u16>,
    /// The methods that the rule allows. Like `paths`, they do not decide about a connection.
    pub methods: Vec<String>,
    /// The paths that the rule allows.
    pub paths: Vec<PathPattern>,
}

/// A caller, as identified by its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerIdentity {
    identity: String,
    /// `None` for a caller from a foreign mesh.
    cluster: Option<String>,
    namespace: Option<String>,
}

impl CallerIdentity {
    /// Creates a caller from a verified identity and its cluster.
    #[must_use]
    pub fn new(id: &SpiffeId, cluster: &ClusterName) -> Self {
        CallerIdentity {
            identity: id.to_string(),
            cluster: Some(cluster.as_str().to_owned()),
            namespace: id.caller().map(|(namespace, _)| namespace.as_str().to_owned()),
        }
    }

    /// Creates a caller from a foreign mesh. It has no cluster and no namespace, whatever its path says.
    #[must_use]
    pub fn foreign(id: &SpiffeId) -> Self {
        CallerIdentity { identity: id.to_string(), cluster: None, namespace: None }
    }

    /// The caller's SPIFFE ID.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }
}

impl AccessRule {
    /// The rule for all calls of these identities.
    #[must_use]
    pub fn for_identities(identities: Vec<String>) -> Self {
        AccessRule { identities, ..AccessRule::default() }
    }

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

    pub(super) fn allows_request(&self, method: &[u8], path: &RequestPath<'_>) -> bool {
        matches_any(&self.methods, |own| own.as_bytes() == method)
            && matches_any(&self.paths, |pattern| pattern.surely_matches(path))
    }

    pub(super) fn has_port(&self, port: u16) -> bool {
        matches_any(&self.ports, |own| *own == port)
    }

    /// Whether the rule restricts its callers. Only the other rules can match a plaintext caller.
    #[must_use]
    pub fn names_callers(&self) -> bool {
        !(self.identities.is_empty() && self.clusters.is_empty() && self.namespaces.is_empty())
    }

    /// Whether the rule names methods or paths.
    #[must_use]
    pub fn is_http(&self) -> bool {
        !self.methods.is_empty() || !self.paths.is_empty()
    }
}

fn matches_any<T>(list: &[T], entry: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(entry)
}

/// Whether a text is a method in upper case. Methods are case-sensitive, so `get` would match no ordinary request.
#[must_use]
pub fn is_method(text: &str) -> bool {
    text.len() <= MAX_METHOD_LENGTH
        && text.starts_with(|c: char| c.is_ascii_uppercase())
        && text.bytes().all(|byte| byte.is_ascii_uppercase() || matches!(byte, b'-' | b'_'))
}

/// Matches an identity against a pattern in which `*` stands for any characters. Each part between two `*` is searched
/// once, so the cost is linear in the lengths of both.
pub(super) fn matches_identity(pattern: &str, identity: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == identity };
    let Some(mut text) = identity.strip_prefix(first) else { return false };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    for part in middle.split('*') {
        let Some((_, after)) = text.split_once(part) else { return false };
        text = after;
    }
    text.ends_with(last)
}

/// Whether a pattern matches a foreign caller. It must spell out the trust domain, so `*` can stand only for a part of the path.
#[must_use]
pub fn matches_foreign_identity(pattern: &str, identity: &str) -> bool {
    sealane_core::model::foreign::pattern_domain(pattern).is_some() && matches_identity(pattern, identity)
}
