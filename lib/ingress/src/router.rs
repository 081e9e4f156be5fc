//! Finds the listener of a connection or a request, and the routes of its host name.

use crate::config::{ClientValidation, Listener, ListenerProtocol, VirtualHost, VirtualHostKey};
use crate::hostname::HostMap;
use sealane_route::access::canonical_escapes;
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::{MatchedRule, RouteMatcher};
use sealane_route::matches::{PathMatch, RouteRequest};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The indexed tables of one virtual host. Routers share them, so a change indexes only the hosts that it affects.
pub type HostTables = Arc<[Arc<RouteMatcher>]>;

/// Indexes the tables of a virtual host.
#[must_use]
pub fn index_tables(host: VirtualHost) -> HostTables {
    host.tables.into_iter().map(|table| Arc::new(RouteMatcher::new(table))).collect()
}

/// A listener with its routes.
#[derive(Debug)]
pub struct ListenerRoutes {
    /// The listener.
    pub listener: Listener,
    hosts: HostMap<HostTables>,
    has_routes: bool,
}

impl ListenerRoutes {
    /// The tables for a name in lower case, in the order of precedence. The first one with a matching rule decides.
    pub fn tables<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a Arc<RouteMatcher>> {
        self.hosts.matching(host).flat_map(|tables| tables.iter())
    }

    /// A request that is not gRPC gets a GRPCRoute's rule only if no HTTPRoute has one for it.
    fn find(&self, host: &str, request: &impl RouteRequest) -> Option<(&Arc<RouteMatcher>, MatchedRule<'_>)> {
        let mut fallback = None;
        for found in self.tables(host).filter_map(|table| Some((table, table.find(request)?))) {
            if found.0.routes().kind != ObjectKind::GrpcRoute || is_grpc(request) {
                return Some(found);
            }
            fallback.get_or_insert(found);
        }
        fallback
    }
}

pub(crate) fn is_grpc(request: &impl RouteRequest) -> bool {
    const GRPC: &[u8] = b"application/grpc";
    request
        .header("content-type")
        .is_some_and(|kind| kind.get(..GRPC.len()).is_some_and(|start| start.eq_ignore_ascii_case(GRPC)))
}

/// A request whose path has its escapes in upper case. Routes match it, and the backend gets the client's spelling.
struct UppercaseEscapes<'a, R> {
    request: &'a R,
    path: &'a [u8],
}

impl<R: RouteRequest> RouteRequest for UppercaseEscapes<'_, R> {
    fn method(&self) -> &[u8] {
        self.request.method()
    }

    fn target(&self) -> &[u8] {
        self.request.target()
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.request.header(name)
    }

    fn path(&self) -> &[u8] {
        self.path
    }

    fn query(&self) -> &[u8] {
        self.request.query()
    }
}

/// Which listeners the requests of a connection may use.
#[derive(Debug, Clone, Copy)]
pub enum Handshake<'a> {
    /// The HTTP listeners.
    Plaintext,
    /// The HTTPS listener with this name.
    Listener(&'a str),
    /// All HTTPS listeners that check client certificates in this way. It is for requests whose sender cannot
    /// repeat them on another connection after a 421.
    WithValidation(Option<&'a ClientValidation>),
}

/// What a request was sent to.
#[derive(Debug, Clone, Copy)]
pub struct RequestAddress<'a> {
    /// The listener's port.
    pub port: u16,
    /// The connection's handshake.
    pub handshake: Handshake<'a>,
    /// The request's normalized host name.
    pub host: &'a str,
}

/// Where a request goes.
#[derive(Debug, Clone, Copy)]
pub enum Decision<'a> {
    /// No listener owns the host name: 404.
    NoListener,
    /// This listener owns the host name, but the connection was not made with it: 421.
    Misdirected(&'a ListenerRoutes),
    /// No rule of this listener matches: 404.
    NoRule(&'a ListenerRoutes),
    /// A rule matches.
    Rule {
        /// The listener.
        listener: &'a ListenerRoutes,
        /// The table that has the rule.
        table: &'a Arc<RouteMatcher>,
        /// The rule.
        matched: MatchedRule<'a>,
    },
}

/// The listeners and routes of one Gateway.
#[derive(Debug, Default)]
pub struct Router {
    ports: BTreeMap<u16, HostMap<ListenerRoutes>>,
    has_policies: bool,
}

impl Router {
    /// Joins listeners with their virtual hosts.
    pub fn new<'a>(
        listeners: &[Listener],
        hosts: impl IntoIterator<Item = (&'a VirtualHostKey, &'a HostTables)>,
    ) -> Self {
        let mut by_listener = HashMap::<&str, HostMap<HostTables>>::new();
        let mut router = Router::default();
        for (key, tables) in hosts.into_iter().filter(|(_, tables)| !tables.is_empty()) {
            by_listener.entry(&key.listener).or_default().insert(&key.hostname, Arc::clone(tables));
            router.has_policies |= tables.iter().any(|table| table.has_policies());
        }
        for listener in listeners {
            let hosts = by_listener.remove(listener.name.as_str());
            let routes = ListenerRoutes {
                listener: listener.clone(),
                has_routes: hosts.is_some(),
                hosts: hosts.unwrap_or_default(),
            };
            router.ports.entry(listener.port).or_default().insert(&listener.hostname, routes);
        }
        router
    }

    /// The listener that owns a name on a port. The name is in lower case, and empty if the client sent none.
    #[must_use]
    pub fn listener(&self, port: u16, host: &str) -> Option<&ListenerRoutes> {
        self.ports.get(&port)?.matching(host).next()
    }

    /// Whether a rule has a TrafficPolicy.
    #[must_use]
    pub fn has_policies(&self) -> bool {
        self.has_policies
    }

    /// Whether one of the router's listeners has a route.
    #[must_use]
    pub fn has_routes(&self, listener: &Listener) -> bool {
        self.listener(listener.port, listener.hostname.as_str()).is_some_and(|routes| routes.has_routes)
    }

    /// Finds the rule for a [normalized](crate::request::NormalizedRequest) request.
    pub fn decide(&self, to: RequestAddress<'_>, request: &impl RouteRequest) -> Decision<'_> {
        let Some(listener) = self.listener(to.port, to.host) else { return Decision::NoListener };
        let Listener { name, protocol, client_validation, .. } = &listener.listener;
        let is_own_connection = match to.handshake {
            Handshake::Plaintext => *protocol == ListenerProtocol::Http,
            Handshake::Listener(connected) => *protocol == ListenerProtocol::Https && connected == name,
            Handshake::WithValidation(passed) => {
                *protocol == ListenerProtocol::Https && passed == client_validation.as_ref()
            }
        };
        if !is_own_connection {
            return Decision::Misdirected(listener);
        }
        // A rewrite cuts the client's path at the length of the matched prefix, so the spelling must keep its length.
        let found = match canonical_escapes(request.path()) {
            Cow::Owned(path) if path.len() == request.path().len() => {
                listener.find(to.host, &UppercaseEscapes { request, path: &path })
            }
            _ => listener.find(to.host, request),
        };
        found.filter(|(_, matched)| !rewrites_to_authority(matched, request)).map_or(
            Decision::NoRule(listener),
            |(table, matched)| Decision::Rule { listener, table, matched },
        )
    }
}

/// Whether removing the matched prefix leaves a path such as `//x/admin`. A URL parser reads that as `/admin` on the host `x`,
/// which the access rules have not checked. It can happen only if slashes are not merged.
fn rewrites_to_authority(found: &MatchedRule<'_>, request: &impl RouteRequest) -> bool {
    let PathMatch::Prefix(prefix) = &found.matched.path else { return false };
    request.path().get(prefix.len()..).is_some_and(|rest| rest.starts_with(b"//"))
        && found
            .rule
            .all_filters()
            .filter_map(|filters| filters.rewrite.as_ref()?.path.as_ref())
            .any(|path| path.apply(&found.matched.path, request).starts_with(b"//"))
}
