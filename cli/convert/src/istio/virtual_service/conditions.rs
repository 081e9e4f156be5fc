//! Reads the items of a rule's `match`.

use super::binding::gateway_name;
use super::is_for_mesh;
use crate::field::Field;
use crate::matches::{RequestMatch, TextMatch};
use crate::routes::RouteParent;

const STRING_MATCH: [&str; 3] = ["exact", "prefix", "regex"];
/// Names such as `@request.auth.claims.group` and `:path` are no headers of an HTTPRoute.
const PSEUDO_HEADER_PREFIXES: [char; 2] = ['@', ':'];

/// Whether an alternative of a rule is about the traffic of this parent.
pub(super) fn applies(alternative: &Field<'_>, parent: &RouteParent) -> bool {
    alternative.get("name").accept();
    alternative.get("statPrefix").accept();
    let port = alternative.get("port").integer::<u16>().filter(|port| *port > 0);
    if port.is_some() && parent.port.is_none() {
        alternative.get("port").fail_for_missing_service(&parent.target);
    }
    let gateways = alternative.get("gateways");
    let is_for_parent = match parent.gateway() {
        None => is_for_mesh(&gateways),
        Some(own) => {
            gateways.texts().is_empty()
                || gateways.items().iter().any(|item| gateway_name(item) == Some((&own.namespace, &own.name)))
        }
    };
    is_for_parent && port.is_none_or(|port| Some(port) == parent.port)
}

/// Whether all conditions of an alternative were read. Without one of them it would match too much.
pub(super) fn is_complete(alternative: &Field<'_>, restricts_access: bool) -> bool {
    let mut headers = alternative.peek()["headers"].as_object().into_iter().flatten();
    let is_complete =
        alternative.unread().is_empty() && !headers.any(|(name, _)| name.starts_with(PSEUDO_HEADER_PREFIXES));
    match (is_complete, restricts_access) {
        (true, _) => {}
        (false, true) => {
            alternative.fail("has a condition without a counterpart, and its rule restricts access")
        }
        (false, false) => alternative.warn("is left out whole, so its requests go to the later rules"),
    }
    is_complete
}

/// The matches for the requests that meet all these items. A later item's condition is the narrower one.
pub(super) fn read_matches(items: &[Field<'_>]) -> Vec<RequestMatch> {
    let (mut found, mut methods) = (RequestMatch::default(), None);
    for item in items {
        let uri = item.get("uri");
        let mut path = TextMatch::read(&uri, STRING_MATCH);
        if item.get("ignoreUriCase").flag() && !uri.get("regex").is_set() {
            path = path.and_then(|path| path.ignoring_case(&uri));
        }
        if path.is_some() {
            found.path = RequestMatch::of_path(path).path;
        }
        let headers = item
            .get("headers")
            .entries()
            .into_iter()
            .filter(|(name, _)| !name.starts_with(PSEUDO_HEADER_PREFIXES));
        let authority = Some(("host", item.get("authority"))).filter(|(_, field)| field.is_set());
        found.headers.extend(
            headers.chain(authority).map(|(name, field)| (name.to_ascii_lowercase(), read_value(&field))),
        );
        let parameters = item.get("queryParams").entries().into_iter();
        found.query.extend(parameters.map(|(name, field)| (name.to_owned(), read_value(&field))));
        methods = read_methods(&item.get("method")).or(methods);
    }
    found.for_methods(&methods.unwrap_or_default())
}

/// A condition without a value, or with `regex: "*"`, asks only that the header or the parameter is present.
fn read_value(field: &Field<'_>) -> TextMatch {
    let present = TextMatch::Prefix(String::new());
    if field.get("regex").accept_if(&["*"]) {
        return present;
    }
    let empty = || (field.get("exact").peek() == "").then(|| TextMatch::regex(field, "^$"))?;
    TextMatch::read(field, STRING_MATCH).or_else(empty).unwrap_or(present)
}

/// `None` if every method matches.
fn read_methods(field: &Field<'_>) -> Option<Vec<&'static str>> {
    let condition = Some(read_value(field)).filter(|it| *it != TextMatch::Prefix(String::new()))?;
    let methods = condition.methods();
    let is_listed =
        |regex: &str| regex.trim_matches(['^', '(', ')', '$']).split('|').all(|it| methods.contains(&it));
    if methods.is_empty() {
        field.fail("matches none of the methods that an HTTPRoute can name");
    } else if !matches!(condition, TextMatch::Exact(_))
        && !field.peek()["regex"].as_str().is_some_and(is_listed)
    {
        field.warn(format!("matches only the standard methods {}", methods.join(", ")));
    }
    Some(methods)
}
