//! Finds the listener of a connection or a request, and the routes of its host name.

use crate::config::{Listener, ListenerProtocol, VirtualHost, VirtualHostKey};
use crate::hostname::HostMap;
use sealane_route::matcher::{MatchedRule, RouteMatcher};
use sealane_route::matches::{PathMatch, RouteRequest};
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
}

/// What a request was sent to.
#[derive(Debug, Clone, Copy)]
pub struct RequestAddress<'a> {
    /// The listener's port.
    pub port: u16,
    /// The name of the listener that made the TLS handshake; `None` in plaintext.
    pub tls_listener: Option<&'a str>,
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
}

impl Router {
    /// Joins listeners with their virtual hosts.
    pub fn new<'a>(
        listeners: &[Listener],
        hosts: impl IntoIterator<Item = (&'a VirtualHostKey, &'a HostTables)>,
    ) -> Self {
        let mut by_listener = HashMap::<&str, HostMap<HostTables>>::new();
        for (key, tables) in hosts.into_iter().filter(|(_, tables)| !tables.is_empty()) {
            by_listener.entry(&key.listener).or_default().insert(&key.hostname, Arc::clone(tables));
        }
        let mut router = Router::default();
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

    /// Whether one of the router's listeners has a route.
    #[must_use]
    pub fn has_routes(&self, listener: &Listener) -> bool {
        self.listener(listener.port, listener.hostname.as_str()).is_some_and(|routes| routes.has_routes)
    }

    /// Finds the rule for a [normalized](crate::request::NormalizedRequest) request.
    pub fn decide(&self, to: RequestAddress<'_>, request: &impl RouteRequest) -> Decision<'_> {
        let Some(listener) = self.listener(to.port, to.host) else { return Decision::NoListener };
        let Listener { name, protocol, .. } = &listener.listener;
        let is_own_connection = match to.tls_listener {
            Some(connected) => *protocol == ListenerProtocol::Https && connected == name,
            None => *protocol == ListenerProtocol::Http,
        };
        if !is_own_connection {
            return Decision::Misdirected(listener);
        }
        listener
            .tables(to.host)
            .find_map(|table| Some((table, table.find(request)?)))
            .filter(|(_, matched)| !rewrites_to_authority(matched, request))
            .map_or(Decision::NoRule(listener), |(table, matched)| Decision::Rule {
                listener,
                table,
                matched,
            })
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
