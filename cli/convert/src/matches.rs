//! Conditions on requests, as sets: whether one contains another, and what two have in common.

use crate::field::Field;
use crate::re2::{self, escape};
use sealane_route::limits::MAX_REGEX_LENGTH;
use sealane_route::matches::Pattern;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const MAX_METHODS: usize = 16;
pub(crate) const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// What two conditions have in common.
#[derive(Debug)]
pub(crate) enum Overlap<T> {
    Disjoint,
    Exactly(T),
    /// They may overlap, but no single condition says where.
    Unknown,
}

/// A condition on a path or another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TextMatch {
    Exact(String),
    /// The value begins with these characters. Gateway API needs an expression for that.
    Prefix(String),
    /// The path begins with these whole segments. The text has no trailing slash.
    Segments(String),
    Regex(Pattern),
}

impl Default for TextMatch {
    fn default() -> Self {
        TextMatch::Segments(String::new())
    }
}

impl TextMatch {
    /// An expression for the whole value, or the exact value or the prefix that it amounts to. Reports one that is invalid.
    pub(crate) fn regex(field: &Field<'_>, text: &str) -> Option<Self> {
        let is_literal = |text: &&str| !text.is_empty() && escape(text) == **text;
        if let Some(prefix) = text.strip_suffix(".*").filter(|prefix| prefix.is_empty() || is_literal(prefix))
        {
            return Some(TextMatch::Prefix(prefix.to_owned()));
        }
        if is_literal(&text) {
            return Some(TextMatch::Exact(text.to_owned()));
        }
        TextMatch::pattern(field, text)
    }

    fn pattern(field: &Field<'_>, text: &str) -> Option<Self> {
        Pattern::try_from(text.to_owned()).map_err(|reason| field.fail(reason)).ok().map(TextMatch::Regex)
    }

    /// Reads the first of these fields that is set: an exact value, a prefix or an RE2 expression. The expression stays one, because
    /// a rewrite treats a prefix differently.
    pub(crate) fn read(field: &Field<'_>, [exact, prefix, regex]: [&str; 3]) -> Option<Self> {
        let exact = field.get(exact).text().map(|text| TextMatch::Exact(text.to_owned()));
        let prefix = || field.get(prefix).text().map(|text| TextMatch::Prefix(text.to_owned()));
        let regex = field.get(regex);
        let translate =
            |text: &str| if text.len() > MAX_REGEX_LENGTH { text.to_owned() } else { re2::translate(text) };
        exact.or_else(prefix).or_else(|| TextMatch::pattern(&regex, &translate(regex.text()?)))
    }

    pub(crate) fn segments(path: &str) -> Self {
        TextMatch::Segments(path.trim_end_matches('/').to_owned())
    }

    /// The same condition for any letter case.
    pub(crate) fn ignoring_case(&self, field: &Field<'_>) -> Option<Self> {
        TextMatch::regex(field, &format!("(?i){}", self.expression()))
    }

    fn expression(&self) -> String {
        match self {
            TextMatch::Exact(text) => escape(text),
            TextMatch::Prefix(text) => format!("{}.*", escape(text)),
            TextMatch::Segments(text) => format!("{}(/.*)?", escape(text)),
            TextMatch::Regex(pattern) => pattern.as_str().to_owned(),
        }
    }

    fn matches(&self, value: &str) -> bool {
        match self {
            TextMatch::Exact(text) => value == text,
            TextMatch::Prefix(text) => value.starts_with(text),
            TextMatch::Segments(text) => {
                value.strip_prefix(text).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            TextMatch::Regex(pattern) => pattern.is_match(value.as_bytes()),
        }
    }

    /// The standard methods that meet the condition.
    pub(crate) fn methods(&self) -> Vec<&'static str> {
        METHODS.into_iter().filter(|method| self.matches(method)).collect()
    }

    /// A text with which every matching value begins.
    fn literal_prefix(&self) -> &str {
        match self {
            TextMatch::Exact(text) | TextMatch::Prefix(text) | TextMatch::Segments(text) => text,
            TextMatch::Regex(pattern) if pattern.as_str().contains('|') => "",
            TextMatch::Regex(pattern) => {
                let text = pattern.as_str().trim_start_matches('^');
                let end = text
                    .find(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c))
                    .unwrap_or(text.len());
                let is_optional = text[end..].starts_with(['*', '?', '{']);
                &text[..end.saturating_sub(usize::from(is_optional))]
            }
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (_, TextMatch::Exact(value)) | (TextMatch::Segments(_), TextMatch::Segments(value)) => {
                self.matches(value)
            }
            (TextMatch::Prefix(prefix), _) => other.literal_prefix().starts_with(prefix),
            (TextMatch::Segments(prefix), _) => {
                prefix.is_empty() || other.literal_prefix().starts_with(&format!("{prefix}/"))
            }
            _ => self == other,
        }
    }

    fn overlap(&self, other: &Self) -> Overlap<Self> {
        let excludes = |first: &Self, second: &Self| match first {
            TextMatch::Exact(_) => true,
            TextMatch::Segments(prefix) if matches!(second, TextMatch::Segments(_)) => !prefix.is_empty(),
            TextMatch::Segments(prefix) => second.literal_prefix().len() > prefix.len(),
            _ => false,
        };
        let (own, others) = (self.literal_prefix(), other.literal_prefix());
        if self.covers(other) {
            Overlap::Exactly(other.clone())
        } else if other.covers(self) {
            Overlap::Exactly(self.clone())
        } else if excludes(self, other)
            || excludes(other, self)
            || !own.starts_with(others) && !others.starts_with(own)
        {
            Overlap::Disjoint
        } else {
            Overlap::Unknown
        }
    }

    fn to_json(&self) -> Value {
        match self {
            TextMatch::Exact(text) => json!({"type": "Exact", "value": text}),
            TextMatch::Segments(text) => {
                json!({"type": "PathPrefix", "value": if text.is_empty() { "/" } else { text }})
            }
            _ => json!({"type": "RegularExpression", "value": self.expression()}),
        }
    }
}

/// Reads a list of methods. Each becomes a match of its own, so their number is limited.
pub(crate) fn read_methods<'a>(field: &Field<'a>) -> Vec<&'a str> {
    let methods = field.texts();
    if methods.len() > MAX_METHODS {
        field.fail(format!("has more than {MAX_METHODS} items"));
    }
    methods.into_iter().take(MAX_METHODS).collect()
}

/// One alternative of a rule. The default matches every request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RequestMatch {
    pub(crate) path: TextMatch,
    pub(crate) method: Option<String>,
    /// By their names in lower case.
    pub(crate) headers: BTreeMap<String, TextMatch>,
    pub(crate) query: BTreeMap<String, TextMatch>,
}

impl RequestMatch {
    pub(crate) fn of_path(path: Option<TextMatch>) -> Self {
        let is_any = |path: &TextMatch| matches!(path, TextMatch::Prefix(prefix) if prefix.is_empty() || prefix == "/");
        RequestMatch {
            path: path.filter(|path| !is_any(path)).unwrap_or_default(),
            ..RequestMatch::default()
        }
    }

    /// One alternative for each method. No method, or `*`, means any.
    pub(crate) fn for_methods(self, methods: &[&str]) -> Vec<Self> {
        if methods.is_empty() || methods.contains(&"*") {
            return vec![self];
        }
        methods
            .iter()
            .map(|method| RequestMatch { method: Some(method.to_ascii_uppercase()), ..self.clone() })
            .collect()
    }

    /// Reports the conditions that Envoy compares with another form of the request's target.
    pub(crate) fn report_differences(&self, source: &Field<'_>) {
        if matches!(&self.path, TextMatch::Prefix(prefix) if prefix.contains('?')) {
            source.warn("a prefix with ? matches nothing, because a path is compared without its query");
        }
        for (name, value) in &self.query {
            let is_unreserved =
                |text: &str| text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._~".contains(&it));
            if matches!(value, TextMatch::Regex(_))
                || !is_unreserved(name)
                || !is_unreserved(value.literal_prefix())
            {
                source.warn(format!("the query parameter {name} is percent-decoded before it is compared"));
            }
        }
    }

    pub(crate) fn regex_count(&self) -> usize {
        let conditions = self.headers.values().chain(self.query.values()).chain([&self.path]);
        conditions.filter(|it| matches!(it, TextMatch::Prefix(_) | TextMatch::Regex(_))).count()
    }

    /// The rank in an HTTPRoute: the highest wins, and of equal ones the first.
    pub(crate) fn precedence(&self) -> (u8, usize, bool, usize, usize) {
        let (class, length) = match &self.path {
            TextMatch::Exact(_) => (2, 0),
            TextMatch::Prefix(_) | TextMatch::Regex(_) => (1, 0),
            TextMatch::Segments(prefix) => (0, prefix.len()),
        };
        (class, length, self.method.is_some(), self.headers.len(), self.query.len())
    }

    /// Whether every request that meets `other` certainly meets this too.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let covers_all = |own: &BTreeMap<String, TextMatch>, others: &BTreeMap<String, TextMatch>| {
            own.iter().all(|(name, value)| others.get(name).is_some_and(|other| value.covers(other)))
        };
        (self.method.is_none() || self.method == other.method)
            && covers_all(&self.headers, &other.headers)
            && covers_all(&self.query, &other.query)
            && self.path.covers(&other.path)
    }

    pub(crate) fn overlap(&self, other: &Self) -> Overlap<Self> {
        if self.method.as_ref().zip(other.method.as_ref()).is_some_and(|(own, others)| own != others) {
            return Overlap::Disjoint;
        }
        let mut is_unknown = false;
        let mut common = |own: &TextMatch, others: &TextMatch| match own.overlap(others) {
            Overlap::Disjoint => None,
            Overlap::Exactly(both) => Some(both),
            Overlap::Unknown => {
                is_unknown = true;
                Some(own.clone())
            }
        };
        let Some(path) = common(&self.path, &other.path) else { return Overlap::Disjoint };
        let mut both =
            RequestMatch { path, method: self.method.clone().or(other.method.clone()), ..self.clone() };
        for (values, others) in [(&mut both.headers, &other.headers), (&mut both.query, &other.query)] {
            for (name, value) in others {
                let merged = values.get(name).map_or_else(|| Some(value.clone()), |own| common(own, value));
                let Some(merged) = merged else { return Overlap::Disjoint };
                values.insert(name.clone(), merged);
            }
        }
        if is_unknown { Overlap::Unknown } else { Overlap::Exactly(both) }
    }

    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        !matches!(self.overlap(other), Overlap::Disjoint)
    }

    pub(crate) fn to_json(&self) -> Value {
        let named = |values: &BTreeMap<String, TextMatch>| -> Vec<Value> {
            let with_name = |(name, value): (&String, &TextMatch)| {
                let mut value = value.to_json();
                value["name"] = json!(name);
                value
            };
            values.iter().map(with_name).collect()
        };
        json!({"path": self.path.to_json(), "method": self.method, "headers": named(&self.headers), "queryParams": named(&self.query)})
    }
}
