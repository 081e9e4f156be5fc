//! Consul's config entries, as Kubernetes objects. A Consul service is taken to have the name of its Service and of its
//! ServiceAccount.

mod destination;
mod intentions;
mod traffic;

use crate::field::Field;
use crate::inventory::{Inventory, ServiceRef};
use crate::matches::{RequestMatch, TextMatch, read_methods};
use crate::output::Output;
use crate::re2::escape;

const GROUP: &str = "consul.hashicorp.com";

pub(crate) fn convert(output: &mut Output<'_>) {
    traffic::convert(output);
    intentions::convert(output);
}

/// The Service of a Consul service. Without Consul namespaces, it may be in any namespace of Kubernetes.
fn service_named(inventory: &Inventory<'_>, field: &Field<'_>, name: &str) -> ServiceRef {
    let own = field.object.namespace.as_str();
    let stated = field.get("namespace").text();
    let has_service = |namespace: &&str| inventory.service(&ServiceRef::new(namespace, name)).is_some();
    let namespace =
        stated.or(Some(own).filter(has_service)).unwrap_or_else(|| match inventory.namespaces_of(name)[..] {
            [only] => only,
            _ => own,
        });
    ServiceRef::new(namespace, name)
}

/// The alternatives of a match of a ServiceRouter or of an intention's permission.
fn http_matches(http: &Field<'_>) -> Vec<RequestMatch> {
    let mut path = TextMatch::read(http, ["pathExact", "pathPrefix", "pathRegex"]);
    if http.get("caseInsensitive").flag() && !http.get("pathRegex").is_set() {
        path = path.and_then(|path| path.ignoring_case(http));
    }
    let mut matched = RequestMatch::of_path(path);
    for (list, values, is_header) in
        [("header", &mut matched.headers, true), ("queryParam", &mut matched.query, false)]
    {
        for field in http.get(list).items() {
            let suffix = || TextMatch::regex(&field, &format!(".*{}", escape(field.get("suffix").text()?)));
            field.get("present").flag();
            let value = TextMatch::read(&field, ["exact", "prefix", "regex"])
                .or_else(suffix)
                .unwrap_or(TextMatch::Prefix(String::new()));
            let name = field.get("name").required_text().unwrap_or_default();
            if values
                .insert(if is_header { name.to_ascii_lowercase() } else { name.to_owned() }, value)
                .is_some()
            {
                field.fail("a match can have only one condition for each name");
            }
        }
    }
    matched.for_methods(&read_methods(&http.get("methods")))
}
