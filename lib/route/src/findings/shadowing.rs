//! Finds the rules of a port that can never match, because rules of higher precedence take all their traffic.
//!
//! Invariant: a rule that some request reaches is never reported. Regular expressions are compared only by their text, or as
//! `LITERAL.*`, so a shadowed rule can be missed.

use crate::matcher::precedence_order;
use crate::matches::{PathMatch, RequestMatch, ValueMatch};
use crate::table::PortRoutes;
use std::collections::BTreeMap;

/// For each rule, the position of a rule that takes its traffic; `None` if the rule gets some.
#[must_use]
pub fn shadowing_rules(routes: &PortRoutes) -> Vec<Option<usize>> {
    let mut takers = vec![Vec::new(); routes.rules.len()];
    let mut first_with_key = BTreeMap::new();
    let mut wildcards: Vec<WildcardMatch<'_>> = Vec::new();
    for (position, at) in precedence_order(routes) {
        let rule = &routes.rules[position];
        let conditions = &rule.matches[at];
        let wider =
            wildcards.iter().find(|wildcard| wildcard.covers(conditions)).map(|wildcard| wildcard.position);
        let keys = match rule.server_names.as_slice() {
            [] => vec![canonical_key(conditions)],
            names => names.iter().map(|name| name.to_ascii_lowercase()).collect(),
        };
        for key in keys {
            takers[position].push(*first_with_key.entry(key).or_insert(wider.unwrap_or(position)));
        }
        wildcards.extend(WildcardMatch::of(position, conditions));
    }
    let winner = |position| {
        takers.get(position).filter(|all: &&Vec<usize>| !all.contains(&position))?.first().copied()
    };
    (0..routes.rules.len()).map(winner).collect()
}

/// A text that is equal for matches with the same conditions, in any order.
fn canonical_key(conditions: &RequestMatch) -> String {
    let [headers, query] = [&conditions.headers, &conditions.query]
        .map(|named| named.iter().map(|(name, value)| (name, value)).collect::<BTreeMap<_, _>>());
    serde_json::to_string(&(&conditions.path, &conditions.method, headers, query))
        .expect("all keys are strings")
}

/// A match whose path is the expression `LITERAL.*`. It has precedence over every prefix.
struct WildcardMatch<'a> {
    position: usize,
    literal: &'a str,
    conditions: &'a RequestMatch,
}

impl<'a> WildcardMatch<'a> {
    fn of(position: usize, conditions: &'a RequestMatch) -> Option<Self> {
        let PathMatch::Value(ValueMatch::Regex(pattern)) = &conditions.path else { return None };
        let literal = pattern.as_str().trim_start_matches('^').trim_end_matches('$').strip_suffix(".*")?;
        let is_literal = literal.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
        is_literal.then_some(WildcardMatch { position, literal, conditions })
    }

    /// Whether every request that meets `other` meets this match too.
    fn covers(&self, other: &RequestMatch) -> bool {
        let own = self.conditions;
        let has_path = matches!(self.literal, "" | "/")
            || matches!(&other.path, PathMatch::Prefix(prefix) if prefix.starts_with(self.literal));
        has_path
            && (own.method.is_none() || own.method == other.method)
            && own.headers.iter().all(|header| other.headers.contains(header))
            && own.query.iter().all(|parameter| other.query.contains(parameter))
    }
}
