//! Problems with `sealane.dev/require-policy`: exporters that are left out, and annotations that bind no other cluster.

use super::calls::{FailureImpact, FailureIndex};
use super::context::DiagnosisContext;
use super::formatting::{join_nonempty, list, quote_untrusted};
use super::grace::{GracePeriods, ROLLOUT_GRACE_PERIOD_MS};
use super::{AffectedObject, Code, Problem, ProblemSeverity, limit};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::model::service::REQUIRE_POLICY_ANNOTATION;
use sealane_core::name::ServiceKey;
use sealane_core::state::{Cluster, Exporter, ServiceConfig};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn find<'a>(
    context: &DiagnosisContext<'a>,
    calls: &mut FailureIndex<'a>,
    grace: &mut GracePeriods,
) -> Vec<Problem> {
    let (state, mut missing, mut unbinding) = (context.facts.state, Vec::new(), Vec::new());
    for &service in &context.irregular_services {
        let config = state.service_config(service);
        let mut left_out: BTreeMap<&str, Vec<&Cluster>> = BTreeMap::new();
        for Exporter { cluster, spec } in state.exporters(service) {
            let Some(policy) = spec.protection.missing_policy(config.required_policy()) else { continue };
            // A cluster that is lost or has no pods would get no calls anyway.
            let has_pods = state.shard(service, cluster.id).is_some_and(|shard| !shard.endpoints.is_empty());
            if has_pods && context.is_usable(cluster.id) {
                left_out.entry(policy).or_default().push(cluster);
            }
        }
        for (policy, clusters) in left_out {
            missing.push(LeftOut { context, service, config, policy, clusters }.problem(calls));
        }
        unbinding.extend(unbinding_annotation(context, grace, service, config));
    }
    [limit::worst(missing), limit::worst(unbinding)].concat()
}

/// The exporters of one service that lack the same policy.
struct LeftOut<'a, 'b> {
    context: &'b DiagnosisContext<'a>,
    service: &'a ServiceKey,
    config: ServiceConfig<'a>,
    policy: &'a str,
    clusters: Vec<&'a Cluster>,
}

impl<'a> LeftOut<'a, '_> {
    fn problem(&self, calls: &mut FailureIndex<'a>) -> Problem {
        let (context, service, policy) = (self.context, self.service, quote_untrusted(self.policy));
        let names = list(self.clusters.iter().map(|cluster| &cluster.name));
        let serving = context.facts.state.exporters(service).map(|exporter| exporter.cluster);
        let serving = list(
            serving
                .filter(|cluster| context.is_usable(cluster.id) && context.can_serve(service, cluster.id))
                .map(|cluster| &cluster.name),
        );
        let impact = self.take_failures(calls, serving.is_empty());
        let (severity, calls_go) = match serving.is_empty() {
            true => {
                (ProblemSeverity::Error, format!("all callers of {service}: no other exporter can serve it"))
            }
            false => (
                ProblemSeverity::Warning,
                format!("{names} gets no calls to {service}, also in a failover. They go to {serving}"),
            ),
        };
        let (released, current): (Vec<&Cluster>, Vec<&Cluster>) =
            self.clusters.iter().copied().partition(|cluster| context.has_released_agent(cluster));
        let [released, current] =
            [released, current].map(|some| list(some.into_iter().map(|cluster| &cluster.name)));
        let (mut causes, mut fixes) = (Vec::new(), Vec::new());
        if !current.is_empty() {
            causes.push(format!(
                "{current} has no valid one in Enforce mode that selects all pods of the Service"
            ));
            fixes.push(format!("apply the AccessPolicy {}/{policy} in {current}; `sealane policies {service}` shows its conditions", service.namespace));
        }
        if !released.is_empty() {
            causes.push(format!("the agent of {released} is older than 0.5, and cannot report its policies"));
            fixes.push(format!("upgrade the agent of {released}"));
        }
        let (required_by, way_out) = self.requirement();
        let only = self.clusters.first().filter(|_| self.clusters.len() == 1);
        Problem {
            code: Code::PolicyMissing,
            severity,
            subject: AffectedObject::Service(service.clone(), only.map(|cluster| cluster.name.clone())),
            since: impact.since,
            affected_services: BTreeSet::new(),
            affects: join_nonempty([impact.describe(), calls_go]),
            message: format!(
                "{required_by} requires the AccessPolicy {policy} for {service}, but {}",
                causes.join("; ")
            ),
            next_step: format!("{}. To end the requirement instead, {way_out}", fixes.join(". Also ")),
        }
    }

    /// The calls that found no endpoint, and those that reached a left-out cluster with an older view.
    fn take_failures(&self, calls: &mut FailureIndex<'a>, is_unserved: bool) -> FailureImpact<'a> {
        calls.take_of(self.service, |call| {
            let is_there = self.clusters.iter().any(|cluster| call.called() == Some(&cluster.name));
            (is_unserved || is_there)
                && matches!(
                    call.failure.reason,
                    CallFailureReason::NoHealthyUpstream | CallFailureReason::PeerRefused
                )
        })
    }

    /// Who requires the policy, and how to end that.
    fn requirement(&self) -> (String, String) {
        let (state, service) = (self.context.facts.state, self.service);
        let names_it = |exporter: &Exporter<'_>| {
            exporter.spec.protection.required_policy.as_deref() == Some(self.policy)
        };
        let annotated: Vec<Exporter<'_>> = state.exporters(service).filter(names_it).collect();
        let names = list(annotated.iter().map(|exporter| &exporter.cluster.name));
        let mut steps = Vec::new();
        if !annotated.is_empty() {
            steps.push(format!("remove `{REQUIRE_POLICY_ANNOTATION}` from the ServiceExport in {names}"));
        }
        let setter = self.config.requirement().filter(|(policy, _)| *policy == self.policy);
        let Some(setter) = setter.and_then(|(_, id)| self.context.cluster(id)) else {
            return (names, steps.concat());
        };
        let name = &setter.name;
        let required_by = match state.exporter(service, setter.id) {
            None => {
                steps.push(format!(
                    "let {name} export the service again without the annotation, or run `sealane cluster remove {name}`: the \
                     requirement outlives its export"
                ));
                format!("{name}, which no longer exports it,")
            }
            Some(exporter) if !names_it(&exporter) => names,
            Some(exporter) => {
                let other = self.clusters.iter().find(|cluster| cluster.id != setter.id);
                steps.extend(other.filter(|_| exporter.is_silent()).map(|other| {
                    format!("while the agent of {name} is silent, run `sealane cluster transfer {name} {} --service {service}`", other.name)
                }));
                name.to_string()
            }
        };
        (required_by, steps.join("; "))
    }
}

/// Only the owner's annotation binds other clusters. It is a notice while a rollout may be on its way to the owner.
fn unbinding_annotation(
    context: &DiagnosisContext<'_>,
    grace: &mut GracePeriods,
    service: &ServiceKey,
    config: ServiceConfig<'_>,
) -> Option<Problem> {
    let (mut policies, mut clusters) = (BTreeSet::new(), BTreeSet::new());
    for Exporter { cluster, spec } in
        context.facts.state.exporters(service).filter(|exporter| !exporter.is_silent())
    {
        if let Some(policy) =
            spec.protection.required_policy.as_deref().filter(|own| config.required_policy() != Some(*own))
        {
            policies.insert(policy);
            clusters.insert(&cluster.name);
        }
    }
    let (first, owner) = (*clusters.first()?, &config.owner?.cluster.name);
    let since = grace.expired(("unbinding", service, &policies), ROLLOUT_GRACE_PERIOD_MS);
    let (names, policies) = (list(&clusters), list(policies.into_iter().map(quote_untrusted)));
    Some(Problem {
        code: Code::ConfigIneffective,
        severity: if since.is_some() { ProblemSeverity::Warning } else { ProblemSeverity::Notice },
        subject: AffectedObject::Service(service.clone(), (clusters.len() == 1).then(|| first.clone())),
        since,
        affected_services: BTreeSet::new(),
        affects: format!("other exporters serve {service} without the AccessPolicy {policies}"),
        message: format!(
            "{REQUIRE_POLICY_ANNOTATION}: {policies} in {names} binds no other cluster, because {owner} owns {service} and does not require it"
        ),
        next_step: format!(
            "add the annotation to the ServiceExport in {owner}, or run `sealane cluster transfer {owner} {first} --service {service}`"
        ),
    })
}
