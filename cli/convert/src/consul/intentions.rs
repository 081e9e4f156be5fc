//! ServiceIntentions become an AccessPolicy. Callers without an intention are refused, as with Consul's `default_policy = deny`.

use super::{GROUP, http_matches, service_named};
use crate::access::{AccessPolicy, MAX_RULES, for_requests, identity};
use crate::field::{Field, InputObject};
use crate::inventory::Inventory;
use crate::matches::RequestMatch;
use crate::output::Output;
use crate::scope::PodScope;
use sealane_route::access::AccessRule;

const MAX_PERMISSIONS: usize = 128;
const NO_EXCEPTIONS: &str =
    "such an exception is converted only if it denies one service all calls to one destination";

/// One source of an object.
struct Intention<'a> {
    field: Field<'a>,
    /// The caller's namespace and name. Either may be `*`.
    caller: [String; 2],
    rules: Vec<AccessRule>,
    /// Whether it admits all requests of the caller.
    allows_all: bool,
    /// The deny rule for an intention that refuses all calls of one service.
    deny_rule: Option<AccessRule>,
}

impl Intention<'_> {
    /// Whether `other` admits requests that this one, which has precedence, refuses.
    fn is_exception_to(&self, other: &Intention<'_>) -> bool {
        let overlaps = self
            .caller
            .iter()
            .zip(&other.caller)
            .all(|(own, others)| own == others || own == "*" || others == "*");
        overlaps && !self.allows_all && !other.rules.is_empty()
    }

    fn wildcards(&self) -> usize {
        self.caller.iter().filter(|part| *part == "*").count()
    }
}

pub(super) fn convert(output: &mut Output<'_>) {
    let inventory = output.inventory;
    let all: Vec<_> =
        inventory.all(GROUP, "ServiceIntentions").into_iter().filter_map(|it| read(inventory, it)).collect();
    let for_many: Vec<_> = all.iter().filter(|(_, scope, _)| scope.labels.is_empty()).collect();
    for (spec, scope, intentions) in &all {
        let is_wider = |other: &PodScope| match &other.namespace {
            None => scope.namespace.is_some(),
            namespace => *namespace == scope.namespace && !scope.labels.is_empty(),
        };
        let inherited =
            for_many.iter().filter(|(_, other, _)| is_wider(other)).flat_map(|(.., intentions)| intentions);
        let mut rules = Vec::new();
        for intention in intentions {
            let wider = intentions.iter().filter(|other| other.wildcards() > intention.wildcards());
            let Some(other) = wider.chain(inherited.clone()).find(|other| intention.is_exception_to(other))
            else {
                continue;
            };
            // A deny rule for many destinations would override the intentions for one, which have precedence in Consul.
            match intention.deny_rule.clone().filter(|_| !scope.labels.is_empty()) {
                Some(rule) => rules.push(rule),
                None => intention.field.fail(format!(
                    "refuses what a wider source of {} admits, and {NO_EXCEPTIONS}",
                    other.field.object
                )),
            }
        }
        rules.extend(intentions.iter().flat_map(|it| it.rules.clone()));
        let mut policy = AccessPolicy::new(spec, scope.clone(), rules);
        policy.scope.reject_mesh_labels(spec);
        policy.add_ports(inventory);
        // An intention with an error may be such an exception too.
        if inherited.clone().any(|other| !other.rules.is_empty())
            && (!spec.unread().is_empty() || policy.validated_manifests(inventory).is_none())
        {
            output.access.close(spec, policy.scope);
        } else {
            output.access.add(policy);
        }
    }
}

fn read<'a>(
    inventory: &Inventory<'a>,
    object: &'a InputObject,
) -> Option<(Field<'a>, PodScope, Vec<Intention<'a>>)> {
    let spec = object.access_spec();
    let (destination, sources) = (spec.get("destination"), spec.get("sources"));
    if sources.items().len() > MAX_RULES {
        sources.reject(format!("has more than {MAX_RULES} items"));
    }
    let inherited = destination.get("namespace").text().filter(|namespace| *namespace != "*");
    let intentions = sources
        .items()
        .iter()
        .take(MAX_RULES)
        .filter_map(|source| intention(inventory, source, inherited))
        .collect();
    let scope = match destination.get("name").required_text()? {
        "*" => PodScope { namespace: inherited.map(str::to_owned), ..PodScope::default() },
        name => {
            let service = service_named(inventory, &destination, name);
            PodScope::new(&service.namespace, inventory.selector(&destination, &service)?)
        }
    };
    Some((spec, scope, intentions))
}

/// A source without a namespace inherits that of the destination.
fn intention<'a>(
    inventory: &Inventory<'_>,
    source: &Field<'a>,
    inherited: Option<&'a str>,
) -> Option<Intention<'a>> {
    source.get("description").accept();
    source.get("partition").accept_if(&["default"]);
    let (name, stated) = (source.get("name").required_text()?, source.get("namespace").text().or(inherited));
    let service = service_named(inventory, source, name);
    let namespace = stated.unwrap_or(if name == "*" { "*" } else { &service.namespace });
    let callers = AccessRule::for_identities(vec![identity(namespace, name)]);
    let permissions = source.get("permissions").items();
    let allows_all = permissions.is_empty() && is_allowed(&source.get("action"));
    let (mut rules, mut denied) =
        (Vec::from_iter(allows_all.then(|| callers.clone())), Vec::<RequestMatch>::new());
    if permissions.len() > MAX_PERMISSIONS {
        source.get("permissions").reject(format!("has more than {MAX_PERMISSIONS} items"));
    }
    for permission in permissions.iter().take(MAX_PERMISSIONS) {
        let http = permission.get("http");
        let matches = http_matches(&http);
        if !is_allowed(&permission.get("action")) {
            denied.extend(matches);
            continue;
        }
        http.require_condition();
        http.alternatives("methods");
        if matches.iter().any(|matched| denied.iter().any(|earlier| earlier.may_overlap(matched))) {
            permission
                .fail(format!("an earlier permission denies some of these requests, and {NO_EXCEPTIONS}"));
        }
        rules.extend(matches.iter().map(|matched| for_requests(&callers, permission, matched)));
    }
    if name != "*" && stated.is_none() && inventory.service(&service).is_none() && !rules.is_empty() {
        source.warn(format!(
            "the input lacks a Service {name}, so the caller is taken to be in the namespace {namespace}"
        ));
    }
    // Without Consul namespaces, a name means the same service in every namespace of Kubernetes.
    let deny_rule = (name != "*" && rules.is_empty()).then(|| AccessRule {
        identities: vec![identity(stated.unwrap_or("*"), name)],
        ..AccessRule::deny_all()
    });
    Some(Intention {
        deny_rule,
        field: source.clone(),
        caller: [namespace.to_owned(), name.to_owned()],
        rules,
        allows_all,
    })
}

fn is_allowed(action: &Field<'_>) -> bool {
    let text = action.required_text();
    if text.is_some_and(|text| text != "allow" && text != "deny") {
        action.fail("must be allow or deny");
    }
    text == Some("allow")
}
