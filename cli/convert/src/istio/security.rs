//! An AuthorizationPolicy or a PeerAuthentication becomes an AccessPolicy.

use crate::access::{AccessPolicy, MAX_RULES, identity, path_patterns};
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, ServiceRef};
use crate::matches::TextMatch;
use crate::output::Output;
use crate::scope::PodScope;
use sealane_route::access::{AccessRule, PathPattern};

fn scope(inventory: &Inventory<'_>, spec: &Field<'_>) -> PodScope {
    let mut scope = PodScope::new(&spec.object.namespace, spec.get("selector").get("matchLabels").labels());
    scope.namespace.take_if(|namespace| *namespace == inventory.options.istio_root_namespace);
    scope
}

fn targets<'a>(spec: &Field<'a>) -> Vec<Field<'a>> {
    [spec.get("targetRef").one_or_many(), spec.get("targetRefs").items()].concat()
}

/// An ALLOW policy with a selector that may apply to these pods. It and a waypoint's policy must both admit a call.
fn selector_policy<'a>(inventory: &Inventory<'a>, pods: &PodScope) -> Option<&'a InputObject> {
    inventory.all(super::SECURITY, "AuthorizationPolicy").into_iter().find(|other| {
        let spec = other.access_spec();
        spec.get("action").text().is_none_or(|action| action == "ALLOW")
            && targets(&spec).is_empty()
            && scope(inventory, &spec).may_overlap(pods)
    })
}

/// The pods of a policy, which may name Services instead of a selector.
fn scopes(inventory: &Inventory<'_>, spec: &Field<'_>) -> Vec<PodScope> {
    let targets = targets(spec);
    if targets.is_empty() {
        return vec![scope(inventory, spec)];
    }
    let of_service = |target: &Field<'_>| {
        if !target.get("kind").accept_if(&["Service"]) {
            target.reject("only the pods of a Service can get an AccessPolicy");
            return None;
        }
        target.get("group").accept_if(&["core"]);
        let service = ServiceRef::new(&spec.object.namespace, target.get("name").required_text()?);
        Some(PodScope::new(&service.namespace, inventory.selector(target, &service)?))
    };
    targets.iter().filter_map(of_service).collect()
}

pub(super) fn convert_authentication<'a>(output: &mut Output<'a>, object: &'a InputObject) {
    let spec = object.access_spec();
    let (scope, mode) = (scope(output.inventory, &spec), spec.get("mtls").get("mode"));
    if scope.namespace.is_none() && !scope.labels.is_empty() {
        spec.accept();
        return spec.warn(
            "is not converted: Istio ignores a PeerAuthentication with a selector in its root namespace",
        );
    }
    let is_strict = mode.accept_if(&["STRICT"]);
    let is_permissive = mode.accept_if(&["PERMISSIVE", "DISABLE"]);
    if mode.is_set() && !is_strict && !is_permissive && !mode.accept_if(&["UNSET"]) {
        mode.reject("must be STRICT, PERMISSIVE, DISABLE or UNSET");
    }
    if mode.peek() == "DISABLE" {
        mode.warn("has no counterpart: plaintext callers are allowed, and meshed ones still use mTLS");
    }
    for (port, setting) in spec.get("portLevelMtls").entries() {
        match setting.get("mode").text() {
            Some("STRICT") if !is_strict => setting.fail("one port cannot require mTLS alone: the whole pod now does"),
            Some("PERMISSIVE" | "DISABLE") if !is_permissive => setting.warn(format!(
                "has no counterpart in a policy: to allow plaintext, annotate the pods with sealane.dev/exclude-inbound-ports: \"{port}\""
            )),
            _ => {}
        }
    }
    if is_strict || is_permissive || object.has_errors() || !spec.unread().is_empty() {
        output.access.set_mtls(&spec, scope, is_strict);
    }
}

pub(super) fn convert_authorization<'a>(output: &mut Output<'a>, object: &'a InputObject) {
    let spec = object.access_spec();
    let (action, rules) = (spec.get("action"), spec.get("rules"));
    let is_dry_run = object.annotations().get("istio.io/dry-run").peek() == "true";
    let scopes = scopes(output.inventory, &spec);
    match action.text().unwrap_or("ALLOW") {
        "ALLOW" => {
            rules.reject_null_items();
            if !spec.get("selector").is_set() && !spec.get("targetRef").is_set() {
                spec.alternatives("targetRefs");
            }
            let trust_domain = &output.inventory.options.trust_domain;
            let rules: Vec<_> = rules
                .items()
                .iter()
                .flat_map(|rule| allow_rules(rule, trust_domain))
                .take(MAX_RULES + 1)
                .collect();
            let is_at_waypoint = !is_dry_run && !targets(&spec).is_empty();
            for scope in scopes {
                if let Some(other) =
                    is_at_waypoint.then(|| selector_policy(output.inventory, &scope)).flatten()
                {
                    spec.fail(format!(
                        "a call must also pass {other}, but the rules of AccessPolicies add up: merge the two"
                    ));
                    output.access.close(&spec, scope);
                    continue;
                }
                output.access.add(AccessPolicy {
                    is_audit: is_dry_run,
                    ..AccessPolicy::new(&spec, scope, rules.clone())
                });
            }
        }
        written if written == "AUDIT" || is_dry_run || written == "DENY" && rules.items().is_empty() => {
            spec.accept();
            action.warn("is not converted: the policy refuses no caller");
        }
        written => {
            let denies_all = written == "DENY" && rules.items().iter().any(|rule| rule.unread().is_empty());
            if !["DENY", "CUSTOM"].contains(&written) {
                action.fail("must be ALLOW, DENY, AUDIT or CUSTOM");
            } else if !denies_all {
                action.fail("has no counterpart: an AccessPolicy can only allow. List the callers that may call instead");
            }
            spec.accept();
            scopes.into_iter().for_each(|scope| output.access.close(&action, scope));
        }
    }
}

/// One rule for each pair of a source and an operation.
fn allow_rules(rule: &Field<'_>, trust_domain: &str) -> Vec<AccessRule> {
    let or_any = |rules: Vec<AccessRule>| if rules.is_empty() { vec![AccessRule::default()] } else { rules };
    let callers = or_any(
        rule.alternatives("from")
            .items()
            .iter()
            .map(|from| callers(&from.get("source"), trust_domain))
            .collect(),
    );
    let operations =
        or_any(rule.alternatives("to").items().iter().map(|to| operation(&to.get("operation"))).collect());
    let pairs = callers.iter().flat_map(|caller| operations.iter().map(move |operation| (caller, operation)));
    let combine = |(caller, operation): (&AccessRule, &AccessRule)| AccessRule {
        identities: caller.identities.clone(),
        namespaces: caller.namespaces.clone(),
        ..operation.clone()
    };
    pairs.take(MAX_RULES + 1).map(combine).collect()
}

/// Reports the empty lists of a source or an operation. An empty list of exceptions, such as `notPorts`, widens nothing.
fn reject_empty_conditions(field: &Field<'_>) {
    field.require_condition();
    for (name, _) in field.entries().iter().filter(|(name, _)| !name.starts_with("not")) {
        field.alternatives(name);
    }
}

/// Whether a wildcard is only at one end. Elsewhere Istio takes it literally.
fn has_valid_wildcard(text: &str) -> bool {
    !text.strip_prefix('*').or(text.strip_suffix('*')).unwrap_or(text).contains('*')
}

fn callers(source: &Field<'_>, trust_domain: &str) -> AccessRule {
    reject_empty_conditions(source);
    let principal = |field: &Field<'_>| {
        let text = field.required_text()?;
        // Istio reads cluster.local as the mesh's own trust domain.
        let path = [trust_domain, "cluster.local"]
            .iter()
            .find_map(|domain| text.strip_prefix(domain)?.strip_prefix('/'));
        match path {
            _ if !has_valid_wildcard(text) => field.fail("may have * only at its start or its end"),
            Some("*") => return Some("*".to_owned()),
            Some(path) if path.starts_with("ns/") => return Some(format!("*/{path}")),
            None if text.starts_with('*')
                && !text.split('/').next().is_some_and(|domain| domain.contains('.')) =>
            {
                return Some(text.to_owned());
            }
            _ => field.fail(format!(
                "is not a ServiceAccount of the trust domain {trust_domain}: see --trust-domain"
            )),
        }
        None
    };
    let account = |field: &Field<'_>| {
        let text = field.required_text()?;
        if text.contains('*') {
            field.fail("may have no wildcard");
        }
        let (namespace, account) = text.split_once('/').unwrap_or((&source.object.namespace, text));
        Some(identity(namespace, account))
    };
    let mut namespaces = source.get("namespaces").texts();
    let has_wildcard = namespaces.iter().any(|namespace| namespace.contains('*'));
    if !namespaces.iter().copied().all(has_valid_wildcard) {
        source.get("namespaces").fail("may have * only at the start or the end of a name");
    }
    let lists: [Vec<String>; 3] = [
        source.get("principals").items().iter().filter_map(principal).collect(),
        source.get("serviceAccounts").items().iter().filter_map(account).collect(),
        namespaces.extract_if(.., |_| has_wildcard).map(|namespace| identity(namespace, "*")).collect(),
    ];
    if lists.iter().filter(|list| !list.is_empty()).count() > 1 {
        source.fail("an AccessPolicy cannot require two of principals, serviceAccounts and namespaces with a wildcard at once");
    }
    AccessRule {
        identities: lists.concat(),
        namespaces: namespaces.into_iter().map(str::to_owned).collect(),
        ..AccessRule::default()
    }
}

fn operation(field: &Field<'_>) -> AccessRule {
    reject_empty_conditions(field);
    let patterns = |path: &Field<'_>| {
        let text = path.required_text().unwrap_or_default();
        let condition = match text.strip_suffix("{**}").or(text.strip_suffix('*')) {
            Some(prefix) if !prefix.contains('*') => TextMatch::Prefix(prefix.to_owned()),
            _ => TextMatch::Exact(text.to_owned()),
        };
        Some(path_patterns(path, &condition))
            .filter(|patterns| !patterns.is_empty())
            .unwrap_or_else(|| vec![PathPattern::all()])
    };
    let mut rule = AccessRule {
        ports: field.get("ports").items().iter().filter_map(|port| port.require(port.integer())).collect(),
        methods: field.get("methods").texts().into_iter().map(str::to_owned).collect(),
        paths: field.get("paths").items().iter().flat_map(patterns).collect(),
        ..AccessRule::default()
    };
    // Any method still means HTTP.
    if rule.methods.iter().any(|method| method == "*") {
        rule.methods.clear();
        rule.paths.extend(rule.paths.is_empty().then(PathPattern::all));
    }
    rule
}
