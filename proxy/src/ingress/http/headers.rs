//! The request headers that a client cannot set. Routes, authorizers and backends all see the ingress's values instead.

use crate::authz::ext_authz::request::DEPTH_HEADER;
use crate::telemetry::sinks::RequestSinks;
use http::HeaderName;
use sealane_core::labels::IDENTITY_HEADER;
use sealane_http::codec::matches_name;
use sealane_http::{HeaderEdit, RequestFields, RequestPlan};
use sealane_ingress::forwarded::{
    ClientOrigin, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP,
    TRUSTED_PROXY_HEADERS,
};
use sealane_ingress::request::NormalizedRequest;
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;
use std::sync::LazyLock;

/// These are removed from the requests of trusted proxies too.
const OWNED_HEADERS: [&str; 4] = [IDENTITY_HEADER, DEPTH_HEADER, FORWARDED_FOR, FORWARDED_PROTO];

const MAX_ADDED_HEADERS: usize = 5;

/// With these, a client could make every proxy and application on the request's path record spans.
const TRACE_HEADERS: [&str; 4] = ["traceparent", "tracestate", "b3", "x-b3-*"];

/// The headers that are removed from what a peer sent.
pub(super) fn protected_headers(is_trusted_proxy: bool, sinks: &RequestSinks) -> &'static [HeaderName] {
    static ALL: LazyLock<Vec<HeaderName>> = LazyLock::new(|| {
        OWNED_HEADERS
            .into_iter()
            .chain(TRUSTED_PROXY_HEADERS)
            .chain(TRACE_HEADERS)
            .map(HeaderName::from_static)
            .collect()
    });
    match (is_trusted_proxy, sinks.is_tracing()) {
        (true, _) => &ALL[..OWNED_HEADERS.len()],
        (false, false) => &ALL[..ALL.len() - TRACE_HEADERS.len()],
        (false, true) => &ALL[..],
    }
}

/// A request without its protected headers. Unlike a [`SanitizedRequest`], it may be invalid.
pub(super) struct StrippedRequest<'a, R> {
    pub(super) request: &'a R,
    pub(super) protected: &'static [HeaderName],
}

impl<R: RouteRequest> RouteRequest for StrippedRequest<'_, R> {
    fn method(&self) -> &[u8] {
        self.request.method()
    }

    fn target(&self) -> &[u8] {
        self.request.target()
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let is_protected =
            self.protected.iter().any(|pattern| matches_name(name.as_bytes(), pattern.as_ref()));
        if is_protected { None } else { self.request.header(name) }
    }
}

/// A request as a backend would get it from a rule without filters.
pub(super) struct SanitizedRequest<'a, R> {
    pub(super) normalized: NormalizedRequest<'a, R>,
    pub(super) head: &'a dyn RequestFields,
    pub(super) origin: &'a ClientOrigin,
    /// Whether the peer is an HTTP proxy whose forwarded headers are believed.
    pub(super) is_from_proxy: bool,
    pub(super) protected: &'static [HeaderName],
}

impl<R: RouteRequest> SanitizedRequest<'_, R> {
    fn is_protected(&self, name: &[u8]) -> bool {
        self.protected.iter().any(|protected| matches_name(name, protected.as_ref()))
    }

    /// The port of the client's URL. A load balancer may have mapped it to another one.
    fn requested_port(&self) -> &[u8] {
        let authority = self.normalized.authority();
        let digits = authority.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        match authority.split_at(authority.len() - digits) {
            ([.., b':'], port @ [_, ..]) => port,
            _ if self.origin.is_https => b"443",
            _ => b"80",
        }
    }

    /// A trusted proxy's own values for the host, the port and the real IP stay.
    fn added_headers(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let all = [
            (FORWARDED_FOR, self.origin.forwarded_for.as_bytes()),
            (FORWARDED_PROTO, self.origin.scheme().as_bytes()),
            (FORWARDED_HOST, self.normalized.authority()),
            (FORWARDED_PORT, self.requested_port()),
            (REAL_IP, self.origin.real_ip().as_bytes()),
        ];
        let is_kept = |name: &str| {
            self.is_from_proxy && !OWNED_HEADERS.contains(&name) && self.normalized.header(name).is_some()
        };
        all.into_iter().filter(move |(name, value)| !value.is_empty() && !is_kept(name))
    }
}

/// Turns the client's request into the one that the filters see.
pub(super) trait Sanitize {
    /// Adds the edits, and returns the headers that must be removed before them.
    fn write_edits(&self, plan: &mut RequestPlan) -> &'static [HeaderName];
}

impl<R: RouteRequest> Sanitize for SanitizedRequest<'_, R> {
    fn write_edits(&self, plan: &mut RequestPlan) -> &'static [HeaderName] {
        plan.target = self.normalized.changed_target().map(<[u8]>::to_vec);
        if self.head.overrides_host_header() {
            plan.host =
                self.normalized.header("host").map(|host| String::from_utf8_lossy(&host).into_owned());
        }
        plan.request_edits.reserve(MAX_ADDED_HEADERS);
        plan.request_edits.extend(self.added_headers().map(|(name, value)| HeaderEdit::add(name, value)));
        self.protected
    }
}

impl<R: RouteRequest> RouteRequest for SanitizedRequest<'_, R> {
    fn method(&self) -> &[u8] {
        self.normalized.method()
    }

    fn target(&self) -> &[u8] {
        self.normalized.target()
    }

    fn path(&self) -> &[u8] {
        self.normalized.path()
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let sent = if self.is_protected(name.as_bytes()) { None } else { self.normalized.header(name) };
        if sent.is_some() || !name.starts_with("x-") {
            return sent;
        }
        self.added_headers().find(|(added, _)| *added == name).map(|(_, value)| value.into())
    }
}

impl<R: RouteRequest> RequestFields for SanitizedRequest<'_, R> {
    fn protocol(&self) -> &[u8] {
        self.head.protocol()
    }

    fn offers_upgrade(&self) -> bool {
        self.head.offers_upgrade()
    }

    fn fields(&self) -> Vec<(&[u8], &[u8])> {
        let mut fields = self.head.fields();
        fields.retain(|(name, _)| !self.is_protected(name));
        fields.extend(self.added_headers().map(|(name, value)| (name.as_bytes(), value)));
        fields
    }
}
