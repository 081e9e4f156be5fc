//! A rule's condition on a request header.
//!
//! Of several lines with one name, some servers read the first, some the last, and some all. So a rule that allows must match
//! each of them, and a rule that denies matches any.

use super::rule::matches_identity;
use crate::matches::RouteRequest;
use std::borrow::Cow;

/// A condition on one header. In a value, `*` stands for any characters. An empty header counts as absent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct HeaderMatch {
    /// The name, in lower case.
    pub name: String,
    /// The header must have one of these values, unless the list is empty.
    pub values: Vec<String>,
    /// The header must be absent, or have none of these values.
    pub not_values: Vec<String>,
}

fn has_value(patterns: &[String], value: &str) -> bool {
    !value.is_empty() && patterns.iter().any(|pattern| matches_identity(pattern, value))
}

fn may_have_value(patterns: &[String], value: &str) -> bool {
    has_value(patterns, value) || value.split(',').any(|item| has_value(patterns, item.trim()))
}

fn surely_has_value(patterns: &[String], value: &str) -> bool {
    patterns.iter().any(|pattern| pattern == value)
        || has_value(patterns, value) && value.split(',').all(|item| has_value(patterns, item.trim()))
}

impl HeaderMatch {
    /// The result for a server that reads only the exact name, and for one that also reads other spellings.
    fn matches(
        &self,
        request: &impl RouteRequest,
        is_wanted: fn(&[String], &str) -> bool,
        is_excluded: fn(&[String], &str) -> bool,
    ) -> [bool; 2] {
        let holds = |value: &Option<Cow<'_, [u8]>>| {
            let value = String::from_utf8_lossy(value.as_deref().unwrap_or_default());
            (self.values.is_empty() || is_wanted(&self.values, &value))
                && !is_excluded(&self.not_values, &value)
        };
        let (exact, any) = (request.header(&self.name), request.header_in_any_spelling(&self.name));
        let result = holds(&exact);
        [result, if any == exact { result } else { holds(&any) }]
    }

    /// Whether the condition holds, whichever line a server reads.
    pub(super) fn surely_matches(&self, request: &impl RouteRequest) -> bool {
        self.matches(request, surely_has_value, may_have_value) == [true; 2]
    }

    /// Whether the condition holds for some server.
    pub(super) fn may_match(&self, request: &impl RouteRequest) -> bool {
        self.matches(request, may_have_value, surely_has_value).contains(&true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matches::DescribedRequest;

    #[test]
    fn a_second_line_neither_gains_an_allow_nor_escapes_a_deny() {
        let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        for (values, not_values, lines, expected) in [
            (&["admin*"][..], &[][..], &["admins"][..], (true, true)),
            (&["admin*"], &[], &["admins", "guest"], (false, true)),
            (&["admin"], &[], &["guest", "admin"], (false, true)),
            (&["a, b"], &[], &["a, b"], (true, true)),
            (&["*"], &[], &[], (false, false)),
            (&["*"], &[], &[""], (false, false)),
            (&[], &["*"], &[], (true, true)),
            (&[], &["*"], &["x"], (false, false)),
            (&[], &["guest"], &["admin", "guest"], (false, true)),
        ] {
            let condition = HeaderMatch {
                name: "x-role".to_owned(),
                values: texts(values),
                not_values: texts(not_values),
            };
            let headers = lines.iter().map(|line| ("X-Role".to_owned(), (*line).to_owned())).collect();
            let request = DescribedRequest { headers, ..DescribedRequest::new("GET", "/") };
            let found = (condition.surely_matches(&request), condition.may_match(&request));
            assert_eq!(found, expected, "{condition:?} {lines:?}");
        }
    }
}
