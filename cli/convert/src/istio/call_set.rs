//! Sets of calls, and their intersections.
//!
//! Invariant: an intersection is exact, except that it may omit tokens. Tokens stand only in allow rules and exceptions, where
//! that admits fewer calls.

use crate::access::{MAX_RULES, identity};
use sealane_route::access::{AccessRule, PathPattern, RuleAction, TokenRule};
use std::cmp::max_by_key;
use std::fmt;
use std::sync::Arc;

/// The most exceptions of a deny rule.
pub(super) const MAX_EXCEPTIONS: usize = 16;

/// Why no rules can express a set of calls.
#[derive(Debug)]
pub(super) enum CallSetError {
    Identities(String, String),
    Claim(String),
    Paths(String, String),
    TooManyRules,
    TooManyExceptions,
}

impl fmt::Display for CallSetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identities(one, other) => {
                write!(f, "a rule cannot require both {one} and {other} of a caller")
            }
            Self::Claim(name) => write!(f, "a rule can have only one condition on the claim {name}"),
            Self::Paths(one, other) => write!(
                f,
                "a rule cannot require both {one} and {other} of a path: list the paths that match both"
            ),
            Self::TooManyRules => write!(f, "gives more than {MAX_RULES} rules"),
            Self::TooManyExceptions => {
                write!(f, "gives a deny rule with more than {MAX_EXCEPTIONS} exceptions")
            }
        }
    }
}

/// `None` if nothing matches both sides.
type Intersection<T> = Result<Option<T>, CallSetError>;

/// The calls that match `rule`, and none of `exceptions`. The default has all calls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CallSet {
    pub(super) rule: AccessRule,
    pub(super) exceptions: Vec<AccessRule>,
}

impl CallSet {
    pub(super) fn of(rule: AccessRule) -> Self {
        CallSet { rule, exceptions: Vec::new() }
    }

    pub(super) fn all_except(exceptions: Vec<AccessRule>) -> Self {
        CallSet { rule: AccessRule::default(), exceptions }
    }

    pub(super) fn is_http(&self) -> bool {
        self.rule.is_http() || self.exceptions.iter().any(AccessRule::is_http)
    }

    /// Removes the exceptions that are not needed; `None` if the set is empty.
    pub(super) fn simplified(self) -> Option<Self> {
        let mut set = CallSet::of(self.rule);
        for exception in self.exceptions {
            if covers(&exception, &set.rule) {
                return None;
            }
            if !set.rule.ports.is_empty() && exception == for_ports(exception.ports.clone()) {
                set.rule.ports.retain(|port| !exception.ports.contains(port));
            } else if may_intersect(&set.rule, &exception) && !set.exceptions.contains(&exception) {
                set.exceptions.push(exception);
            }
        }
        Some(set)
    }

    /// The set's calls from clients without an identity, as at a Gateway.
    pub(super) fn of_outside_clients(mut self) -> Option<Self> {
        self.exceptions.retain(|exception| !exception.names_callers());
        (!self.rule.names_callers()).then_some(self)
    }

    pub(super) fn tokens_mut(&mut self) -> impl Iterator<Item = &mut Arc<TokenRule>> {
        self.exceptions.iter_mut().chain([&mut self.rule]).filter_map(|rule| rule.token.as_mut())
    }

    pub(super) fn into_deny_rule(self) -> AccessRule {
        AccessRule { action: RuleAction::Deny { exceptions: self.exceptions }, ..self.rule }
    }
}

pub(super) fn for_ports(ports: Vec<u16>) -> AccessRule {
    AccessRule { ports, ..AccessRule::default() }
}

/// Limits a rule to these ports; `None` if it has none of them.
pub(super) fn on_ports(rule: &AccessRule, ports: &[u16]) -> Option<AccessRule> {
    let ports: Vec<u16> = ports.iter().copied().filter(|port| rule.has_port(*port)).collect();
    (!ports.is_empty()).then(|| AccessRule { ports, ..rule.clone() })
}

/// The intersection of two unions of sets.
pub(super) fn intersect_unions(left: &[CallSet], right: &[CallSet]) -> Result<Vec<CallSet>, CallSetError> {
    let mut sets = Vec::new();
    for (one, other) in left.iter().flat_map(|one| right.iter().map(move |other| (one, other))) {
        let Some(rule) = intersect(&one.rule, &other.rule)? else { continue };
        sets.push(CallSet { rule, exceptions: [&one.exceptions[..], &other.exceptions[..]].concat() });
        if sets.len() > MAX_RULES {
            return Err(CallSetError::TooManyRules);
        }
    }
    Ok(sets)
}

pub(super) fn may_intersect(one: &AccessRule, other: &AccessRule) -> bool {
    !matches!(intersect(one, other), Ok(None))
}

/// Whether `wide` is known to match every call that `narrow` matches.
pub(super) fn covers(wide: &AccessRule, narrow: &AccessRule) -> bool {
    intersect(narrow, wide).is_ok_and(|both| both.as_ref() == Some(narrow))
}

pub(super) fn intersect(one: &AccessRule, other: &AccessRule) -> Intersection<AccessRule> {
    let (Some(ports), Some(namespaces), Some(methods), Some(paths)) = (
        intersect_lists(&one.ports, &other.ports, if_equal)?,
        intersect_lists(&one.namespaces, &other.namespaces, if_equal)?,
        intersect_lists(&one.methods, &other.methods, if_equal)?,
        intersect_lists(&one.paths, &other.paths, intersect_paths)?,
    ) else {
        return Ok(None);
    };
    let Some(identities) =
        intersect_lists(&one.identities, &other.identities, |a, b| intersect_identities(a, b))?
    else {
        return Ok(None);
    };
    let is_elsewhere = |pattern: &String| {
        identity_parts(pattern)
            .is_some_and(|[own, _]| !namespaces.iter().any(|name| matches_wildcard(own, name)))
    };
    if !identities.is_empty() && !namespaces.is_empty() && identities.iter().all(is_elsewhere) {
        return Ok(None);
    }
    let token = match (&one.token, &other.token) {
        (Some(one), Some(other)) => match intersect_tokens(one, other)? {
            Some(token) => Some(Arc::new(token)),
            None => return Ok(None),
        },
        (token, None) | (None, token) => token.clone(),
    };
    let (Some(hosts), Some(addresses)) = (
        intersect_lists(&one.hosts, &other.hosts, |a, b| {
            Ok(a.intersects(b).then(|| if a.matches(b.as_str()) { b } else { a }.clone()))
        })?,
        intersect_lists(&one.addresses, &other.addresses, |a, b| {
            Ok(a.overlaps(b).then(|| *max_by_key(a, b, |range| range.bits())))
        })?,
    ) else {
        return Ok(None);
    };
    let added = other.headers.iter().filter(|condition| !one.headers.contains(condition));
    let headers = one.headers.iter().chain(added).cloned().collect();
    Ok(Some(AccessRule {
        identities,
        namespaces,
        hosts,
        addresses,
        ports,
        methods,
        paths,
        headers,
        token,
        ..AccessRule::default()
    }))
}

/// An empty list matches every value.
fn intersect_lists<T: Clone + PartialEq>(
    left: &[T],
    right: &[T],
    intersect_items: impl Fn(&T, &T) -> Intersection<T>,
) -> Intersection<Vec<T>> {
    if left.is_empty() || right.is_empty() {
        return Ok(Some([left, right].concat()));
    }
    let mut items = Vec::new();
    for one in left {
        let parts = right.iter().filter_map(|other| intersect_items(one, other).transpose());
        let parts: Vec<T> = parts.collect::<Result<_, _>>()?;
        items.extend(if parts.contains(one) { vec![one.clone()] } else { parts });
    }
    Ok(Some(items).filter(|items| !items.is_empty()))
}

fn if_equal<T: Clone + PartialEq>(one: &T, other: &T) -> Intersection<T> {
    Ok((one == other).then(|| one.clone()))
}

/// Istio's string match, with `*` at either end. If `text` is a pattern too, the result is whether `pattern` covers it.
pub(super) fn matches_wildcard(pattern: &str, text: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(suffix), _) => text.ends_with(suffix),
        (_, Some(prefix)) => text.starts_with(prefix),
        _ => pattern == text,
    }
}

fn intersect_paths(one: &PathPattern, other: &PathPattern) -> Intersection<PathPattern> {
    match (other.covers(one), one.covers(other)) {
        (true, _) => Ok(Some(one.clone())),
        (_, true) => Ok(Some(other.clone())),
        _ if one.may_overlap(other) => Err(CallSetError::Paths(one.to_string(), other.to_string())),
        _ => Ok(None),
    }
}

/// The patterns for the namespace and the ServiceAccount of an identity pattern.
fn identity_parts(pattern: &str) -> Option<[&str; 2]> {
    match pattern.split('/').collect::<Vec<_>>()[..] {
        ["*", "ns", namespace, "sa", account] => Some([namespace, account]),
        ["*", "ns", namespace, "*"] => Some([namespace, "*"]),
        ["*", "ns", namespace] if namespace.ends_with('*') => Some([namespace, "*"]),
        [namespace, "sa", account] => Some([namespace, account]),
        [account] => Some(["*", account]),
        _ => None,
    }
}

fn intersect_identities(one: &str, other: &str) -> Intersection<String> {
    let error = || CallSetError::Identities(one.to_owned(), other.to_owned());
    let (left, right) = identity_parts(one).zip(identity_parts(other)).ok_or_else(error)?;
    let mut both = left;
    for (own, others) in both.iter_mut().zip(right) {
        if matches_wildcard(own, others) {
            *own = others;
        } else if !matches_wildcard(others, own) {
            let is_prefix_and_suffix =
                own.contains('*') && others.contains('*') && own.ends_with('*') != others.ends_with('*');
            return if is_prefix_and_suffix { Err(error()) } else { Ok(None) };
        }
    }
    Ok(Some(if both == left { one.to_owned() } else { identity(both[0], both[1]) }))
}

pub(super) fn intersect_tokens(one: &TokenRule, other: &TokenRule) -> Intersection<TokenRule> {
    let audiences = intersect_lists(&one.audiences, &other.audiences, if_equal)?;
    let Some(audiences) = audiences
        .filter(|_| one.issuer == other.issuer && one.key_set == other.key_set && one.source == other.source)
    else {
        return Ok(None);
    };
    let mut token = TokenRule { audiences, ..one.clone() };
    for (name, values) in &other.claims {
        // A claim may be a list, and so meet two conditions that share no value.
        let own = token.claims.entry(name.clone()).or_insert_with(|| values.clone());
        if values.iter().all(|value| own.contains(value)) {
            own.clone_from(values);
        } else if !own.iter().all(|value| values.contains(value)) {
            return Err(CallSetError::Claim(name.clone()));
        }
    }
    Ok(Some(token))
}
