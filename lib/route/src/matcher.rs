//! Finds the rule for a request or a connection.
//!
//! Rules are indexed by their path, and then by one header or query parameter. Regular expressions on the same value run
//! as one set. Only rules that share all of these are checked one by one.

use crate::filter::host_matches;
use crate::limits::{MAX_REGEX_BYTES, MAX_REGEXES_PER_PORT};
use crate::matches::{PathMatch, Pattern, RequestMatch, RouteRequest, ValueMatch, query_value};
use crate::table::{Backend, PortRoutes, Rule};
use regex::bytes::{RegexSet, RegexSetBuilder};
use std::cmp::Reverse;
use std::collections::HashMap;

/// A match's position in the order of precedence.
type Rank = usize;
type RanksByValue = HashMap<Vec<u8>, Vec<Rank>>;

/// Regular expressions on one value, each with the rank of its match.
#[derive(Debug, Default)]
struct PatternIndex {
    patterns: Vec<(Pattern, Rank)>,
    /// All expressions at once; `None` if there is only one, or the set would be too large.
    set: Option<RegexSet>,
}

impl PatternIndex {
    fn build_set(&mut self) {
        if self.patterns.len() > 1 {
            let mut set = RegexSetBuilder::new(self.patterns.iter().map(|(pattern, _)| pattern.anchored()));
            self.set = set.unicode(false).size_limit(MAX_REGEX_BYTES * MAX_REGEXES_PER_PORT).build().ok();
        }
    }

    /// The first rank whose expression matches `value`, and that `is_met` accepts.
    fn find(&self, value: &[u8], is_met: &impl Fn(&Rank) -> bool) -> Option<Rank> {
        match &self.set {
            Some(set) => set.matches(value).into_iter().map(|at| self.patterns[at].1).find(is_met),
            None => self.patterns.iter().map(|(_, rank)| *rank).find(is_met),
        }
    }
}

/// The matches that share a condition on the path, by their first exact header or query parameter, or else by their first
/// expression on a header.
#[derive(Debug, Default)]
struct Bucket {
    by_header: Vec<(String, RanksByValue)>,
    by_query: Vec<(String, RanksByValue)>,
    by_header_pattern: Vec<(String, PatternIndex)>,
    others: Vec<Rank>,
}

fn first_exact(conditions: &[(String, ValueMatch)]) -> Option<(&String, &String)> {
    conditions
        .iter()
        .find_map(|(name, value)| if let ValueMatch::Exact(text) = value { Some((name, text)) } else { None })
}

fn entry<'a, T: Default>(index: &'a mut Vec<(String, T)>, name: &str) -> &'a mut T {
    let at = index.iter().position(|(known, _)| known == name).unwrap_or_else(|| {
        index.push((name.to_owned(), T::default()));
        index.len() - 1
    });
    &mut index[at].1
}

impl Bucket {
    fn insert(&mut self, conditions: &RequestMatch, rank: Rank) {
        let (index, (name, value)) = match (first_exact(&conditions.headers), first_exact(&conditions.query))
        {
            (Some(header), _) => (&mut self.by_header, header),
            (None, Some(parameter)) => (&mut self.by_query, parameter),
            (None, None) => {
                return match conditions.headers.first() {
                    Some((name, ValueMatch::Regex(pattern))) => {
                        entry(&mut self.by_header_pattern, name).patterns.push((pattern.clone(), rank));
                    }
                    _ => self.others.push(rank),
                };
            }
        };
        entry(index, name).entry(value.clone().into_bytes()).or_default().push(rank);
    }

    /// The first rank that `is_met` accepts.
    fn find(&self, request: &impl RouteRequest, is_met: &impl Fn(&Rank) -> bool) -> Option<Rank> {
        let headers = self.by_header.iter().filter_map(|(name, ranks)| ranks.get(&*request.header(name)?));
        let query =
            self.by_query.iter().filter_map(|(name, ranks)| ranks.get(&*query_value(request.query(), name)?));
        let lists = headers.chain(query).chain([&self.others]);
        let patterns = self
            .by_header_pattern
            .iter()
            .filter_map(|(name, index)| index.find(&request.header(name)?, is_met));
        lists.filter_map(|ranks| ranks.iter().copied().find(is_met)).chain(patterns).min()
    }
}

/// The positions of each rule and of its match, in the order of precedence.
pub(crate) fn precedence_order(routes: &PortRoutes) -> Vec<(usize, usize)> {
    let rules = routes.rules.iter().enumerate();
    let mut order: Vec<_> =
        rules.flat_map(|(rule, r)| (0..r.matches.len()).map(move |at| (rule, at))).collect();
    // The sort is stable, so the oldest route and its first rule win a tie.
    order.sort_by_key(|(rule, at)| routes.rules[*rule].matches[*at].precedence());
    order
}

/// The rule that a request matched.
#[derive(Debug, Clone, Copy)]
pub struct MatchedRule<'a> {
    /// The index in [`PortRoutes::rules`].
    pub position: usize,
    /// The match's position in the table's order of precedence.
    pub rank: usize,
    /// The rule.
    pub rule: &'a Rule<Backend>,
    /// The alternative that matched.
    pub matched: &'a RequestMatch,
}

/// The rules of one port, with their index.
#[derive(Debug)]
pub struct RouteMatcher {
    routes: PortRoutes,
    /// For each rank, the positions of the rule and of its match.
    order: Vec<(usize, usize)>,
    exact: HashMap<Vec<u8>, Bucket>,
    prefixes: HashMap<Vec<u8>, Bucket>,
    /// The lengths of the keys of `prefixes`, so that a long path costs no more lookups than these.
    prefix_lengths: Vec<usize>,
    path_patterns: PatternIndex,
    has_policies: bool,
}

impl RouteMatcher {
    /// Indexes the rules of a port.
    #[must_use]
    pub fn new(routes: PortRoutes) -> Self {
        let order = precedence_order(&routes);
        let conditions = |rank: Rank| &routes.rules[order[rank].0].matches[order[rank].1];
        let mut path_patterns = PatternIndex::default();
        let (mut exact, mut prefixes) = (HashMap::<_, Bucket>::new(), HashMap::<_, Bucket>::new());
        for rank in 0..order.len() {
            let (index, key) = match &conditions(rank).path {
                PathMatch::Value(ValueMatch::Exact(path)) => (&mut exact, path.clone()),
                PathMatch::Value(ValueMatch::Regex(pattern)) => {
                    path_patterns.patterns.push((pattern.clone(), rank));
                    continue;
                }
                PathMatch::Prefix(prefix) => (&mut prefixes, prefix.clone()),
                PathMatch::Grpc { service: Some(ValueMatch::Exact(service)), method } => match method {
                    Some(ValueMatch::Exact(method)) => (&mut exact, format!("/{service}/{method}")),
                    _ => (&mut prefixes, format!("/{service}")),
                },
                PathMatch::Grpc { .. } => (&mut prefixes, String::new()),
            };
            index.entry(key.into_bytes()).or_default().insert(conditions(rank), rank);
        }
        let by_header =
            exact.values_mut().chain(prefixes.values_mut()).flat_map(|b| &mut b.by_header_pattern);
        by_header.map(|(_, index)| index).chain([&mut path_patterns]).for_each(PatternIndex::build_set);
        let mut prefix_lengths: Vec<usize> = prefixes.keys().map(Vec::len).collect();
        prefix_lengths.sort_unstable();
        prefix_lengths.dedup();
        let has_policies = routes.rules.iter().any(|rule| !rule.policies.is_empty());
        RouteMatcher { routes, order, exact, prefixes, prefix_lengths, path_patterns, has_policies }
    }

    /// Whether a rule has a TrafficPolicy.
    #[must_use]
    pub fn has_policies(&self) -> bool {
        self.has_policies
    }

    /// The rules.
    #[must_use]
    pub fn routes(&self) -> &PortRoutes {
        &self.routes
    }

    /// The match with this [`MatchedRule::rank`].
    #[must_use]
    pub fn at_rank(&self, rank: Rank) -> MatchedRule<'_> {
        let (position, at) = self.order[rank];
        let rule = &self.routes.rules[position];
        MatchedRule { position, rank, rule, matched: &rule.matches[at] }
    }

    /// Every match, in the order of precedence. The first whose [`RequestMatch::check`] passes is what [`Self::find`] returns.
    pub fn by_precedence(&self) -> impl Iterator<Item = MatchedRule<'_>> {
        (0..self.order.len()).map(|rank| self.at_rank(rank))
    }

    /// The rule for a request.
    pub fn find(&self, request: &impl RouteRequest) -> Option<MatchedRule<'_>> {
        let path = request.path();
        let is_met = |rank: &Rank| self.at_rank(*rank).matched.check(request).is_ok();
        let ends_segment =
            |length: &&usize| **length == 0 || path.get(**length).is_none_or(|byte| *byte == b'/');
        let prefixes =
            self.prefix_lengths.iter().filter(ends_segment).map_while(|length| path.get(..*length));
        let buckets = prefixes.filter_map(|prefix| self.prefixes.get(prefix)).chain(self.exact.get(path));
        let found = buckets.filter_map(|bucket| bucket.find(request, &is_met));
        let best = found.chain(self.path_patterns.find(path, &is_met)).min()?;
        Some(self.at_rank(best))
    }

    /// The rule for a connection. For TLSRoutes, an exact name wins over a wildcard, and a longer name over a shorter one.
    #[must_use]
    pub fn find_for_connection(&self, server_name: Option<&str>) -> Option<&Rule<Backend>> {
        let specificity = |rule: &Rule<Backend>| {
            let matching = rule
                .server_names
                .iter()
                .filter(|name| server_name.is_some_and(|sni| host_matches(name, sni)));
            let best = matching.map(|name| (!name.starts_with('*'), name.len())).max();
            best.or(rule.server_names.is_empty().then_some((false, 0)))
        };
        let matching = self.routes.rules.iter().filter_map(|rule| Some((specificity(rule)?, rule)));
        matching.min_by_key(|(specificity, _)| Reverse(*specificity)).map(|(_, rule)| rule)
    }
}
