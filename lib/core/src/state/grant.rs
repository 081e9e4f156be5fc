//! Grants: which namespaces a cluster may export from, import into, and call other clusters from.

use super::{Cluster, NamespaceGrant};
use crate::name::{Namespace, ServiceKey};
use std::fmt;

impl NamespaceGrant {
    /// A grant for every namespace. This is the default of the import grant and of the identity grant.
    #[must_use]
    pub fn all() -> Self {
        NamespaceGrant { namespaces: vec!["*".to_owned()] }
    }

    /// Whether this is [`Self::all`].
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.namespaces == ["*"]
    }

    /// The default export grant: every namespace except those of Kubernetes and Sealane.
    #[must_use]
    pub fn exports() -> Self {
        NamespaceGrant { namespaces: ["*", "!kube-*", "!sealane-system"].map(str::to_owned).to_vec() }
    }

    /// Whether the grant covers a namespace: at least one pattern matches, and no `!` pattern does.
    #[must_use]
    pub fn covers(&self, namespace: &Namespace) -> bool {
        let matched = |pattern: &str| matches(pattern.as_bytes(), namespace.as_str().as_bytes());
        let excluded = self.namespaces.iter().filter_map(|p| p.strip_prefix('!')).any(matched);
        !excluded && self.namespaces.iter().any(|p| !p.starts_with('!') && matched(p))
    }

    /// Whether the grant covers no namespace, because `!` patterns fully exclude each of its patterns.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let excluded = |p: &String| {
            let mut exclusions = self.namespaces.iter().filter_map(|other| other.strip_prefix('!'));
            exclusions.any(|other| matches(other.as_bytes(), p.as_bytes()))
        };
        self.namespaces.iter().filter(|p| !p.starts_with('!')).all(excluded)
    }

    /// Why the grant is malformed. `None` if it is valid.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        if self.namespaces.len() > 256 {
            return Some("a grant can have at most 256 namespace patterns".to_owned());
        }
        let legal = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'*');
        let good = |p: &str| (1..=63).contains(&p.len()) && p.bytes().all(legal);
        let bad = self.namespaces.iter().find(|p| !good(p.strip_prefix('!').unwrap_or(p)))?;
        let truncated: String = bad.chars().take(80).collect();
        Some(format!(
            "the namespace pattern {truncated:?} must have 1 to 63 characters, only a-z, 0-9, '-' and '*'; it \
             may be prefixed with '!'"
        ))
    }
}

impl Cluster {
    /// Whether the identity grant lets this cluster serve a service to other clusters. It can always serve its own callers.
    #[must_use]
    pub fn may_serve(&self, service: &ServiceKey) -> bool {
        self.identities.is_all() || self.identities.covers(&service.namespace)
    }
}

impl fmt::Display for NamespaceGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.namespaces.join(", "))
    }
}

/// Whether `text` matches `pattern`, where `*` matches any sequence of characters. Takes at most quadratic time.
fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut p, mut t, mut retry) = (0, 0, None);
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            retry = Some((p + 1, t));
            p += 1;
        } else if pattern.get(p) == Some(&text[t]) {
            (p, t) = (p + 1, t + 1);
        } else if let Some((after_star, from)) = retry {
            retry = Some((after_star, from + 1));
            (p, t) = (after_star, from + 1);
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|b| *b == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_run_and_nothing_else_is_special() {
        let table = [
            ("*", "shop", true),
            ("shop", "shop", true),
            ("shop", "shop2", false),
            ("shop-*", "shop-eu", true),
            ("shop-*", "shop", false),
            ("*-eu", "shop-eu", true),
            ("*-eu", "shop-eu2", false),
            ("a*b*c", "axxbyybc", true),
            ("a*b*c", "axxbyyb", false),
            ("a**", "a", true),
            ("", "a", false),
        ];
        for (pattern, text, expected) in table {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} on {text}");
        }
    }

    #[test]
    fn what_an_exclamation_mark_excludes_is_not_covered() {
        let covers =
            |namespace: &str| NamespaceGrant::exports().covers(&Namespace::parse(namespace).unwrap());
        let found = ["shop", "kube", "kube-system", "sealane-system", "default"].map(covers);
        assert_eq!(found, [true, true, false, false, true]);
        assert_eq!(NamespaceGrant::exports().validation_error(), None);
        let alone = NamespaceGrant { namespaces: vec!["!kube-*".to_owned()] };
        assert!(!alone.covers(&Namespace::parse("shop").unwrap()), "it only takes away");
        assert!(NamespaceGrant { namespaces: vec!["!".to_owned()] }.validation_error().is_some());
    }

    #[test]
    fn an_empty_grant_covers_nothing_and_a_malformed_one_says_so() {
        let namespace = Namespace::parse("shop").unwrap();
        assert!(!NamespaceGrant { namespaces: Vec::new() }.covers(&namespace));
        assert!(NamespaceGrant::all().covers(&namespace));
        assert_eq!(NamespaceGrant::all().validation_error(), None);
        assert!(NamespaceGrant { namespaces: vec!["Shop".to_owned()] }.validation_error().is_some());
    }

    #[test]
    fn a_grant_is_empty_when_all_that_it_names_is_excluded() {
        let table: [(&[&str], bool); 8] = [
            (&[], true),
            (&["!*"], true),
            (&["!kube-*"], true),
            (&["*", "!*"], true),
            (&["shop-*", "web", "!shop*", "!w*b"], true),
            (&["shop*", "!shop-*"], false),
            (&["*", "!shop"], false),
            (&["shop"], false),
        ];
        for (patterns, expected) in table {
            let grant = NamespaceGrant { namespaces: patterns.iter().map(|p| (*p).to_owned()).collect() };
            assert_eq!(grant.is_empty(), expected, "{grant}");
        }
    }
}
