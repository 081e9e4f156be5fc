//! The filters of a rule or a backend, in Gateway API's own shapes, and what they make of a request.

use crate::access::Authorizer;
use crate::matches::{PathMatch, RouteRequest};
use serde::{Deserialize, Serialize};

/// All filters of one rule or backend. `B` names a mirror's backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filters<B> {
    /// Changes to the request's headers.
    pub request_headers: Option<HeaderModifier>,
    /// Changes to the response's headers.
    pub response_headers: Option<HeaderModifier>,
    /// A redirect, which the proxy sends itself.
    pub redirect: Option<Redirect>,
    /// Changes to the host and the path.
    pub rewrite: Option<Rewrite>,
    /// Cross-origin resource sharing.
    pub cors: Option<Cors>,
    /// The backends that get copies of requests.
    pub mirrors: Vec<Mirror<B>>,
    /// Why a filter cannot run. Its requests get 500, because skipping it could skip a protection.
    pub error: Option<String>,
    /// Whether the rule has an `ExternalAuth` filter, even an invalid one.
    #[serde(skip)]
    pub needs_authorizer: bool,
    /// The filter `ExternalAuth`. It is never sent: a Gateway's translation turns it into a policy, and elsewhere it is an error.
    #[serde(skip)]
    pub external_auth: Option<Box<Authorizer>>,
}

impl<B> Default for Filters<B> {
    fn default() -> Self {
        Filters {
            request_headers: None,
            response_headers: None,
            redirect: None,
            rewrite: None,
            cors: None,
            mirrors: Vec::new(),
            error: None,
            needs_authorizer: false,
            external_auth: None,
        }
    }
}

impl<B> Filters<B> {
    /// Why a filter cannot run.
    pub(crate) fn unsupported(&self) -> Option<&str> {
        let misplaced = "the filter ExternalAuth works only among the filters of a rule, at a Gateway";
        self.error.as_deref().or(self.external_auth.as_ref().map(|_| misplaced))
    }

    pub(crate) fn map<T>(&self, resolve: &mut impl FnMut(&B) -> T) -> Filters<T> {
        let mirror = |mirror: &Mirror<B>| Mirror {
            backend: resolve(&mirror.backend),
            per_million: mirror.per_million,
        };
        Filters {
            request_headers: self.request_headers.clone(),
            response_headers: self.response_headers.clone(),
            redirect: self.redirect.clone(),
            rewrite: self.rewrite.clone(),
            cors: self.cors.clone(),
            mirrors: self.mirrors.iter().map(mirror).collect(),
            error: self.unsupported().map(str::to_owned),
            needs_authorizer: false,
            external_auth: None,
        }
    }
}

/// A backend that gets copies of requests. Its responses are discarded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mirror<B> {
    /// The backend.
    pub backend: B,
    /// How many of a million requests are copied.
    pub per_million: u32,
}

/// A header's name and value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    /// The name.
    pub name: String,
    /// The value.
    pub value: String,
}

/// Changes to headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderModifier {
    /// Headers that replace those of the same name.
    pub set: Vec<Header>,
    /// Headers that are appended.
    pub add: Vec<Header>,
    /// The names of headers to remove.
    pub remove: Vec<String>,
}

/// A change of the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum PathModifier {
    /// Replaces the whole path.
    ReplaceFullPath {
        /// The new path.
        replace_full_path: String,
    },
    /// Replaces the prefix that the rule matched.
    ReplacePrefixMatch {
        /// The new prefix.
        replace_prefix_match: String,
    },
}

impl PathModifier {
    /// The new path, followed by the unchanged query.
    #[must_use]
    pub fn apply(&self, matched: &PathMatch, request: &impl RouteRequest) -> Vec<u8> {
        let (start, rest): (&str, &[u8]) = match (self, matched) {
            (PathModifier::ReplaceFullPath { replace_full_path }, _) => (replace_full_path, b""),
            (PathModifier::ReplacePrefixMatch { replace_prefix_match }, PathMatch::Prefix(prefix)) => (
                replace_prefix_match.trim_end_matches('/'),
                request.path().get(prefix.len()..).unwrap_or_default(),
            ),
            (PathModifier::ReplacePrefixMatch { .. }, _) => ("", request.path()),
        };
        let start = if start.is_empty() && rest.is_empty() { "/" } else { start };
        [start.as_bytes(), rest, request.query()].concat()
    }
}

/// Changes to the host and the path of a forwarded request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rewrite {
    /// The new `Host`.
    pub hostname: Option<String>,
    /// The change of the path.
    pub path: Option<PathModifier>,
}

/// A redirect. What is absent stays as in the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// The host.
    pub hostname: Option<String>,
    /// The change of the path.
    pub path: Option<PathModifier>,
    /// The port. It defaults to the scheme's port if there is a scheme, and else to the dialled port.
    pub port: Option<u16>,
    /// The status; 302 by default.
    pub status_code: Option<u16>,
}

/// The scheme and the port to which a client has connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DialledOrigin {
    /// `http` or `https`.
    pub scheme: &'static str,
    /// The port of the Service, or of the Gateway's listener.
    pub port: u16,
}

impl Redirect {
    /// The `Location` for a request. Without any host, it is only a path.
    #[must_use]
    pub fn location(
        &self,
        matched: &PathMatch,
        request: &impl RouteRequest,
        dialled: DialledOrigin,
    ) -> Vec<u8> {
        let target =
            self.path.as_ref().map_or_else(|| request.target().to_vec(), |path| path.apply(matched, request));
        let authority = request.header("host").unwrap_or_default();
        let port_at = authority.iter().rposition(|byte| *byte == b':').filter(|_| !authority.ends_with(b"]"));
        let host =
            self.hostname.as_ref().map_or(&authority[..port_at.unwrap_or(authority.len())], String::as_bytes);
        if host.is_empty() {
            return target;
        }
        let scheme = self.scheme.as_deref().unwrap_or(dialled.scheme);
        let scheme_port = if scheme == "https" { 443 } else { 80 };
        let port = self.port.unwrap_or(if self.scheme.is_some() { scheme_port } else { dialled.port });
        let port = if port == scheme_port { String::new() } else { format!(":{port}") };
        [scheme.as_bytes(), b"://", host, port.as_bytes(), &target].concat()
    }
}

/// Cross-origin resource sharing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Cors {
    /// The allowed origins: `*`, or a scheme and a host that may begin with `*`.
    pub allow_origins: Vec<String>,
    /// Whether requests may carry credentials.
    pub allow_credentials: bool,
    /// The allowed methods, or `*`.
    pub allow_methods: Vec<String>,
    /// The allowed request headers, or `*`.
    pub allow_headers: Vec<String>,
    /// The response headers that scripts may read.
    pub expose_headers: Vec<String>,
    /// How many seconds a browser may cache a preflight; 5 by default.
    pub max_age: Option<u32>,
}

/// What a CORS filter does with a request that has an `Origin`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorsDecision {
    /// Whether the request is a preflight, which the proxy answers itself.
    pub is_preflight: bool,
    /// The response's headers; none if the origin is not allowed.
    pub headers: Vec<(&'static str, Vec<u8>)>,
    /// Whether `Access-Control-Expose-Headers` must name each header of the response, in place of `*`.
    pub exposes_each_header: bool,
}

impl Cors {
    /// Decides about a request; `None` if it has no `Origin`.
    #[must_use]
    pub fn decide(&self, request: &impl RouteRequest) -> Option<CorsDecision> {
        let origin = request.header("origin")?;
        let is_preflight =
            request.method() == b"OPTIONS" && request.header("access-control-request-method").is_some();
        let mut headers = Vec::new();
        if !self.allow_origins.iter().any(|allowed| origin_matches(allowed, &origin)) {
            return Some(CorsDecision { is_preflight, headers, exposes_each_header: false });
        }
        // Browsers take `*` literally in requests with credentials, so repeat what was asked for.
        let list = |allowed: &[String], asked: &str| match allowed.iter().any(|entry| entry == "*") {
            true => request.header(asked).unwrap_or_default().into_owned(),
            false => allowed.join(", ").into_bytes(),
        };
        headers.push(("Access-Control-Allow-Origin", origin.into_owned()));
        if self.allow_credentials {
            headers.push(("Access-Control-Allow-Credentials", b"true".to_vec()));
        }
        let expands_wildcard = self.allow_credentials && self.expose_headers.iter().any(|name| name == "*");
        if !expands_wildcard {
            headers.push(("Access-Control-Expose-Headers", self.expose_headers.join(", ").into_bytes()));
        }
        if is_preflight {
            headers.extend([
                ("Access-Control-Allow-Methods", list(&self.allow_methods, "access-control-request-method")),
                ("Access-Control-Allow-Headers", list(&self.allow_headers, "access-control-request-headers")),
                ("Access-Control-Max-Age", self.max_age.unwrap_or(5).to_string().into_bytes()),
            ]);
        }
        headers.retain(|(_, value)| !value.is_empty());
        Some(CorsDecision { is_preflight, headers, exposes_each_header: expands_wildcard && !is_preflight })
    }
}

/// The scheme, host and port of an origin.
pub(crate) fn split_origin(origin: &str) -> Option<(&str, &str, u16)> {
    let (scheme, authority) = origin.split_once("://").filter(|(_, authority)| !authority.contains('/'))?;
    match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => Some((scheme, host, port.parse().ok()?)),
        None => Some((scheme, authority, if scheme == "https" { 443 } else { 80 })),
    }
}

fn origin_matches(allowed: &str, origin: &[u8]) -> bool {
    let parts = split_origin(allowed).zip(std::str::from_utf8(origin).ok().and_then(split_origin));
    allowed == "*"
        || parts.is_some_and(|(allowed, origin)| {
            (allowed.0, allowed.2) == (origin.0, origin.2) && host_matches(allowed.1, origin.1)
        })
}

/// Whether a host equals `pattern`, in which a leading `*` stands for one or more characters.
pub(crate) fn host_matches(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) if host.len() > suffix.len() => {
            host.as_bytes()[host.len() - suffix.len()..].eq_ignore_ascii_case(suffix.as_bytes())
        }
        Some(_) => false,
        None => pattern.eq_ignore_ascii_case(host),
    }
}
