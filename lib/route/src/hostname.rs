//! Host names with an optional leading wildcard, as listeners, routes and access rules have them.

use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fmt;

/// `shop.example.com`, `*.example.com`, or empty for every name. It is in lower case. A wildcard stands for one or more labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HostPattern(String);

/// A text that is not a [`HostPattern`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be a DNS name without a port, such as shop.example.com or *.example.com")]
pub struct InvalidHostPattern;

impl HostPattern {
    /// The pattern that matches every name, and a request without a name.
    pub const ANY: HostPattern = HostPattern(String::new());

    /// Parses a name in any case, with or without a final dot.
    ///
    /// # Errors
    /// Fails if the text is not a DNS name.
    pub fn parse(text: &str) -> Result<Self, InvalidHostPattern> {
        let text = text.strip_suffix('.').unwrap_or(text);
        let is_label = |label: &str| {
            (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        let is_valid = text.len() <= 253 && text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label);
        is_valid.then(|| HostPattern(text.to_ascii_lowercase())).ok_or(InvalidHostPattern)
    }

    /// The pattern as text; empty for [`Self::ANY`].
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the pattern matches a name in lower case.
    #[must_use]
    pub fn matches(&self, host: &str) -> bool {
        match self.0.strip_prefix('*') {
            Some(suffix) => host.len() > suffix.len() && host.ends_with(suffix),
            None => self.0.is_empty() || self.0 == host,
        }
    }

    /// Whether any name matches both patterns.
    #[must_use]
    pub fn intersects(&self, other: &HostPattern) -> bool {
        self.matches(&other.0) || other.matches(&self.0)
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "*" } else { &self.0 })
    }
}

/// Values by [`HostPattern`]. A lookup costs at most one hash for each label of the name.
#[derive(Debug, Clone)]
pub struct HostMap<T> {
    exact: HashMap<Box<str>, T>,
    /// By the suffix with its leading dot.
    wildcards: HashMap<Box<str>, T>,
    any: Option<T>,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        HostMap { exact: HashMap::new(), wildcards: HashMap::new(), any: None }
    }
}

impl<T> HostMap<T> {
    /// Adds or replaces the value of a pattern.
    pub fn insert(&mut self, pattern: &HostPattern, value: T) {
        match pattern.0.strip_prefix('*') {
            Some(suffix) => self.wildcards.insert(suffix.into(), value),
            None if pattern.0.is_empty() => self.any.replace(value),
            None => self.exact.insert(pattern.as_str().into(), value),
        };
    }

    /// The value of a pattern, which is added if it is missing.
    pub fn or_default(&mut self, pattern: &HostPattern) -> &mut T
    where
        T: Default,
    {
        match pattern.0.strip_prefix('*') {
            Some(suffix) => self.wildcards.entry(suffix.into()).or_default(),
            None if pattern.0.is_empty() => self.any.get_or_insert_default(),
            None => self.exact.entry(pattern.as_str().into()).or_default(),
        }
    }

    /// The values whose pattern matches a name in lower case, the most specific first.
    pub fn matching<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a T> {
        let suffixes = host.match_indices('.').filter(|(at, _)| *at > 0).map(move |(at, _)| &host[at..]);
        let wildcards = suffixes.filter_map(|suffix| self.wildcards.get(suffix));
        self.exact.get(host).into_iter().chain(wildcards).chain(&self.any)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> HostPattern {
        if text.is_empty() { HostPattern::ANY } else { HostPattern::parse(text).expect("valid") }
    }

    #[test]
    fn the_most_specific_pattern_comes_first() {
        let mut map = HostMap::default();
        for text in ["", "*.com", "A.b.com.", "*.b.com", "*.a.b.com", "b.com"] {
            map.insert(&pattern(text), text);
        }
        let found = |host| map.matching(host).copied().collect::<Vec<_>>();
        assert_eq!(found("a.b.com"), ["A.b.com.", "*.b.com", "*.com", ""]);
        assert_eq!(found("ab.com"), ["*.com", ""]);
        assert_eq!(found(".com"), [""]);
    }

    #[test]
    fn a_wildcard_needs_a_label() {
        let intersects = |other| pattern("*.b.com").intersects(&pattern(other));
        assert!(["", "*.com", "*.b.com", "*.a.b.com", "x.a.b.com"].into_iter().all(intersects));
        assert!(!["b.com", "ab.com", "*.c.com"].into_iter().any(intersects));
        assert!(
            ["", "*", "a.*.com", "a..com", "a.com:80"].iter().all(|text| HostPattern::parse(text).is_err())
        );
    }
}
