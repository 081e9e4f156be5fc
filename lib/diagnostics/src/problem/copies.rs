//! Problems with the copies of a federation-wide route or TrafficPolicy in several exporters. Equal copies are no problem.

use super::context::DiagnosisContext;
use super::formatting::{list, quote_untrusted};
use super::grace::{GracePeriods, ROLLOUT_GRACE_PERIOD_MS, SUMMARY_GRACE_PERIOD_MS};
use super::{AffectedObject, Code, Problem, ProblemSeverity, limit};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::model::routing::FederatedObject;
use sealane_core::name::ServiceKey;
use sealane_core::state::{Cluster, Exporter, ServiceConfig};
use std::collections::BTreeSet;

/// One cluster's copy of an object.
type ObjectCopy<'a> = (&'a Cluster, &'a FederatedObject);

pub(super) fn find(context: &DiagnosisContext<'_>, grace: &mut GracePeriods) -> Vec<Problem> {
    let mut problems = Vec::new();
    for &service in &context.irregular_services {
        let config = context.facts.state.service_config(service);
        let Some(owner) = config.owner else { continue };
        let copies = ServiceCopies { context, service, config, owner };
        problems.extend(copies.differing(grace));
        problems.extend(copies.retained(grace));
    }
    limit::worst(problems)
}

/// Whether an agent's finding only says that its copy is not the owner's. [`find`] reports that, after the grace period.
pub(super) fn is_about_copy(
    context: &DiagnosisContext<'_>,
    grace: &mut GracePeriods,
    reporter: &Cluster,
    finding: &ConfigFinding,
) -> bool {
    let is_own_conflict = finding.kind == FindingKind::Conflicted && finding.owner.is_none();
    let Some(service) = finding.service.as_ref().filter(|_| is_own_conflict) else { return false };
    let (state, config) = (context.facts.state, context.facts.state.service_config(service));
    let own = state.exporter(service, reporter.id).into_iter().flat_map(|own| &own.spec.routing);
    let Some(object) = own.into_iter().find(|object| full_name(service, object) == finding.object) else {
        return false;
    };
    if config.owner.is_none_or(|owner| owner.cluster.id == reporter.id) {
        return false;
    }
    // A released agent refuses an equal copy too. A newer one reports a real conflict, or has not seen the owner's change yet.
    !config.includes(object)
        || context.has_released_agent(reporter)
        || grace
            .expired(("conflicted", reporter.id, service, &finding.object), SUMMARY_GRACE_PERIOD_MS)
            .is_none()
}

/// The object as findings name it, such as `HTTPRoute shop/cart`.
pub(super) fn full_name(service: &ServiceKey, object: &FederatedObject) -> String {
    format!("{} {}/{}", object.kind, service.namespace, object.name)
}

struct ServiceCopies<'a, 'b> {
    context: &'b DiagnosisContext<'a>,
    service: &'a ServiceKey,
    config: ServiceConfig<'a>,
    owner: Exporter<'a>,
}

impl<'a> ServiceCopies<'a, '_> {
    fn copies(&self, matches: impl Fn(Exporter<'a>, &FederatedObject) -> bool) -> Vec<ObjectCopy<'a>> {
        let exporters = self.context.facts.state.exporters(self.service);
        let all =
            exporters.flat_map(|exporter| exporter.spec.routing.iter().map(move |object| (exporter, object)));
        all.filter(|(exporter, object)| matches(*exporter, object))
            .map(|(exporter, object)| (exporter.cluster, object))
            .collect()
    }

    /// The copies that are not in force. Those of a silent cluster may have changed since.
    fn differing(&self, grace: &mut GracePeriods) -> Option<Problem> {
        let copies = self.copies(|exporter, object| !exporter.is_silent() && !self.config.includes(object));
        let (service, owner, other) = (self.service, &self.owner.cluster.name, &copies.first()?.0.name);
        let since = grace.expired(("differing", service, fingerprint(&copies)), ROLLOUT_GRACE_PERIOD_MS);
        let (objects, clusters) = self.describe(&copies);
        let transfer = format!("`sealane cluster transfer {owner} {other} --service {service}`");
        let affects = format!("all callers of {service}: the version in {clusters} has no effect");
        if self.owner.is_silent() {
            let message = format!(
                "a change of {objects} in {clusters} is waiting for {owner}, which owns the routes and policies of {service}, and whose agent is silent"
            );
            let next_step = format!(
                "start the agent of {owner}. To put the version of {other} into force now, run {transfer}"
            );
            return Some(Problem { since, ..self.problem(affects, message, next_step) });
        }
        since?;
        let message = format!(
            "{owner} owns the routes and policies of {service}, and has no equal copy of {objects} in {clusters}"
        );
        let mut next_step = format!(
            "apply the same version in {owner} and in {clusters}; `sealane routes {service}` and `sealane policies {service}` list the \
             copies. If {other} should decide, run {transfer}"
        );
        let involved = copies.iter().map(|(cluster, _)| *cluster).chain([self.owner.cluster]);
        let released: BTreeSet<_> = involved
            .filter(|cluster| self.context.has_released_agent(cluster))
            .map(|cluster| &cluster.name)
            .collect();
        if !released.is_empty() {
            next_step += &format!(
                ". If the files are equal, upgrade the agent of {}: before 0.5, an agent may send another text for the same file",
                list(released)
            );
        }
        Some(Problem { since, ..self.problem(affects, message, next_step) })
    }

    /// The objects that the owner does not send, and that other clusters' copies keep in force.
    fn retained(&self, grace: &mut GracePeriods) -> Option<Problem> {
        let retained = self.config.retained();
        if retained.is_empty() || self.is_successor_without_objects() {
            return None;
        }
        let copies = self.copies(|_, object| retained.iter().any(|other| other.is_copy_of(object)));
        let (service, owner) = (self.service, &self.owner.cluster.name);
        let since = grace.expired(("retained", service, fingerprint(&copies)), ROLLOUT_GRACE_PERIOD_MS)?;
        let (objects, clusters) = self.describe(&copies);
        let problem = self.problem(
            format!("all callers of {service}: {objects} still applies"),
            format!(
                "{owner} owns the routes and policies of {service}, and does not have {objects}. Only the copy in {clusters} keeps it in force"
            ),
            format!(
                "to keep it, apply it in {owner}. To end it, delete it in {clusters} too, or run \
                 `sealane cluster transfer {owner} {owner} --service {service}`"
            ),
        );
        Some(Problem { since: Some(since), ..problem })
    }

    /// Whether the owner only stands in for a cluster that has no export at present, and so has deleted nothing.
    fn is_successor_without_objects(&self) -> bool {
        let record = self.context.facts.state.ownership.get(self.service);
        let first = record.and_then(|record| record.precedence.first());
        self.owner.spec.routing.is_empty() && first.is_some_and(|id| *id != self.owner.cluster.id)
    }

    /// Lists the objects and their clusters.
    fn describe(&self, copies: &[ObjectCopy<'a>]) -> (String, String) {
        let objects = copies.iter().map(|(_, object)| quote_untrusted(&full_name(self.service, object)));
        let clusters = copies.iter().map(|(cluster, _)| &cluster.name);
        (list(BTreeSet::from_iter(objects)), list(BTreeSet::from_iter(clusters)))
    }

    fn problem(&self, affects: String, message: String, next_step: String) -> Problem {
        Problem {
            code: Code::CopiesDiffer,
            severity: ProblemSeverity::Warning,
            subject: AffectedObject::Service(self.service.clone(), None),
            since: None,
            affected_services: BTreeSet::new(),
            affects,
            message,
            next_step,
        }
    }
}

/// Changes whenever a rollout reaches another cluster, so that each step has its own grace period.
fn fingerprint<'a>(copies: &[ObjectCopy<'a>]) -> Vec<(u64, &'a str, &'a str)> {
    copies.iter().map(|(cluster, object)| (cluster.id.0, object.name.as_str(), &*object.spec)).collect()
}
