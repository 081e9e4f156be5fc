//! Rewords the field changes in an entry about a route or a policy, for display.
//!
//! Agents of every version report them as `path: old -> new`, with values in YAML's flow style
//! (`sealane_route::redact::describe_difference`), and the history stores that form. A shown scalar contains no white space.
//!
//! Invariant: text that does not have this form stays as it is.

/// The placeholder for a field that one version lacks.
const ABSENT: &str = "(none)";
/// The defaults that the API server adds to each reference to a backend.
const BACKEND_DEFAULTS: [(&str, &str); 2] = [("group", "\"\""), ("kind", "Service")];
/// No field of a route or a policy is nested more deeply.
const MAX_DEPTH: usize = 16;

/// Rewords the message of an entry about a route or a policy: `a.b: 2s -> 1s` becomes `a.b changed from 2s to 1s`.
#[must_use]
pub fn in_plain_words(message: &str) -> String {
    let Some((head, details)) = message.split_once(": ") else { return message.to_owned() };
    let is_removal = head.split(' ').nth(1) == Some("removed");
    let parts: Vec<String> =
        details.split("; ").map(|part| reword(part, is_removal).unwrap_or_else(|| part.to_owned())).collect();
    format!("{head}: {}", parts.join("; "))
}

fn reword(part: &str, is_removal: bool) -> Option<String> {
    let (path, values) = part.split_once(": ").filter(|(path, _)| !path.contains(' '))?;
    if values.starts_with("changed ") {
        return Some(format!("{path} {values}"));
    }
    let (first, rest) = parse(values, 0)?;
    let (second, remark) = match rest.strip_prefix(" -> ") {
        Some(rest) => parse(rest, 0).map(|(second, remark)| (Some(second), remark))?,
        None => (None, rest),
    };
    if !remark.is_empty() && !remark.starts_with(" (") {
        return None;
    }
    let text = match (&first, &second) {
        (Flow::Fields(_), None) => {
            format!("{} {}", if is_removal { "had" } else { "has" }, first.describe(path))
        }
        (_, None) => format!("{} {}", if is_removal { "was" } else { "is" }, first.describe(path)),
        (Flow::Text(ABSENT), Some(new @ Flow::Fields(_))) => format!("was added with {}", new.describe(path)),
        (Flow::Text(ABSENT), Some(new)) => format!("was set to {}", new.describe(path)),
        (Flow::Fields(_), Some(Flow::Text(ABSENT))) => {
            format!("was removed (it had {})", first.describe(path))
        }
        (_, Some(Flow::Text(ABSENT))) => format!("was removed (it was {})", first.describe(path)),
        (_, Some(new)) => format!("changed from {} to {}", first.describe(path), new.describe(path)),
    };
    Some(format!("{path} {text}{remark}"))
}

/// A value in YAML's flow style.
enum Flow<'a> {
    /// A scalar, or a list of scalars.
    Text(&'a str),
    /// The scalars in a map or in a list of maps, each with its path.
    Fields(Vec<(String, &'a str)>),
}

impl Flow<'_> {
    /// The value at `parent`, without the defaults of its backends.
    fn describe(&self, parent: &str) -> String {
        match self {
            Flow::Text(text) => (*text).to_owned(),
            Flow::Fields(fields) => {
                let shown =
                    fields.iter().filter(|(path, value)| !is_default(&format!("{parent}{path}"), value));
                let field =
                    |(path, value): &(String, &str)| format!("{} {value}", path.trim_start_matches('.'));
                shown.map(field).collect::<Vec<_>>().join(", ")
            }
        }
    }
}

fn is_default(path: &str, value: &str) -> bool {
    let mut names = path.rsplit('.');
    names.next().is_some_and(|field| BACKEND_DEFAULTS.contains(&(field, value)))
        && names.next().is_some_and(|owner| owner.starts_with("backendRef"))
}

/// Parses one value, and returns the text after it.
fn parse(text: &str, depth: usize) -> Option<(Flow<'_>, &str)> {
    if let Some(rest) = text.strip_prefix("{}") {
        return Some((Flow::Text("empty"), rest));
    }
    let is_map = text.starts_with('{');
    if !is_map && !text.starts_with("[{") {
        let (value, rest) = text.split_at(text_length(text)?);
        return Some((Flow::Text(value), rest));
    }
    let (mut rest, mut fields) = (text.get(1..).filter(|_| depth < MAX_DEPTH)?, Vec::new());
    for index in 0..text.len() {
        let (step, item) = match is_map {
            true => rest.split_once(": ").map(|(name, item)| (format!(".{name}"), item))?,
            false => (format!("[{index}]"), rest),
        };
        let (value, after) = parse(item, depth + 1)?;
        match value {
            Flow::Text(value) => fields.push((step, value)),
            Flow::Fields(inner) => {
                fields.extend(inner.into_iter().map(|(path, value)| (format!("{step}{path}"), value)));
            }
        }
        if let Some(after) = after.strip_prefix(if is_map { '}' } else { ']' }) {
            return Some((Flow::Fields(fields), after));
        }
        rest = after.strip_prefix(", ")?;
    }
    None
}

/// The length of the scalar or list of scalars that `text` begins with. Brackets in it, as in a regular expression, must be balanced.
fn text_length(text: &str) -> Option<usize> {
    let mut open = 0_usize;
    for (index, character) in text.char_indices() {
        match character {
            '}' | ']' | ' ' if open == 0 => return Some(index),
            ',' if open == 0 && text[index..].starts_with(", ") => return Some(index),
            '{' | '[' => open += 1,
            '}' | ']' => open -= 1,
            _ => {}
        }
    }
    (open == 0).then_some(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sealane_route::redact::describe_difference;
    use serde_json::{Value, json};

    fn worded(verb: &str, details: &str) -> String {
        let head = format!("east {verb} HTTPRoute shop/r for shop/cart: ");
        in_plain_words(&format!("{head}{details}")).strip_prefix(&head).unwrap().to_owned()
    }

    #[test]
    fn what_agents_report_becomes_a_sentence() {
        let timeout = |value: &str| json!({"rules": [{"timeouts": {"request": value}}]});
        let changed =
            |old: &Value, new: &Value| worded("changed", &describe_difference(Some(old), Some(new)));
        let (slow, plain) = (timeout("2s"), json!({"rules": [{}]}));
        assert_eq!(changed(&slow, &timeout("100ms")), "rules[0].timeouts.request changed from 2s to 100ms");
        assert_eq!(changed(&plain, &slow), "rules[0].timeouts was added with request 2s");
        assert_eq!(changed(&slow, &plain), "rules[0].timeouts was removed (it had request 2s)");
        assert_eq!(
            changed(
                &json!({"mode": "Audit", "hostnames": ["a", "b"]}),
                &json!({"mtls": "Strict", "hostnames": ["a"]})
            ),
            "hostnames changed from [a, b] to [a]; mode was removed (it was Audit); mtls was set to Strict"
        );
        let matches = json!([{"path": {"value": "/[a-z]{1,2}"}}]);
        let route =
            json!({"rules": [{"backendRefs": [{"name": "a"}, {"name": "b"}], "matches": matches}, {}]});
        assert_eq!(
            worded("added", &describe_difference(None, Some(&route))),
            "rules[0] has backendRefs[0].name a, backendRefs[1].name b, matches[0].path.value /[a-z]{1,2}; rules[1] is empty"
        );
        assert_eq!(
            worded("removed", &describe_difference(Some(&slow), None)),
            "rules[0] had timeouts.request 2s"
        );
    }

    #[test]
    fn only_a_backend_omits_the_group_and_kind_of_a_service() {
        let backends = json!([
            {"group": "", "kind": "Service", "name": "a", "weight": 80},
            {"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "b"},
        ]);
        assert_eq!(
            worded("added", &describe_difference(None, Some(&json!({"rules": [{"backendRefs": backends}]})))),
            "rules[0] has backendRefs[0].name a, backendRefs[0].weight 80, backendRefs[1].group multicluster.x-k8s.io, \
             backendRefs[1].kind ServiceImport, backendRefs[1].name b"
        );
        assert_eq!(
            worded(
                "added",
                "parentRefs[0]: {kind: Service, name: a}; rules[0].backendRefs[1]: {kind: Service, name: b}"
            ),
            "parentRefs[0] has kind Service, name a; rules[0].backendRefs[1] has name b"
        );
    }

    #[test]
    fn remarks_and_cut_off_values_stay() {
        assert_eq!(
            worded("changed", "a: changed (hidden); b: 1 -> 2 (while its agent was not running)"),
            "a changed (hidden); b changed from 1 to 2 (while its agent was not running)"
        );
        for same in [
            "the cluster does not share the details",
            "a: {b: [c, ...; and 3 more",
            &format!("a: {}", "[{a: ".repeat(400)),
        ] {
            assert_eq!(worded("added", same), same);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_text_keeps_its_beginning(details in r"(a: |é|\{|\}|\[|\]|, | -> |; |\(none\)){0,30}") {
            worded("changed", &details);
        }
    }
}
