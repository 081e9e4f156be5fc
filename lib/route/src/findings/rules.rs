//! The findings about the rules of a table.

use super::shadowing::shadowing_rules;
use crate::describe::percent;
use crate::kind::ObjectKind;
use crate::object::{ObjectKey, RoutingObject};
use crate::table::{Backend, Routing, Rule};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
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
    let mut findings = Vec::new();
    for object in objects {
        let key = &object.meta.key;
        let rules = object.rules().first().and_then(|rule| routes.remove(&(key.kind, rule.route.as_str())));
        let Some(rules) = rules else { continue };
        let all_winners: Option<Vec<_>> = rules.values().map(|compiled| compiled.winner).collect();
        if let Some(winner) =
            all_winners.iter().flatten().find(|winner| winner.route != object.rules()[0].route)
        {
            findings.push(shadowed(key, None, winner));
            continue;
        }
        for CompiledRule { rule, winner } in rules.into_values() {
            match winner {
                Some(winner) => findings.push(shadowed(key, Some(rule), winner)),
                None => findings.extend(RuleCheck { object, rule }.findings()),
            }
        }
    }
    findings
}

fn traffic_unit(route: &ObjectKey) -> &'static str {
    if route.kind.is_http() { "request" } else { "connection" }
}

/// The finding for one shadowed rule, or for the whole route.
fn shadowed(route: &ObjectKey, rule: Option<&Rule<Backend>>, winner: &Rule<Backend>) -> ConfigFinding {
    let (unit, other) = (traffic_unit(route), format!("{} {}", route.kind.as_str(), winner.route));
    let reason =
        format!("spec.rules[{}] of {other} matches the same {unit}s and takes precedence", winner.index);
    let effect = format!("these {unit}s go where that rule of {other} sends them");
    let Some(rule) = rule else {
        let cause = format!("gets no {unit}, because {reason}");
        return ConfigFinding::new(FindingKind::Shadowed, route, "spec.rules", &cause, &effect);
    };
    let field = format!("spec.rules[{}]", rule.index);
    let cause = format!("gets no {unit} for {field}, because {reason}");
    ConfigFinding::new(FindingKind::NoEffect, route, &field, &cause, &effect)
}

/// Checks one rule that gets traffic.
struct RuleCheck<'a> {
    object: &'a RoutingObject,
    rule: &'a Rule<Backend>,
}

impl RuleCheck<'_> {
    fn findings(&self) -> Vec<ConfigFinding> {
        let (rule, all) = (self.rule, self.failure("all"));
        if let Some(error) = &rule.filters.error {
            return vec![self.unusable_filter("filters", error, &all)];
        }
        if rule.filters.redirect.is_some() {
            return Vec::new();
        }
        if rule.pick_backend(0).is_none() {
            let cause = "has a rule without a backend whose weight is above 0";
            return vec![self.finding(FindingKind::RuleFails, "backendRefs", cause, &all)];
        }
        let backends = (0..rule.backends.len()).filter_map(|at| self.backend(at));
        backends.chain(self.mirrors()).chain(self.retry()).collect()
    }

    fn finding(&self, kind: FindingKind, field: &str, cause: &str, effect: &str) -> ConfigFinding {
        let field = format!("spec.rules[{}].{field}", self.rule.index);
        ConfigFinding::new(kind, &self.object.meta.key, &field, cause, effect)
    }

    fn unusable_filter(&self, field: &str, error: &str, effect: &str) -> ConfigFinding {
        self.finding(FindingKind::RuleFails, field, &format!("has a filter that cannot run: {error}"), effect)
    }

    /// What a proxy does with the share of the rule's traffic that it cannot forward.
    fn failure(&self, share: &str) -> String {
        let key = &self.object.meta.key;
        let result = match key.kind {
            ObjectKind::HttpRoute => "get 500 from the caller's proxy",
            ObjectKind::GrpcRoute => "get UNAVAILABLE from the caller's proxy",
            _ => "are closed by the caller's proxy",
        };
        format!("{share} of the {}s that match spec.rules[{}] {result}", traffic_unit(key), self.rule.index)
    }

    fn backend(&self, at: usize) -> Option<ConfigFinding> {
        let (weighted, field) = (&self.rule.backends[at], format!("backendRefs[{at}]"));
        let effect = self.failure(&percent(self.rule.share_of(weighted)));
        let Backend::Invalid(reason) = &weighted.backend else {
            let error = weighted.filters.error.as_ref().filter(|_| weighted.weight > 0)?;
            return Some(self.unusable_filter(&field, error, &effect));
        };
        let (kind, effect) = match weighted.weight {
            0 => (FindingKind::Unused, "nothing fails while the weight of this backend is 0"),
            _ => (FindingKind::MissingBackend, effect.as_str()),
        };
        let written = self.object.rules().iter().find(|written| written.index == self.rule.index);
        let target = written.and_then(|rule| rule.backends.get(at)?.backend.target.as_ref().ok());
        let name = target.map(|target| target.service.to_string()).unwrap_or_default();
        Some(
            self.finding(kind, &field, &format!("has a backend that cannot be used: {reason}"), effect)
                .with_name(&name),
        )
    }

    fn mirrors(&self) -> Vec<ConfigFinding> {
        let written = self.object.rules().iter().filter(|written| written.index == self.rule.index);
        let written = written.flat_map(Rule::all_filters).flat_map(|filters| &filters.mirrors);
        let mut findings = Vec::new();
        for (mirror, written) in self.rule.all_filters().flat_map(|filters| &filters.mirrors).zip(written) {
            let Backend::Invalid(reason) = &mirror.backend else { continue };
            let cause = format!("has a mirror that cannot be used: {reason}");
            let effect = "the mirror gets no copies, and the requests themselves are not affected";
            let name = written.backend.target.as_ref().map(|target| target.service.to_string());
            findings.push(
                self.finding(FindingKind::NoEffect, "filters", &cause, effect)
                    .with_name(&name.unwrap_or_default()),
            );
        }
        findings
    }

    fn retry(&self) -> Option<ConfigFinding> {
        let (backoff, timeout) =
            (self.rule.retry.as_ref()?.backoff.as_ref()?, self.rule.timeouts.request.as_ref()?);
        let cause = format!("waits {backoff} before a retry, but its request timeout is {timeout}");
        (backoff.non_zero()? >= timeout.non_zero()?).then(|| {
            self.finding(FindingKind::NoEffect, "retry.backoff", &cause, "the rule's retries never happen")
        })
    }
}
