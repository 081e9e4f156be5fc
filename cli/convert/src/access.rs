//! Builds AccessPolicies.
//!
//! Invariant: they admit no caller that their sources refuse. A policy whose source has an error admits nobody. The rules of all
//! policies add up, so a denial that cannot be converted empties every allowlist that may select the same pods.

use crate::coverage::warn_of_excluded_ports;
use crate::field::{Field, InputObject};
use crate::inventory::Inventory;
use crate::manifest::{SEALANE_VERSION, check_manifest, manifest};
use crate::matches::{RequestMatch, TextMatch};
use crate::rule_spec::rule_spec;
use crate::scope::{GatewayScope, PodScope};
use crate::scope_index::ScopeIndex;
use sealane_route::access::{AccessRule, PathPattern, PolicyMode, RuleAction};
use sealane_route::spec::{AccessPolicySpec, MAX_LIST_ITEMS, PodMtlsMode, TargetRef, to_json};
use serde_json::Value;

/// The most rules of one source, which may multiply its callers by its operations.
pub(crate) const MAX_RULES: usize = 1024;
/// An empty list of rules is invalid, so a policy that admits nobody names this identity. No cluster can have its domain.
const NOBODY: &str = "spiffe://nobody.invalid/nobody";
/// The same for a Gateway. No client has this address.
const NO_ADDRESS: &str = "0.0.0.0/32";
pub(crate) const MISSING_PORTS: &str = "a rule for requests needs the pods' HTTP ports: add their Service to the input, and their \
    Deployment if the Service's targetPort is a name";

/// The identity of a ServiceAccount in any cluster. Either part may have a wildcard.
pub(crate) fn identity(namespace: &str, account: &str) -> String {
    format!("*/ns/{namespace}/sa/{account}")
}

/// A name that the other mesh compares as a whole. Reports a `*`, which would be a wildcard in an identity.
pub(crate) fn literal_name<'a>(field: &Field<'_>, name: &'a str) -> &'a str {
    if name.contains('*') {
        field.fail(format!("{name} is not a name: the other mesh reads no wildcard here"));
    }
    name
}

/// The identity of exactly one ServiceAccount.
pub(crate) fn literal_identity(field: &Field<'_>, namespace: &str, account: &str) -> String {
    identity(literal_name(field, namespace), literal_name(field, account))
}

pub(crate) fn warn_of_undeclared_port(field: &Field<'_>, port: u16) {
    field.warn(format!(
        "rules for requests treat the pods' port {port} as TCP: if it is HTTP, set appProtocol in its Service"
    ));
}

/// Limits a rule to the requests of one match. Reports a match that an AccessPolicy cannot express.
pub(crate) fn for_requests(rule: &AccessRule, field: &Field<'_>, matched: &RequestMatch) -> AccessRule {
    if !matched.headers.is_empty() || !matched.query.is_empty() {
        field.fail("an AccessPolicy cannot depend on headers or query parameters");
    }
    AccessRule {
        methods: matched.method.iter().cloned().collect(),
        paths: path_patterns(field, &matched.path),
        ..rule.clone()
    }
}

/// The patterns for the paths that meet a condition, or for a part of them. No pattern means every path.
pub(crate) fn path_patterns(field: &Field<'_>, path: &TextMatch) -> Vec<PathPattern> {
    let texts = match path {
        TextMatch::Exact(path) if !path.contains('*') => vec![path.clone()],
        TextMatch::Prefix(prefix) | TextMatch::Segments(prefix) if prefix.is_empty() => Vec::new(),
        TextMatch::Prefix(prefix) if prefix.ends_with('/') => vec![format!("{prefix}*")],
        TextMatch::Prefix(prefix) | TextMatch::Segments(prefix) => {
            if matches!(path, TextMatch::Prefix(_)) {
                field.warn(format!("admits only {prefix} and the paths below {prefix}/"));
            }
            vec![prefix.clone(), format!("{prefix}/*")]
        }
        _ => {
            field.fail("an AccessPolicy can name only a whole path or a prefix");
            Vec::new()
        }
    };
    let parse = |text: &String| {
        PathPattern::parse(text)
            .inspect_err(|error| field.fail(format!("a path in an AccessPolicy {error}")))
            .ok()
    };
    texts.iter().map_while(parse).collect()
}

#[derive(Debug)]
pub(crate) struct AccessPolicy<'a> {
    /// Where findings about the whole policy are reported. Its object gives the name.
    pub(crate) field: Field<'a>,
    /// The other objects that the rules come from.
    pub(crate) references: Vec<&'a InputObject>,
    pub(crate) scope: PodScope,
    pub(crate) rules: Vec<AccessRule>,
    pub(crate) is_audit: bool,
    /// Whether the source's selector was already compared with the workloads. `scope` may be only a part of it.
    pub(crate) is_selector_checked: bool,
}

impl<'a> AccessPolicy<'a> {
    pub(crate) fn new(field: &Field<'a>, scope: PodScope, rules: Vec<AccessRule>) -> Self {
        AccessPolicy {
            field: field.clone(),
            references: Vec::new(),
            scope,
            rules,
            is_audit: false,
            is_selector_checked: false,
        }
    }

    fn has_allow_rules(&self) -> bool {
        self.rules.iter().any(|rule| !rule.is_deny())
    }

    fn is_allowlist(&self) -> bool {
        self.rules.is_empty() || self.has_allow_rules()
    }

    /// Whether the policy refuses a caller for lack of an allow rule.
    pub(crate) fn is_restrictive(&self) -> bool {
        !self.is_audit && self.is_allowlist() && !self.rules.contains(&AccessRule::default())
    }

    /// The objects to print; `None` if the source has an error. Reports an invalid result as one.
    pub(crate) fn validated_manifests(&self, inventory: &Inventory<'_>) -> Option<Vec<Value>> {
        if self.rules.len() > MAX_RULES {
            self.field.fail(format!("gives more than {MAX_RULES} rules"));
        }
        let manifests = (!self.field.object.has_errors()).then(|| self.manifests(inventory))?;
        manifests.iter().all(|manifest| check_manifest(&self.field, manifest)).then_some(manifests)
    }

    fn manifests(&self, inventory: &Inventory<'_>) -> Vec<Value> {
        let gateway = self.scope.gateway.as_ref();
        let rules = match gateway {
            None if self.rules.is_empty() => vec![AccessRule::for_identities(vec![NOBODY.to_owned()])],
            None => self.rules.clone(),
            Some(_) if self.rules.is_empty() => {
                vec![AccessRule {
                    addresses: Vec::from_iter(NO_ADDRESS.parse().ok()),
                    ..AccessRule::default()
                }]
            }
            Some(gateway) => self.rules.iter().map(|rule| without_all_ports(rule, gateway)).collect(),
        };
        let spec = |rules: &[AccessRule]| AccessPolicySpec {
            mode: self.is_audit.then_some(PolicyMode::Audit),
            // Only Strict keeps plaintext callers from bypassing allow rules.
            mtls: (self.is_restrictive() && gateway.is_none()).then_some(PodMtlsMode::Strict),
            rules: Some(rules.iter().map(|rule| rule_spec(rule, gateway.is_some())).collect()),
            ..AccessPolicySpec::default()
        };
        rules
            .chunks(MAX_LIST_ITEMS)
            .map(|rules| policy_manifest(inventory, self.field.object, &self.scope, spec(rules)))
            .collect()
    }
}

/// A rule that names all ports of a Gateway should also hold for the listeners that it gets later.
fn without_all_ports(rule: &AccessRule, gateway: &GatewayScope) -> AccessRule {
    let mut rule = rule.clone();
    if gateway.http_ports.iter().chain(&gateway.tcp_ports).all(|port| rule.has_port(*port)) {
        rule.ports.clear();
        // `http` cannot be empty.
        if rule.is_deny() && rule.is_http() && rule.paths.is_empty() && rule.hosts.is_empty() {
            rule.paths.push(PathPattern::all());
        }
    }
    if let RuleAction::Deny { exceptions } = &mut rule.action {
        exceptions.iter_mut().filter(|it| it.is_http()).for_each(|it| *it = without_all_ports(it, gateway));
    }
    rule
}

fn policy_manifest(
    inventory: &Inventory<'_>,
    source: &InputObject,
    scope: &PodScope,
    spec: AccessPolicySpec,
) -> Value {
    let namespace = scope.namespace.as_ref().unwrap_or(&inventory.options.agent_namespace);
    let (name, spec) = match &scope.gateway {
        None => (source.name.clone(), AccessPolicySpec { pod_selector: Some(scope.selector()), ..spec }),
        Some(GatewayScope { name, .. }) => {
            let target = TargetRef {
                kind: Some("Gateway".to_owned()),
                name: Some(name.clone()),
                ..TargetRef::default()
            };
            (format!("{}-{name}", source.name), AccessPolicySpec { target_ref: Some(target), ..spec })
        }
    };
    manifest(SEALANE_VERSION, "AccessPolicy", (namespace, &name), to_json(&spec))
}

#[derive(Debug, Default)]
pub(crate) struct AccessPolicies<'a> {
    policies: Vec<AccessPolicy<'a>>,
    /// The pods that must admit nobody, each with the field that denies their callers.
    closed: Vec<(Field<'a>, PodScope)>,
    /// Whether pods reject plaintext callers.
    mtls: Vec<(Field<'a>, PodScope, bool)>,
}

impl<'a> AccessPolicies<'a> {
    pub(crate) fn add(&mut self, policy: AccessPolicy<'a>) {
        self.policies.push(policy);
    }

    /// Makes the pods admit nobody, whatever other policies say.
    pub(crate) fn close(&mut self, field: &Field<'a>, scope: PodScope) {
        self.closed.push((field.clone(), scope.clone()));
        self.add(AccessPolicy::new(field, scope, Vec::new()));
    }

    pub(crate) fn set_mtls(&mut self, field: &Field<'a>, scope: PodScope, is_strict: bool) {
        self.mtls.push((field.clone(), scope, is_strict));
    }

    fn check_selectors(&mut self, inventory: &Inventory<'_>) {
        let policies = self
            .policies
            .iter_mut()
            .filter(|policy| !policy.is_selector_checked)
            .map(|policy| (&policy.field, &mut policy.scope));
        let closed = self.closed.iter_mut().map(|(field, scope)| (&*field, scope));
        let mtls = self.mtls.iter_mut().map(|(field, scope, _)| (&*field, scope));
        for (field, scope) in policies.chain(closed).chain(mtls) {
            scope.reject_mesh_labels(field);
            scope.warn_if_unmatched(field, inventory);
        }
    }

    pub(crate) fn finish(mut self, inventory: &Inventory<'_>) -> Vec<Value> {
        let is_movable = |field: &Field<'_>, scope: &PodScope| {
            let is_reserved = scope.namespace.as_ref() == Some(&inventory.options.agent_namespace);
            if is_reserved {
                field.fail("is in the agent's namespace, where an AccessPolicy applies to all namespaces");
            }
            !is_reserved
        };
        self.policies.retain(|policy| is_movable(&policy.field, &policy.scope));
        self.mtls.retain(|(field, scope, _)| is_movable(field, scope));
        self.check_selectors(inventory);
        let enforced = self.policies.iter().filter(|it| !it.is_audit).map(|it| &it.scope);
        let strict = self.mtls.iter().filter(|(.., is_strict)| *is_strict).map(|(_, scope, _)| scope);
        warn_of_excluded_ports(inventory, &enforced.chain(strict).map(|scope| (scope.clone(), ())).collect());
        let mut objects = Vec::new();
        let closed: ScopeIndex<_> = self.closed.into_iter().map(|(field, scope)| (scope, field)).collect();
        for policy in &mut self.policies {
            if let Some(denial) =
                closed.overlapping(&policy.scope).next().filter(|_| policy.has_allow_rules())
            {
                policy.field.fail(format!("its rules may admit callers that {} denies", denial.object));
            }
            if let Some(failed) = policy.references.iter().find(|object| object.has_errors()) {
                policy.field.fail(format!("depends on {failed}, which has errors"));
            }
            objects.extend(finish_policy(policy, inventory));
        }
        let restricted: ScopeIndex<_> =
            self.policies.iter().filter(|it| it.is_restrictive()).map(|it| (it.scope.clone(), it)).collect();
        for policy in self.policies.iter().filter(|policy| policy.is_audit && policy.is_allowlist()) {
            if let Some(other) = restricted.overlapping(&policy.scope).next() {
                policy
                    .field
                    .warn(format!("has no effect on the pods that {} selects too", other.field.object));
            }
        }
        for (field, scope, is_strict) in &self.mtls {
            let is_strict = *is_strict || field.object.has_errors();
            // A policy of a namespace wins over one for all namespaces, so only the latter can be left as it is.
            let bypassed = restricted
                .overlapping(scope)
                .find(|policy| scope.namespace.is_some() || policy.scope.namespace.is_none());
            match bypassed.filter(|_| !is_strict) {
                Some(policy) => field.warn(format!(
                    "is left out: plaintext callers would bypass the rules of {}",
                    policy.field.object
                )),
                None => {
                    let mtls = if is_strict { PodMtlsMode::Strict } else { PodMtlsMode::Permissive };
                    let spec = AccessPolicySpec { mtls: Some(mtls), ..AccessPolicySpec::default() };
                    objects.extend(
                        Some(policy_manifest(inventory, field.object, scope, spec))
                            .filter(|it| check_manifest(field, it)),
                    );
                }
            }
        }
        objects
    }
}

fn finish_policy(policy: &mut AccessPolicy<'_>, inventory: &Inventory<'_>) -> Vec<Value> {
    policy.rules.dedup();
    if let Some(manifests) = policy.validated_manifests(inventory) {
        if policy.is_restrictive()
            && policy.scope.gateway.is_none()
            && !policy.rules.iter().all(|rule| rule.is_deny() || rule.names_callers())
        {
            policy.field.warn("gets mtls: Strict, so plaintext callers are refused");
        }
        return manifests;
    }
    policy.rules.clear();
    let closed: Vec<Value> =
        policy.manifests(inventory).into_iter().filter(|it| check_manifest(&policy.field, it)).collect();
    let outcome = if closed.is_empty() || policy.is_audit {
        "no AccessPolicy protects its pods"
    } else {
        "its AccessPolicy admits nobody"
    };
    policy.field.object.root().fail(format!("is not converted: {outcome}"));
    closed
}
