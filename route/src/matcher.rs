//! Finds the rule for a request or a connection. An index by path, header and query parameter keeps the cost independent of
//! the number of rules.

use crate::filter::host_matches;
use crate::limits::{MAX_REGEX_BYTES, MAX_REGEXES_PER_PORT};
use crate::matches::{PathMatch, RequestMatch, RouteRequest, ValueMatch, query_value};
use crate::table::{Backend, PortRoutes, Rule};
use regex::bytes::{RegexSet, RegexSetBuilder};
use std::cmp::Reverse;
use std::collections::HashMap;

/// A match's position in the order of precedence.
type Rank = usize;
type RanksByValue = HashMap<Vec<u8>, Vec<Rank>>;

/// The matches that share a condition on the path, by their first exact header or query parameter.
#[derive(Debug, Default)]
struct Bucket {
    by_header: Vec<(String, RanksByValue)>,
    by_query: Vec<(String, RanksByValue)>,
    others: Vec<Rank>,
}

fn first_exact(conditions: &[(String, ValueMatch)]) -> Option<(&String, &String)> {
    conditions
        .iter()
        .find_map(|(name, value)| if let ValueMatch::Exact(text) = value { Some((name, text)) } else { None })
}

impl Bucket {
    fn insert(&mut self, conditions: &RequestMatch, rank: Rank) {
        let (index, (name, value)) = match (first_exact(&conditions.headers), first_exact(&conditions.query))
        {
            (Some(header), _) => (&mut self.by_header, header),
            (None, Some(parameter)) => (&mut self.by_query, parameter),
            (None, None) => return self.others.push(rank),
        };
        let at = index.iter().position(|(known, _)| known == name).unwrap_or_else(|| {
            index.push((name.clone(), HashMap::new()));
            index.len() - 1
        });
        index[at].1.entry(value.clone().into_bytes()).or_default().push(rank);
    }

    /// The sorted lists of matches that a request may meet.
    fn candidates<'a>(&'a self, request: &'a impl RouteRequest) -> impl Iterator<Item = &'a Vec<Rank>> {
        let headers = self.by_header.iter().filter_map(|(name, ranks)| ranks.get(&*request.header(name)?));
        let query =
            self.by_query.iter().filter_map(|(name, ranks)| ranks.get(&*query_value(request.query(), name)?));
        headers.chain(query).chain([&self.others])
    }
}

/// The rule that a request matched.
#[derive(Debug, Clone, Copy)]
pub struct MatchedRule<'a> {
    /// The index in [`PortRoutes::rules`].
    pub position: usize,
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
    /// All expressions for paths, with the rank of each.
    expressions: Option<(RegexSet, Vec<Rank>)>,
}

impl RouteMatcher {
    /// Indexes the rules of a port.
    #[must_use]
    pub fn new(routes: PortRoutes) -> Self {
        let rules = routes.rules.iter().enumerate();
        let mut order: Vec<_> =
            rules.flat_map(|(rule, r)| (0..r.matches.len()).map(move |at| (rule, at))).collect();
        // The sort is stable, so the oldest route and its first rule win a tie.
        order.sort_by_key(|(rule, at)| routes.rules[*rule].matches[*at].precedence());
        let conditions = |rank: Rank| &routes.rules[order[rank].0].matches[order[rank].1];
        let (patterns, ranks): (Vec<&str>, Vec<Rank>) = (0..order.len())
            .filter_map(|rank| match &conditions(rank).path {
                PathMatch::Value(ValueMatch::Regex(pattern)) => Some((pattern.anchored(), rank)),
                _ => None,
            })
            .unzip();
        let mut set = RegexSetBuilder::new(patterns);
        set.unicode(false).size_limit(MAX_REGEX_BYTES * MAX_REGEXES_PER_PORT);
        // Without the set, the expressions are tried one by one under the empty prefix.
        let expressions = set.build().ok().filter(|set| set.len() > 1).map(|set| (set, ranks));
        let (mut exact, mut prefixes) = (HashMap::<_, Bucket>::new(), HashMap::<_, Bucket>::new());
        for rank in 0..order.len() {
            let (index, key) = match &conditions(rank).path {
                PathMatch::Value(ValueMatch::Exact(path)) => (&mut exact, path.clone()),
                PathMatch::Value(ValueMatch::Regex(_)) if expressions.is_some() => continue,
                PathMatch::Prefix(prefix) => (&mut prefixes, prefix.clone()),
                PathMatch::Grpc { service: Some(ValueMatch::Exact(service)), method } => match method {
                    Some(ValueMatch::Exact(method)) => (&mut exact, format!("/{service}/{method}")),
                    _ => (&mut prefixes, format!("/{service}")),
                },
                PathMatch::Value(ValueMatch::Regex(_)) | PathMatch::Grpc { .. } => {
                    (&mut prefixes, String::new())
                }
            };
            index.entry(key.into_bytes()).or_default().insert(conditions(rank), rank);
        }
        let mut prefix_lengths: Vec<usize> = prefixes.keys().map(Vec::len).collect();
        prefix_lengths.sort_unstable();
        prefix_lengths.dedup();
        RouteMatcher { routes, order, exact, prefixes, prefix_lengths, expressions }
    }

    /// The rules.
    #[must_use]
    pub fn routes(&self) -> &PortRoutes {
        &self.routes
    }

    fn at_rank(&self, rank: Rank) -> MatchedRule<'_> {
        let (position, at) = self.order[rank];
        let rule = &self.routes.rules[position];
        MatchedRule { position, rule, matched: &rule.matches[at] }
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
        let lists = buckets.flat_map(|bucket| bucket.candidates(request));
        let by_expression = self
            .expressions
            .as_ref()
            .and_then(|(set, ranks)| set.matches(path).into_iter().map(|at| ranks[at]).find(is_met));
        let best = lists.filter_map(|ranks| ranks.iter().copied().find(is_met)).chain(by_expression).min()?;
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
