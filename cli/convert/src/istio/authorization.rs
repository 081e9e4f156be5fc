//! AuthorizationPolicies become AccessPolicies. They are converted together, because the policies of one pod depend on each other.
//!
//! Invariant: if an enforced policy that may refuse calls has an error, its pods admit nobody.

use super::SECURITY;
use super::ambient::AmbientPods;
use super::call_set::{CallSet, CallSetError, on_ports};
use super::conditions::{Action, RuleReader};
use super::custom::{pods_without_allow_policy, with_authorizers};
use super::deny::{deny_policy_rules, negated_field_rules, request_deny_rules};
use super::mesh_config::ExtensionProviders;
use super::ports::PodPorts;
use super::request_authentication::RequestAuthentication;
use super::targets::{GatewayPods, TargetService, scopes, target_services, targets};
use crate::access::{AccessPolicy, MAX_RULES};
use crate::field::{Field, InputObject};
use crate::inventory::{Inventory, ServiceRef};
use crate::labels::Labels;
use crate::output::Output;
use crate::scope::PodScope;
use crate::scope_index::ScopeIndex;
use sealane_route::access::{
    AccessRule, Authorizer, AuthorizerKind, HeaderMatch, PathPattern, TokenLocation,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The values of `istio.io/dry-run` that Istio reads as true.
const TRUE_VALUES: [&str; 6] = ["true", "True", "TRUE", "t", "T", "1"];
const FALSE_VALUES: [&str; 6] = ["false", "False", "FALSE", "f", "F", "0"];

/// An AuthorizationPolicy, for one of its targets.
pub(super) struct AuthorizationPolicy<'a> {
    pub(super) spec: Field<'a>,
    action: Action,
    pub(super) is_dry_run: bool,
    pub(super) scope: PodScope,
    service: Option<TargetService>,
    pub(super) ports: PodPorts,
    /// The calls that its rules match; none if it could not be read. In an ALLOW policy, each set of requests names its ports.
    pub(super) calls: Vec<CallSet>,
    pub(super) authorizer: Option<Arc<Authorizer>>,
}

impl<'a> AuthorizationPolicy<'a> {
    fn access_policy(&self, scope: PodScope, mut rules: Vec<AccessRule>) -> AccessPolicy<'a> {
        let mut seen = BTreeSet::new();
        rules.retain(|rule| seen.insert(rule.clone()));
        let policy = AccessPolicy {
            is_audit: self.is_dry_run,
            is_selector_checked: true,
            ..AccessPolicy::new(&self.spec, scope, rules)
        };
        if !self.is_dry_run
            && !policy.is_restrictive()
            && policy.rules.iter().any(|rule| rule.is_deny() && rule.names_callers())
        {
            self.spec.warn("a deny rule that names callers also refuses plaintext callers, unlike in Istio");
        }
        let is_wider = |rule: &AccessRule| {
            rule.paths.iter().any(|path| *path != PathPattern::all())
                || rule.methods.iter().any(|it| it == "GET")
        };
        if !self.is_dry_run && policy.rules.iter().any(|rule| rule.is_deny() && is_wider(rule)) {
            self.spec.warn("denies more than in Istio: a path matches in any case and encoding, /a/* covers /a, and GET covers HEAD and CONNECT");
        }
        policy
    }

    /// Another Service of the same pods that has its own ALLOW policy, and whose calls this policy's rules would admit too.
    fn widened_service<'p>(
        &self,
        inventory: &Inventory<'_>,
        allows: &'p ScopeIndex<Self>,
    ) -> Option<&'p ServiceRef> {
        let own = target_services(inventory, &self.spec);
        allows
            .overlapping(&self.scope)
            .filter(|other| !other.is_dry_run)
            .filter_map(|other| other.service.as_ref())
            .find(|service| {
                !own.contains(&service.name) && self.calls.iter().any(|set| service.may_match(&set.rule))
            })
            .map(|service| &service.name)
    }

    /// Istio asks an authorizer before it reads tokens. So a token comes from the authorizer if that may set its header.
    fn read_tokens_from(&mut self, authorizers: &ScopeIndex<Arc<Authorizer>>) {
        let set = Vec::from_iter(authorizers.overlapping(&self.scope).flat_map(|it| &it.response_headers));
        let is_set = |header: &str| set.iter().any(|name| *name == header || *name == Authorizer::ANY_HEADER);
        for token in self.calls.iter_mut().flat_map(CallSet::tokens_mut) {
            let source = &mut Arc::make_mut(token).source;
            source.is_from_authorizer = source.locations.is_empty() && is_set("authorization")
                || source.locations.iter().any(|place| match place {
                    TokenLocation::Header { name, .. } => is_set(name),
                    TokenLocation::Cookie(_) => is_set("cookie"),
                    TokenLocation::QueryParameter(_) => false,
                });
        }
    }

    /// Istio matches the headers that authorizers and tokens have set, but a rule here sees only the client's.
    fn check_header_conditions(&self, authorizers: &ScopeIndex<Arc<Authorizer>>, of_claims: &[String]) {
        let set = Vec::from_iter(
            authorizers.overlapping(&self.scope).flat_map(|it| &it.response_headers).chain(of_claims),
        );
        let rules = self.calls.iter().flat_map(|calls| calls.exceptions.iter().chain([&calls.rule]));
        for HeaderMatch { name, .. } in rules.flat_map(|rule| &rule.headers) {
            if set.contains(&name) {
                self.spec.fail(format!(
                    "a rule cannot match {name}, which an authorizer or a token sets: match a claim instead"
                ));
            } else if set.iter().any(|name| *name == Authorizer::ANY_HEADER) {
                self.spec.widens(format!(
                    "matches the client's own {name}, even if the authorizer replaces that header"
                ));
            }
        }
    }

    fn warn_if_authorizer_is_selected(&self, inventory: &Inventory<'_>) {
        let Some(Authorizer { service, .. }) =
            self.authorizer.as_deref().filter(|it| it.kind != AuthorizerKind::Pod)
        else {
            return;
        };
        let service = ServiceRef::new(service.namespace.as_str(), service.name.as_str());
        let labels = inventory.service(&service).map(|it| it.selector.clone()).unwrap_or_default();
        if self.scope.covers(&PodScope::new(&service.namespace, labels)) {
            self.spec.warn(format!(
                "also selects the pods of {service}: a policy that makes an authorizer ask itself is invalid"
            ));
        }
    }
}

pub(super) fn convert(output: &mut Output<'_>, providers: &ExtensionProviders, gateways: &GatewayPods<'_>) {
    let inventory = output.inventory;
    let authentications = inventory.all(SECURITY, "RequestAuthentication");
    let read_one = |object| RequestAuthentication::read(inventory, gateways, object);
    let authentications = Vec::from_iter(authentications.into_iter().flat_map(read_one));
    let index: ScopeIndex<_> = authentications.iter().cloned().collect();
    let mut of_tokens = Vec::from_iter(
        authentications.iter().filter_map(|(scope, it)| token_policy(inventory, scope, it, &index)),
    );
    let ambient = AmbientPods::read(inventory);
    let objects = inventory.all(SECURITY, "AuthorizationPolicy").into_iter();
    let policies = objects.flat_map(|object| read(inventory, object, &index, providers, &ambient, gateways));
    let (customs, mut others): (Vec<_>, Vec<_>) =
        policies.partition(|policy| policy.action == Action::Custom);
    let authorizers =
        customs.iter().filter_map(|it| Some((it.scope.clone(), it.authorizer.clone()?))).collect();
    others.iter_mut().chain(&mut of_tokens).for_each(|policy| policy.read_tokens_from(&authorizers));
    let tokens = of_tokens.iter_mut().flat_map(|policy| &mut policy.calls).flat_map(CallSet::tokens_mut);
    let of_claims = Vec::from_iter(tokens.flat_map(|token| Vec::from_iter(token.header_names().cloned())));
    others.iter().for_each(|policy| policy.check_header_conditions(&authorizers, &of_claims));
    let (allows, denies): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|policy| policy.action == Action::Allow);
    denies.iter().for_each(|policy| add_deny(output, policy, deny_policy_rules(policy)));
    of_tokens.iter().for_each(|policy| add_deny(output, policy, request_deny_rules(policy)));
    let [allows, customs]: [ScopeIndex<_>; 2] =
        [allows, customs].map(|all| all.into_iter().map(|it| (it.scope.clone(), it)).collect());
    customs.iter().for_each(|policy| add_custom(output, policy, &allows, &customs));
    allows.iter().for_each(|policy| add_allow(output, policy, &allows, &customs));
}

/// The policy that verifies every token of a RequestAuthentication.
fn token_policy<'a>(
    inventory: &Inventory<'_>,
    scope: &PodScope,
    source: &RequestAuthentication<'a>,
    all: &ScopeIndex<RequestAuthentication<'a>>,
) -> Option<AuthorizationPolicy<'a>> {
    Some(AuthorizationPolicy {
        calls: source.invalid_token_calls(scope, all.overlapping(scope))?,
        spec: source.object.access_spec(),
        action: Action::Deny,
        is_dry_run: false,
        scope: scope.clone(),
        service: None,
        ports: PodPorts::new(inventory, scope),
        authorizer: None,
    })
}

fn is_dry_run(object: &InputObject) -> bool {
    let field = object.annotations().get("istio.io/dry-run");
    let is_true = field.accept_if(&TRUE_VALUES);
    if field.is_set() && !is_true && !field.accept_if(&FALSE_VALUES) {
        field.fail("must be a quoted true or false");
    }
    is_true
}

/// The policy's action; `None` if it refuses no call.
fn read_action(spec: &Field<'_>, is_dry_run: bool) -> Option<Action> {
    let field = spec.get("action");
    let action = match field.text() {
        None if !field.is_set() || field.peek() == "" => return Some(Action::Allow),
        Some("ALLOW") => return Some(Action::Allow),
        Some("DENY") => Some(Action::Deny),
        Some("CUSTOM") if !is_dry_run => Some(Action::Custom),
        Some("CUSTOM" | "AUDIT") => None,
        _ => {
            field.fail("must be ALLOW, DENY, AUDIT or CUSTOM");
            Some(Action::Deny)
        }
    };
    if action.is_none() {
        spec.accept();
        if field.peek() == "CUSTOM" {
            field.widens("is not converted: a dry run refuses no caller here, although some versions of Istio enforce it for CUSTOM");
        } else {
            field.warn("is not converted: the policy refuses no caller");
        }
    }
    action
}

/// The policy's targets, and for a restriction with an unknown target all pods that it may protect.
fn policy_scopes(
    inventory: &Inventory<'_>,
    gateways: &GatewayPods<'_>,
    spec: &Field<'_>,
    action: Action,
) -> Vec<(PodScope, Option<TargetService>)> {
    let scopes = scopes(inventory, gateways, spec);
    if !spec.get("selector").is_set() && !spec.get("targetRef").is_set() {
        spec.alternatives("targetRefs");
    }
    if scopes.len() >= targets(spec).len() {
        return scopes;
    }
    spec.get("rules").accept();
    match action {
        Action::Allow => scopes,
        _ if targets(spec).iter().any(|target| target.peek()["kind"] == "GatewayClass") => {
            vec![(PodScope::default(), None)]
        }
        // An unknown target, such as a waypoint, may protect any pod of the namespace.
        _ => vec![(PodScope::new(&spec.object.namespace, Labels::new()), None)],
    }
}

fn read<'a>(
    inventory: &Inventory<'_>,
    object: &'a InputObject,
    authentications: &ScopeIndex<RequestAuthentication<'_>>,
    providers: &ExtensionProviders,
    ambient: &AmbientPods,
    gateways: &GatewayPods<'_>,
) -> Vec<AuthorizationPolicy<'a>> {
    let spec = object.access_spec();
    let is_dry_run = is_dry_run(object);
    let Some(action) = read_action(&spec, is_dry_run) else { return Vec::new() };
    let rules = spec.get("rules");
    rules.reject_null_items();
    let scopes = policy_scopes(inventory, gateways, &spec, action);
    let provider = (action == Action::Custom).then(|| spec.get("provider").get("name"));
    let authorizer = provider.and_then(|name| providers.authorizer(inventory, &name)).map(Arc::new);
    let trust_domain = &inventory.options.trust_domain;
    let for_target = |(mut scope, service): (PodScope, Option<TargetService>)| {
        let reader = || RuleReader {
            action,
            trust_domain,
            scope: &scope,
            service: service.as_ref(),
            authentications,
            has_http_condition: false,
        };
        let mut calls: Vec<_> =
            rules.items().iter().flat_map(|rule| reader().read(rule)).take(MAX_RULES + 1).collect();
        if calls.len() > MAX_RULES {
            rules.accept();
            spec.fail(CallSetError::TooManyRules.to_string());
        }
        scope.reject_mesh_labels(&spec);
        if service.is_none()
            && scope.gateway.is_none()
            && calls.iter().any(CallSet::is_http)
            && ambient.has_pod_of(inventory, &scope)
        {
            spec.fail("has conditions on requests, for which ztunnel refuses whole connections: remove them, or use targetRefs");
        }
        let ports = PodPorts::new(inventory, &scope);
        if action == Action::Allow {
            let with_ports = |set: CallSet| match set.is_http() {
                true => {
                    Some(CallSet { rule: on_ports(&set.rule, &ports.http_ports(&set.rule, &spec))?, ..set })
                }
                false => Some(set),
            };
            calls = calls.into_iter().filter_map(with_ports).filter_map(CallSet::simplified).collect();
        }
        AuthorizationPolicy {
            spec: spec.clone(),
            action,
            is_dry_run,
            scope,
            service,
            ports,
            calls,
            authorizer: authorizer.clone(),
        }
    };
    let mut policies: Vec<_> = scopes.into_iter().map(for_target).collect();
    object.report_unread();
    for policy in &mut policies {
        policy.scope.warn_if_unmatched(&spec, inventory);
        if object.has_errors() {
            policy.calls.clear();
        }
    }
    policies
}

fn add_deny<'a>(output: &mut Output<'a>, policy: &AuthorizationPolicy<'a>, rules: Vec<AccessRule>) {
    let converted = policy.access_policy(policy.scope.clone(), rules);
    match converted.validated_manifests(output.inventory) {
        None if policy.is_dry_run => {
            policy.spec.object.root().fail("is not converted: its calls are not audited")
        }
        None => output.access.close(&policy.spec, converted.scope),
        Some(_) if converted.rules.is_empty() => {
            policy.spec.warn("is not converted: the policy refuses no caller")
        }
        Some(_) => output.access.add(converted),
    }
}

fn add_custom<'a>(
    output: &mut Output<'a>,
    policy: &AuthorizationPolicy<'a>,
    allows: &ScopeIndex<AuthorizationPolicy<'a>>,
    customs: &ScopeIndex<AuthorizationPolicy<'a>>,
) {
    let (inventory, spec) = (output.inventory, &policy.spec);
    let scopes = if policy.calls.is_empty() { Vec::new() } else { pods_without_allow_policy(policy, allows) };
    let parts = with_authorizers(inventory, policy, scopes, &[AccessRule::default()], customs);
    if spec.object.has_errors() {
        return output.access.close(spec, policy.scope.clone());
    }
    if policy.calls.is_empty() {
        return spec.warn("is not converted: the policy refuses no caller");
    }
    policy.warn_if_authorizer_is_selected(inventory);
    parts.into_iter().for_each(|(scope, rules)| output.access.add(policy.access_policy(scope, rules)));
}

fn add_allow<'a>(
    output: &mut Output<'a>,
    policy: &AuthorizationPolicy<'a>,
    allows: &ScopeIndex<AuthorizationPolicy<'a>>,
    customs: &ScopeIndex<AuthorizationPolicy<'a>>,
) {
    let (inventory, spec) = (output.inventory, &policy.spec);
    let is_at_waypoint = !policy.is_dry_run && !targets(spec).is_empty();
    if is_at_waypoint && let Some(other) = allows.overlapping(&policy.scope).find(|it| it.service.is_none()) {
        let other = other.spec.object;
        spec.fail(format!(
            "a call must also pass {other}, but the rules of AccessPolicies add up: merge the two"
        ));
        return output.access.close(spec, policy.scope.clone());
    }
    if let Some(service) = is_at_waypoint.then(|| policy.widened_service(output.inventory, allows)).flatten()
    {
        spec.fail(format!(
            "would also admit calls to {service}, which may have the same pods: name ports in each rule, or merge the policies"
        ));
        return output.access.close(spec, policy.scope.clone());
    }
    let denies = negated_field_rules(policy, allows)
        .inspect_err(|error| spec.fail(error.to_string()))
        .unwrap_or_default();
    let rules: Vec<_> = policy.calls.iter().map(|set| set.rule.clone()).collect();
    let parts = match policy.is_dry_run {
        true => vec![(policy.scope.clone(), rules)],
        false => with_authorizers(inventory, policy, vec![policy.scope.clone()], &rules, customs),
    };
    if spec.object.has_errors() {
        return output.access.add(policy.access_policy(policy.scope.clone(), Vec::new()));
    }
    for (scope, rules) in parts {
        // A policy with only deny rules would admit all other calls.
        let rules = if rules.is_empty() { rules } else { [denies.clone(), rules].concat() };
        output.access.add(policy.access_policy(scope, rules));
    }
}
