//! The findings about the rules of a table.

use super::shadowing::shadowing_rules;
use crate::describe::percent;
use crate::kind::ObjectKind;
use crate::object::{ObjectKey, RoutingObject};
use crate::table::{Backend, Routing, Rule};
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use std::collections::BTreeMap;

/// A rule in a table.
struct CompiledRule<'a> {
    rule: &'a Rule<Backend>,
    /// A rule that takes its traffic, if it gets none on any port.
    winner: Option<&'a Rule<Backend>>,
}

/// The findings about those of `objects` that have rules in `routing`. Of objects with the same key, the first counts.
#[must_use]
pub fn route_findings(routing: &Routing, objects: &[&RoutingObject]) -> Vec<ConfigFinding> {
    let mut routes: BTreeMap<_, BTreeMap<usize, CompiledRule<'_>>> = BTreeMap::new();
    for port in routing.ports.values() {
        for (rule, winner) in port.rules.iter().zip(shadowing_rules(port)) {
            let winner = winner.map(|position| &port.rules[position]);
            let rules = routes.entry((port.kind, rule.route.as_str())).or_default();
            let compiled = rules.entry(rule.index).or_insert(CompiledRule { rule, winner });
            compiled.winner = compiled.winner.and(winner);
        }
    }
    let mut reports = Vec::new();
    for object in objects {
        let key = &object.meta.key;
        let rules = object.rules().first().and_then(|rule| routes.remove(&(key.kind, rule.route.as_str())));
        let Some(rules) = rules else { continue };
        let all_winners: Option<Vec<_>> = rules.values().map(|compiled| compiled.winner).collect();
        if let Some(winner) =
            all_winners.iter().flatten().find(|winner| winner.route != object.rules()[0].route)
        {
            reports.push(shadowed(key, None, winner));
            continue;
        }
        for CompiledRule { rule, winner } in rules.into_values() {
            match winner {
                Some(winner) => reports.push(shadowed(key, Some(rule), winner)),
                None => reports.extend(RuleCheck { object, rule }.reports()),
            }
        }
    }
    reports.iter().filter_map(ObjectReport::finding).collect()
}

fn traffic_unit(route: &ObjectKey) -> &'static str {
    if route.kind.is_http() { "request" } else { "connection" }
}

/// The report about one shadowed rule, or about the whole route.
fn shadowed(route: &ObjectKey, rule: Option<&Rule<Backend>>, winner: &Rule<Backend>) -> ObjectReport {
    let (unit, other) = (traffic_unit(route), format!("{} {}", route.kind.as_str(), winner.route));
    let why =
        format!("spec.rules[{}] of {other} matches the same {unit}s and takes precedence", winner.index);
    let effect = match route.kind.is_http() {
        true => ReportEffect::RequestsGoToOtherRule,
        false => ReportEffect::ConnectionsGoToOtherRule,
    };
    let (field, reason, message) = match rule {
        None => {
            ("spec.rules".to_owned(), ReportReason::RouteShadowed, format!("gets no {unit}, because {why}"))
        }
        Some(rule) => {
            let field = format!("spec.rules[{}]", rule.index);
            let message = format!("gets no {unit} for {field}, because {why}");
            (field, ReportReason::RuleShadowed, message)
        }
    };
    ObjectReport::new(&route.to_string(), &field, reason, effect, message).with_effect_subject(other)
}

/// Checks one rule that gets traffic.
struct RuleCheck<'a> {
    object: &'a RoutingObject,
    rule: &'a Rule<Backend>,
}

impl RuleCheck<'_> {
    fn reports(&self) -> Vec<ObjectReport> {
        let rule = self.rule;
        if let Some(error) = &rule.filters.error {
            return vec![self.failure("filters", ReportReason::UnusableFilter, "all", error.to_string())];
        }
        if rule.filters.redirect.is_some() {
            return Vec::new();
        }
        if rule.pick_backend(0).is_none() {
            let message = "has a rule without a backend whose weight is above 0".to_owned();
            return vec![self.failure("backendRefs", ReportReason::NoBackend, "all", message)];
        }
        let backends = (0..rule.backends.len()).filter_map(|at| self.backend(at));
        backends.chain(self.mirrors()).chain(self.retry()).collect()
    }

    fn report(
        &self,
        field: &str,
        reason: ReportReason,
        effect: ReportEffect,
        message: String,
    ) -> ObjectReport {
        let field = format!("spec.rules[{}].{field}", self.rule.index);
        ObjectReport::new(&self.object.meta.key.to_string(), &field, reason, effect, message)
    }

    /// The report about a share of the rule's traffic that a proxy cannot forward.
    fn failure(&self, field: &str, reason: ReportReason, share: &str, message: String) -> ObjectReport {
        let key = &self.object.meta.key;
        let effect = match key.kind {
            ObjectKind::HttpRoute => ReportEffect::RequestsGet500,
            ObjectKind::GrpcRoute => ReportEffect::RequestsGetUnavailable,
            _ => ReportEffect::ConnectionsClosed,
        };
        let traffic =
            format!("{share} of the {}s that match spec.rules[{}]", traffic_unit(key), self.rule.index);
        self.report(field, reason, effect, message).with_effect_subject(traffic)
    }

    fn backend(&self, at: usize) -> Option<ObjectReport> {
        let (weighted, field) = (&self.rule.backends[at], format!("backendRefs[{at}]"));
        let share = percent(self.rule.share_of(weighted));
        let Backend::Invalid(why) = &weighted.backend else {
            let error = weighted.filters.error.as_ref().filter(|_| weighted.weight > 0)?;
            return Some(self.failure(&field, ReportReason::UnusableFilter, &share, error.to_string()));
        };
        let message = why.to_string();
        let report = match weighted.weight {
            0 => self.report(
                &field,
                ReportReason::UnneededBackendUnusable,
                ReportEffect::BackendHasNoWeight,
                message,
            ),
            _ => self.failure(&field, ReportReason::UnusableBackend, &share, message),
        };
        let written = self.object.rules().iter().find(|written| written.index == self.rule.index);
        let target = written.and_then(|rule| rule.backends.get(at)?.backend.target.as_ref().ok());
        Some(ObjectReport { name: target.map(|target| target.service.to_string()), ..report })
    }

    fn mirrors(&self) -> Vec<ObjectReport> {
        let written = self.object.rules().iter().filter(|written| written.index == self.rule.index);
        let written = written.flat_map(Rule::all_filters).flat_map(|filters| &filters.mirrors);
        let mut reports = Vec::new();
        for (mirror, written) in self.rule.all_filters().flat_map(|filters| &filters.mirrors).zip(written) {
            let Backend::Invalid(why) = &mirror.backend else { continue };
            let report = self.report(
                "filters",
                ReportReason::UnusableMirror,
                ReportEffect::MirrorGetsNoCopies,
                why.to_string(),
            );
            let name = written.backend.target.as_ref().ok().map(|target| target.service.to_string());
            reports.push(ObjectReport { name, ..report });
        }
        reports
    }

    fn retry(&self) -> Option<ObjectReport> {
        let (backoff, timeout) =
            (self.rule.retry.as_ref()?.backoff.as_ref()?, self.rule.timeouts.request.as_ref()?);
        let message = format!("waits {backoff} before a retry, but its request timeout is {timeout}");
        (backoff.non_zero()? >= timeout.non_zero()?).then(|| {
            self.report(
                "retry.backoff",
                ReportReason::ConflictingSettings,
                ReportEffect::RuleNeverRetries,
                message,
            )
        })
    }
}
