//! The findings about routes and TrafficPolicies. Those of a parent are computed with its tables, so only when it changes.

use super::coverage::RATE_LIMITED_CONDITION;
use super::federated::FEDERATED_CONDITION;
use super::parent::ParentRoutes;
use super::protocol_mismatch::PROTOCOL_CONDITION;
use super::reason::RouteReason;
use super::received::ReceivedEffect;
use super::{RouteTables, RoutingInputs, import_target};
use crate::index::RoutingObjects;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::model::service::Port;
use sealane_route::compile::{ParentStatus, RouteCondition};
use sealane_route::findings::{policy_findings, route_findings, spec_findings};
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, RoutingObject, SCOPE_ANNOTATION, Target};
use std::collections::BTreeSet;

impl RouteTables {
    /// The findings about the own and the received objects of one parent.
    #[must_use]
    pub fn findings_for(&self, parent: &Target) -> &[ConfigFinding] {
        self.parents.get(parent).map_or(&[], |routes| &routes.findings)
    }

    /// The findings about the own and the received objects with this key.
    #[must_use]
    pub fn findings(&self, key: &ObjectKey) -> Vec<ConfigFinding> {
        let (own, name) = (self.objects().get(key), key.to_string());
        let mut parents: BTreeSet<Target> =
            self.received(key).iter().map(|sent| import_target(&sent.service)).collect();
        parents.extend(own.iter().flat_map(|object| &object.parents).map(|parent| parent.target.clone()));
        let of_parents = parents.iter().flat_map(|parent| self.findings_for(parent));
        let of_parents = of_parents.filter(|finding| finding.object == name).cloned();
        of_parents.chain(own.into_iter().flat_map(|object| without_parent(self.objects(), object))).collect()
    }

    pub(super) fn all_findings(&self) -> impl Iterator<Item = ConfigFinding> {
        let of_parents = self.parents.values().flat_map(|routes| &routes.findings).cloned();
        of_parents.chain(self.objects().all().flat_map(|object| without_parent(self.objects(), object)))
    }
}

/// The findings about an object that has no valid parent, and so is never compiled.
fn without_parent(objects: &RoutingObjects, object: &RoutingObject) -> Vec<ConfigFinding> {
    if let Some(rejected) = objects.gateway_policy_condition(object).filter(|accepted| !accepted.is_true) {
        return Vec::from_iter(rejection(object, &[rejected]).finding());
    }
    let is_ours = object.meta.key.kind == ObjectKind::TrafficPolicy || !object.ignored_parents.is_empty();
    if is_ours && object.parents.is_empty() { spec_findings(object) } else { Vec::new() }
}

/// All findings of a compiled parent.
pub(super) fn of_parent(
    inputs: &RoutingInputs,
    parent: &Target,
    ports: &[Port],
    routes: &ParentRoutes,
) -> Vec<ConfigFinding> {
    let import = inputs.imports.get(&parent.service);
    let is_applied = |object: &&RoutingObject| {
        routes
            .received
            .iter()
            .any(|outcome| outcome.effects.get(&object.meta.key) == Some(&ReceivedEffect::Applied))
    };
    let sent = import.iter().flat_map(|import| &import.received).flat_map(|sent| sent.objects.iter());
    let mut objects: Vec<&RoutingObject> = sent.filter(is_applied).collect();
    let received: BTreeSet<String> = objects.iter().map(|object| object.meta.key.to_string()).collect();
    objects.extend(inputs.objects.of_parent(parent));

    let tables: Vec<_> = routes.tables().collect();
    let mut findings = policy_findings(&tables, ports);
    let is_exporter =
        |name: &str| import.is_some_and(|import| import.exporters.keys().any(|c| c.as_str() == name));
    findings.retain(|finding| finding.kind != FindingKind::UnknownCluster || !is_exporter(&finding.name));
    findings.extend(tables.iter().flat_map(|table| route_findings(table, &objects)));
    if let Some(outcome) = &routes.received {
        let owner = || Some(outcome.sender.clone());
        findings
            .iter_mut()
            .filter(|finding| received.contains(&finding.object))
            .for_each(|finding| finding.owner = owner());
        findings.extend(
            outcome.findings.iter().map(|finding| ConfigFinding { owner: owner(), ..finding.clone() }),
        );
    }
    findings.extend(
        unused_rate_limit(routes)
            .filter(|report| !received.contains(&report.object))
            .and_then(|report| report.finding()),
    );
    findings.extend(inputs.objects.of_parent(parent).flat_map(|object| of_object(object, &routes.statuses)));
    findings.iter_mut().for_each(|finding| finding.service = Some(parent.service.clone()));
    findings.sort();
    findings.dedup();
    findings
}

fn unused_rate_limit(routes: &ParentRoutes) -> Option<ObjectReport> {
    let policy = routes.table_for(None)?.routing.policy.as_ref()?;
    (policy.spec.rate_limit.is_some() && routes.rate_limit_policy.is_none()).then(|| {
        ObjectReport::new(
            &format!("TrafficPolicy {}", policy.name),
            "spec.rateLimit",
            ReportReason::RateLimitUnused,
            ReportEffect::NoRequestLimited,
            "has a rateLimit in a cluster that does not export its target".to_owned(),
        )
    })
}

/// The findings in an object's invalid fields and conditions. Unresolved backends are read from the tables instead, because a
/// condition names only the first, and not its share.
pub(super) fn of_object(object: &RoutingObject, statuses: &[ParentStatus]) -> Vec<ConfigFinding> {
    let (key, mut reports) = (&object.meta.key, Vec::new());
    for status in statuses.iter().filter(|status| status.object == *key && object.content.is_ok()) {
        match status.conditions.first() {
            Some(accepted) if !accepted.is_true => reports.push(rejection(object, &status.conditions)),
            _ => {
                reports.extend(status.conditions.iter().filter_map(|condition| of_condition(key, condition)))
            }
        }
    }
    spec_findings(object).into_iter().chain(reports.iter().filter_map(ObjectReport::finding)).collect()
}

fn parent_field(key: &ObjectKey) -> &'static str {
    if key.kind == ObjectKind::TrafficPolicy { "spec.targetRef" } else { "spec.parentRefs" }
}

fn rejection(object: &RoutingObject, conditions: &[RouteCondition]) -> ObjectReport {
    let (key, accepted) = (&object.meta.key, &conditions[0]);
    let is_conflicted = accepted.reason == RouteReason::Conflicted.as_str();
    let reason = if is_conflicted { ReportReason::Conflicted } else { ReportReason::NotAccepted };
    let effect = if conditions.iter().any(|condition| condition.kind == RATE_LIMITED_CONDITION) {
        ReportEffect::OnlyRateLimitApplies
    } else if object.parents.len() > 1 {
        ReportEffect::ParentIgnored
    } else {
        ReportEffect::ObjectIgnored
    };
    ObjectReport::new(&key.to_string(), parent_field(key), reason, effect, accepted.message.clone())
}

fn of_condition(key: &ObjectKey, condition: &RouteCondition) -> Option<ObjectReport> {
    use RouteReason::{NotExported, TooLarge, UnsupportedParent};
    let is_local =
        [NotExported, TooLarge, UnsupportedParent].map(RouteReason::as_str).contains(&condition.reason);
    match condition.kind {
        PROTOCOL_CONDITION => {
            let (reason, effect) = (ReportReason::ProtocolMismatch, ReportEffect::ParsedAsHttp);
            let message = "applies to a port that does not seem to be HTTP".to_owned();
            let report = ObjectReport::new(&key.to_string(), parent_field(key), reason, effect, message);
            Some(report.with_effect_subject(condition.message.clone()))
        }
        FEDERATED_CONDITION if is_local => Some(ObjectReport::new(
            &key.to_string(),
            &format!("metadata.annotations[{SCOPE_ANNOTATION}]"),
            ReportReason::NotFederated,
            ReportEffect::NotSentToOtherClusters,
            condition.message.clone(),
        )),
        _ => None,
    }
}

/// The finding for an object that some components are too old for. `message` names them.
pub(super) fn outdated(key: &ObjectKey, parent: &Target, message: &str) -> Option<ConfigFinding> {
    let (reason, effect) = (ReportReason::OutdatedComponents, ReportEffect::SomeCallersIgnore);
    let finding =
        ObjectReport::new(&key.to_string(), "spec", reason, effect, message.to_owned()).finding()?;
    Some(ConfigFinding { service: Some(parent.service.clone()), ..finding })
}
