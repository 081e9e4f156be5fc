//! A route with its backends resolved. It is kept until the route, or the result for one of its backends, changes.

use crate::backend_tls::BackendTlsPolicies;
use crate::external_auth::{authorizer_targets, take_external_auth};
use crate::inputs::{ClusterFacts, CrossNamespaceRef, ObjectName};
use crate::reason::{Cause, RESOLVED_REFS, Reason};
use sealane_core::model::service::Protocol;
use sealane_ingress::hostname::HostPattern;
use sealane_ingress::path::normalize_match;
use sealane_route::access::AccessPolicy;
use sealane_route::compile::{RouteCondition, check_limit, resolve_rules};
use sealane_route::kind::ObjectKind;
use sealane_route::limits::{MAX_BYTES_PER_PARENT, MAX_MATCHES_PER_PORT, MAX_REGEXES_PER_PORT};
use sealane_route::matches::RequestMatch;
use sealane_route::object::{IMPORT_GROUP, RoutingObject, Target, TargetKind};
use sealane_route::rule_policy::RulePolicy;
use sealane_route::table::{Backend, Rule};
use sealane_route::validation::{SpecError, ensure};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The maximum number of host names in one route, as for a TLSRoute in the standard.
const MAX_HOSTNAMES: usize = 1_024;

/// What routes use of the limits of one virtual host.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    matches: usize,
    regexes: usize,
    bytes: usize,
}

impl Usage {
    fn of(rules: &[Rule<Backend>]) -> Self {
        let matches = || rules.iter().flat_map(|rule| &rule.matches);
        Usage {
            matches: matches().count(),
            regexes: matches().map(RequestMatch::regex_count).sum(),
            bytes: serde_json::to_vec(rules).map_or(0, |encoded| encoded.len()),
        }
    }

    pub(crate) fn plus(self, other: Usage) -> Self {
        Usage {
            matches: self.matches + other.matches,
            regexes: self.regexes + other.regexes,
            bytes: self.bytes + other.bytes,
        }
    }

    pub(crate) fn check(self) -> Result<(), RouteCondition> {
        check_limit(self.matches, MAX_MATCHES_PER_PORT, "matches for one host name")?;
        check_limit(self.regexes, MAX_REGEXES_PER_PORT, "regular expressions for one host name")?;
        check_limit(self.bytes, MAX_BYTES_PER_PARENT, "bytes in the rules for one host name")
    }
}

#[derive(Debug)]
struct CheckedBackend {
    target: Target,
    port: u16,
    result: Result<(), Cause>,
}

#[derive(Debug)]
pub(crate) struct ResolvedRoute {
    pub(crate) object: Arc<RoutingObject>,
    /// At least one host name, or why the route is invalid.
    pub(crate) hostnames: Result<Vec<HostPattern>, SpecError>,
    pub(crate) rules: Vec<Rule<Backend>>,
    pub(crate) resolved_refs: Option<RouteCondition>,
    pub(crate) usage: Usage,
    pub(crate) external_auth: Vec<Arc<AccessPolicy>>,
    backends: Vec<CheckedBackend>,
    authorizers: Vec<CheckedBackend>,
    rule_policies: Vec<(Option<String>, RulePolicy)>,
}

fn check_backend(
    facts: &dyn ClusterFacts,
    policies: &BackendTlsPolicies<'_>,
    route: &RoutingObject,
    target: &Target,
    port: u16,
) -> Result<(), Cause> {
    let (key, service) = (&route.meta.key, &target.service);
    if service.namespace != key.namespace {
        let (to_group, to_kind) = match target.kind {
            TargetKind::Service => ("", "Service"),
            TargetKind::Import => (IMPORT_GROUP, "ServiceImport"),
        };
        let to = &ObjectName { namespace: service.namespace.to_string(), name: service.name.to_string() };
        let (from_kind, from_namespace) = (key.kind.as_str(), key.namespace.as_str());
        if !facts.is_granted(CrossNamespaceRef { from_kind, from_namespace, to_group, to_kind, to }) {
            let message = format!("No ReferenceGrant in {} permits the reference to {target}", to.namespace);
            return Err(Reason::RefNotPermitted.because(message));
        }
    }
    match facts.ports(target) {
        Some(ports) if ports.iter().any(|own| own.port == port && own.protocol == Protocol::Tcp) => {
            policies.check_supported(target, port)
        }
        Some(_) => Err(Reason::BackendNotFound.because(format!("{target} has no TCP port {port}"))),
        None => Err(Reason::BackendNotFound.because(format!("{target} does not exist"))),
    }
}

fn hostnames(route: &RoutingObject) -> Result<Vec<HostPattern>, SpecError> {
    route.content.as_ref().map_err(Clone::clone)?;
    if route.hostnames.is_empty() {
        return Ok(vec![HostPattern::ANY]);
    }
    ensure(route.meta.key.kind != ObjectKind::TcpRoute, "spec.hostnames", "is not a field of TCPRoute")?;
    ensure(
        route.hostnames.len() <= MAX_HOSTNAMES,
        "spec.hostnames",
        format!("may have at most {MAX_HOSTNAMES} names"),
    )?;
    let mut patterns = BTreeSet::new();
    for (at, name) in route.hostnames.iter().enumerate() {
        patterns.insert(
            HostPattern::parse(name)
                .map_err(|error| SpecError::new(format!("spec.hostnames[{at}]"), error))?,
        );
    }
    Ok(patterns.into_iter().collect())
}

impl ResolvedRoute {
    pub(crate) fn new(
        object: &Arc<RoutingObject>,
        facts: &dyn ClusterFacts,
        policies: &BackendTlsPolicies<'_>,
    ) -> Self {
        let resolve =
            |route: &RoutingObject, target: &Target, port: u16| -> Result<Backend, RouteCondition> {
                check_backend(facts, policies, route, target, port)
                    .map_err(|cause| cause.to_false(RESOLVED_REFS))?;
                let service = target.service.clone();
                Ok(match target.kind {
                    TargetKind::Service => {
                        Backend::Local { service, address: (Ipv4Addr::UNSPECIFIED, port).into() }
                    }
                    TargetKind::Import => Backend::Import { service, port, cluster: None },
                })
            };
        let check = |(target, port): (Target, u16)| CheckedBackend {
            result: check_backend(facts, policies, object, &target, port),
            target,
            port,
        };
        let (without_filters, external_auth) =
            take_external_auth(object, |target, port| resolve(object, target, port).map(drop));
        let (mut rules, resolved_refs) = resolve_rules(&without_filters, &resolve);
        let rule_policies = facts.rule_policies(&object.meta.key);
        for rule in &mut rules {
            rule.server_names = Vec::new();
            rule.matches.iter_mut().for_each(|matched| normalize_match(&mut matched.path));
            let of_rule = rule_policies.iter().filter(|(name, _)| name.is_some() && *name == rule.name);
            let of_route = rule_policies.iter().filter(|(name, _)| name.is_none());
            rule.policies = of_rule.chain(of_route).map(|(_, policy)| policy.clone()).collect();
        }
        let references = object.rules().iter().flat_map(Rule::all_backends);
        let references: BTreeSet<_> =
            references.filter_map(|to| Some((to.target.as_ref().ok()?, to.port))).collect();
        let backends = references.into_iter().map(|(target, port)| check((target.clone(), port)));
        ResolvedRoute {
            object: Arc::clone(object),
            hostnames: hostnames(object),
            usage: Usage::of(&rules),
            rules,
            resolved_refs: external_auth.unresolved.or(resolved_refs),
            external_auth: external_auth.policies,
            backends: backends.collect(),
            authorizers: authorizer_targets(object).map(check).collect(),
            rule_policies,
        }
    }

    /// Whether every backend still resolves as it did, and the TrafficPolicies are unchanged.
    pub(crate) fn is_current(&self, facts: &dyn ClusterFacts, policies: &BackendTlsPolicies<'_>) -> bool {
        self.rule_policies == facts.rule_policies(&self.object.meta.key)
            && self
                .backends
                .iter()
                .chain(&self.authorizers)
                .all(|old| check_backend(facts, policies, &self.object, &old.target, old.port) == old.result)
    }

    /// The backends and mirrors that exist and are permitted. One that a BackendTLSPolicy blocks is included, so that the policy gets a status.
    pub(crate) fn valid_backends(&self) -> impl Iterator<Item = &Target> {
        self.backends
            .iter()
            .filter(|backend| {
                matches!(backend.result, Ok(()) | Err(Cause { reason: Reason::UnsupportedProtocol, .. }))
            })
            .map(|backend| &backend.target)
    }
}
