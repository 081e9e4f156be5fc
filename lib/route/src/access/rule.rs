//! One access rule, and the callers and requests that it matches.
//!
//! Allow rules and exceptions are read strictly: a caller from a foreign mesh matches only an entry of `identities` that spells out
//! its trust domain, and a plaintext caller only a rule that names no caller. A deny rule matches whenever there is a doubt.

use super::authorizer::Authorizer;
use super::header::HeaderMatch;
use super::path::PathPattern;
use super::request_path::{NameMask, RequestPath};
use super::token::TokenRule;
use crate::hostname::HostPattern;
use crate::matches::RouteRequest;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_core::net::cidr::Cidr;
use std::net::IpAddr;
use std::sync::Arc;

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
    /// For a Gateway: the host names that the rule matches.
    pub hosts: Vec<HostPattern>,
    /// For a Gateway: the client addresses that the rule matches.
    pub addresses: Vec<Cidr>,
    /// The ports of the pod or the Gateway that the rule matches.
    pub ports: Vec<u16>,
    /// The methods that the rule matches. Like `paths`, they do not decide about a connection.
    pub methods: Vec<String>,
    /// The paths that the rule matches.
    pub paths: Vec<PathPattern>,
    /// The conditions on headers. All must hold.
    pub headers: Vec<HeaderMatch>,
    /// The token that a request needs. Only allow rules and exceptions have one.
    pub token: Option<Arc<TokenRule>>,
    /// The service that decides about a matching request. Only allow rules have one.
    pub authorizer: Option<Arc<Authorizer>>,
    /// What happens to a matching call.
    pub action: RuleAction,
}

/// What a rule does with the calls that it matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum RuleAction {
    /// Admit them, unless a deny rule matches.
    #[default]
    Allow,
    /// Refuse them, whatever other rules allow.
    Deny {
        /// The deny does not apply to a call that matches one of these. That admits nobody by itself.
        exceptions: Vec<AccessRule>,
    },
}

/// A caller, as identified by its certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerIdentity {
    identity: String,
    /// `None` for a caller from a foreign mesh.
    cluster: Option<String>,
    namespace: Option<String>,
    /// If a gateway calls on behalf of a workload: the identity that the workload would have with a proxy.
    delegator: Option<String>,
}

impl CallerIdentity {
    /// Creates a caller from a verified identity and its cluster.
    #[must_use]
    pub fn new(id: &SpiffeId, cluster: &ClusterName) -> Self {
        let delegator = id.caller().filter(|_| id.is_delegated());
        CallerIdentity {
            identity: id.to_string(),
            delegator: delegator.map(|(namespace, account)| {
                SpiffeId::workload(id.trust_domain(), &namespace, &account).to_string()
            }),
            cluster: Some(cluster.as_str().to_owned()),
            namespace: id.caller().map(|(namespace, _)| namespace.as_str().to_owned()),
        }
    }

    /// Creates a caller from a foreign mesh. It has no cluster and no namespace, whatever its path says.
    #[must_use]
    pub fn foreign(id: &SpiffeId) -> Self {
        CallerIdentity { identity: id.to_string(), cluster: None, namespace: None, delegator: None }
    }

    /// The caller's SPIFFE ID.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }
}

/// A client of a Gateway's listener. It has no identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutsideClient {
    /// The client's address. Only a prediction can lack it.
    pub address: Option<IpAddr>,
    /// The request's host or the connection's server name, in lower case, without a port or a final dot. Empty if there is none.
    pub host: String,
}

/// What is known about a caller. Of a pod's plaintext caller, nothing is.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) identity: Option<&'a CallerIdentity>,
    pub(super) outside: Option<&'a OutsideClient>,
}

impl<'a> From<Option<&'a CallerIdentity>> for Caller<'a> {
    fn from(identity: Option<&'a CallerIdentity>) -> Self {
        Caller { identity, outside: None }
    }
}

impl<'a> From<&'a OutsideClient> for Caller<'a> {
    fn from(client: &'a OutsideClient) -> Self {
        Caller { identity: None, outside: Some(client) }
    }
}

impl AccessRule {
    /// The rule for all calls of these identities.
    #[must_use]
    pub fn for_identities(identities: Vec<String>) -> Self {
        AccessRule { identities, ..AccessRule::default() }
    }

    /// The rule of a policy that may hold a deny, but cannot be read. Users cannot write it, because a deny needs a field.
    #[must_use]
    pub fn deny_all() -> Self {
        AccessRule { action: RuleAction::Deny { exceptions: Vec::new() }, ..AccessRule::default() }
    }

    /// Whether this is a deny rule.
    #[must_use]
    pub fn is_deny(&self) -> bool {
        matches!(self.action, RuleAction::Deny { .. })
    }

    /// The exceptions of a deny rule.
    #[must_use]
    pub fn exceptions(&self) -> &[AccessRule] {
        match &self.action {
            RuleAction::Allow => &[],
            RuleAction::Deny { exceptions } => exceptions,
        }
    }

    /// The tokens that the rule and its exceptions name.
    pub fn tokens(&self) -> impl Iterator<Item = &TokenRule> {
        self.with_exceptions().filter_map(|rule| rule.token.as_deref())
    }

    pub(super) fn with_exceptions(&self) -> impl Iterator<Item = &AccessRule> {
        std::iter::once(self).chain(self.exceptions())
    }

    /// Whether a deny rule applies to a caller's connection, or may apply to its requests.
    pub(super) fn denies<'a>(&self, caller: impl Into<Caller<'a>>, port: u16) -> bool {
        let caller: Caller<'a> = caller.into();
        let is_named = |caller: &CallerIdentity| {
            let identities = || std::iter::once(&caller.identity).chain(&caller.delegator);
            matches_any(&self.identities, |pattern| identities().any(|id| matches_identity(pattern, id)))
                && matches_any(&self.clusters, |cluster| caller.cluster.as_ref() == Some(cluster))
                && matches_any(&self.namespaces, |own| {
                    caller.namespace.as_deref().or_else(|| namespace_of(&caller.identity)) == Some(own)
                })
        };
        self.has_port(port)
            && caller.identity.is_none_or(is_named)
            && self.matches_outside(caller.outside)
            && !self
                .exceptions()
                .iter()
                .any(|exception| !exception.is_http() && exception.allows(caller, port))
    }

    pub(super) fn denies_request(&self, request: &impl RouteRequest, path: &RequestPath<'_>) -> bool {
        let is = |name: &str| request.method().eq_ignore_ascii_case(name.as_bytes());
        // Servers run the handler of GET for HEAD too, and for the CONNECT of a WebSocket over HTTP/2.
        matches_any(&self.methods, |own| is(own) || own == "GET" && (is("HEAD") || is("CONNECT")))
            && matches_any(&self.paths, |pattern| pattern.may_match(path))
            && self.headers.iter().all(|condition| condition.may_match(request))
    }

    pub(super) fn allows<'a>(&self, caller: impl Into<Caller<'a>>, port: u16) -> bool {
        let Caller { identity, outside } = caller.into();
        if !self.matches_outside(outside) {
            return false;
        }
        let Some(caller) = identity else { return !self.names_callers() && self.has_port(port) };
        let is_named = match caller.cluster {
            Some(_) => matches_any(&self.identities, |pattern| matches_identity(pattern, &caller.identity)),
            None => self.identities.iter().any(|pattern| matches_foreign_identity(pattern, &caller.identity)),
        };
        is_named
            && matches_any(&self.clusters, |cluster| caller.cluster.as_ref() == Some(cluster))
            && matches_any(&self.namespaces, |namespace| caller.namespace.as_ref() == Some(namespace))
            && self.has_port(port)
    }

    fn matches_outside(&self, client: Option<&OutsideClient>) -> bool {
        let address = client.and_then(|client| client.address);
        matches_any(&self.addresses, |range| address.is_some_and(|address| range.contains(address)))
            && matches_any(&self.hosts, |pattern| client.is_some_and(|client| pattern.matches(&client.host)))
    }

    pub(super) fn allows_request(&self, request: &impl RouteRequest, path: &RequestPath<'_>) -> bool {
        matches_any(&self.methods, |own| own.as_bytes() == request.method())
            && matches_any(&self.paths, |pattern| pattern.surely_matches(path))
            && self.headers.iter().all(|condition| condition.surely_matches(request))
    }

    /// The segments that all of the rule's paths have.
    pub(super) fn path_names(&self) -> NameMask {
        self.paths.iter().map(|pattern| pattern.names).reduce(NameMask::intersection).unwrap_or_default()
    }

    pub(super) fn checks_requests(&self, port: u16) -> bool {
        self.has_port(port) && self.is_http()
    }

    /// Whether the rule applies to a port of the pod.
    #[must_use]
    pub fn has_port(&self, port: u16) -> bool {
        matches_any(&self.ports, |own| *own == port)
    }

    /// Whether the rule restricts its callers. Only the other allow rules can match a plaintext caller.
    #[must_use]
    pub fn names_callers(&self) -> bool {
        !(self.identities.is_empty() && self.clusters.is_empty() && self.namespaces.is_empty())
    }

    /// Whether the rule depends on requests: it, or an exception, names methods, paths, headers, a token or an authorizer.
    #[must_use]
    pub fn is_http(&self) -> bool {
        !self.methods.is_empty()
            || !self.paths.is_empty()
            || !self.headers.is_empty()
            || self.checks_credentials()
            || self.exceptions().iter().any(AccessRule::is_http)
    }

    /// Whether the rule has a token or an authorizer.
    #[must_use]
    pub fn checks_credentials(&self) -> bool {
        self.token.is_some() || self.authorizer.is_some()
    }
}

/// The namespace that an identity or a pattern spells out.
pub(super) fn namespace_of(pattern: &str) -> Option<&str> {
    let (namespace, _) = pattern.split_once("/ns/")?.1.split_once('/')?;
    (!namespace.contains('*')).then_some(namespace)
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
