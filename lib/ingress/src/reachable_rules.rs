//! Finds the rules of a host name that no rule of higher precedence shadows.

use crate::config::ListenerProtocol;
use crate::router::ListenerRoutes;
use sealane_route::matches::{PathMatch, RequestMatch, ValueMatch};
use sealane_route::table::{Backend, Rule};
use std::collections::HashSet;

/// The path prefix of which a match takes every request.
fn covered_prefix(matched: &RequestMatch) -> Option<&str> {
    match &matched.path {
        _ if matched.method.is_some() || !matched.headers.is_empty() || !matched.query.is_empty() => None,
        PathMatch::Prefix(prefix) => Some(prefix),
        PathMatch::Grpc { service: None, method: None } => Some(""),
        _ => None,
    }
}

fn is_covered(path: &PathMatch, prefixes: &HashSet<&str>) -> bool {
    let path = match path {
        PathMatch::Prefix(path) | PathMatch::Value(ValueMatch::Exact(path)) => path.as_str(),
        _ => "",
    };
    prefixes.contains(path) || path.match_indices('/').any(|(end, _)| prefixes.contains(&path[..end]))
}

impl ListenerRoutes {
    /// The rules that can get traffic for a name in lower case. Only a path prefix without further conditions counts as shadowing.
    #[must_use]
    pub fn reachable_rules(&self, host: &str) -> Vec<&Rule<Backend>> {
        if !matches!(self.listener.protocol, ListenerProtocol::Http | ListenerProtocol::Https) {
            return Vec::from_iter(self.tables(host).find_map(|table| table.find_for_connection(None)));
        }
        let (mut rules, mut prefixes) = (Vec::new(), HashSet::new());
        for found in self.tables(host).flat_map(|table| table.by_precedence()) {
            if !is_covered(&found.matched.path, &prefixes) {
                rules.push(found.rule);
                prefixes.extend(covered_prefix(found.matched));
            }
        }
        rules
    }
}
