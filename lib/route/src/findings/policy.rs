//! The findings about the TrafficPolicy of a table.

use crate::compile::is_declared_opaque;
use crate::policy::{LOCAL_CLUSTER, RateLimit, TrafficPolicySpec};
use crate::table::{Backend, Routing, Rule};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::model::service::Port;
use sealane_core::text::name_list;

/// The findings about the policy that `tables` share. They are all tables of one parent, and `ports` are its ports.
///
/// Every cluster and region that the policy names gives a finding that [needs confirmation](FindingKind::needs_confirmation).
#[must_use]
pub fn policy_findings(tables: &[&Routing], ports: &[Port]) -> Vec<ConfigFinding> {
    let Some(policy) = tables.iter().find_map(|table| table.policy.as_ref()) else { return Vec::new() };
    let routes =
        tables.iter().flat_map(|table| policy.http_ports.iter().filter_map(|port| table.ports.get(port)));
    let mut check = PolicyCheck {
        object: format!("TrafficPolicy {}", policy.name),
        spec: &policy.spec,
        rules: routes.flat_map(|routes| &routes.rules).collect(),
        findings: Vec::new(),
    };
    check.clusters();
    check.rate_limit();
    let is_parsed = |port: &Port| {
        policy.http_ports.contains(&port.port)
            && !is_declared_opaque(port)
            && tables.iter().any(|table| table.declares_http(port.port))
    };
    if ports.iter().any(is_parsed) {
        check.faults();
        check.retries();
    } else {
        check.request_settings_without_http();
    }
    check.findings
}

struct PolicyCheck<'a> {
    object: String,
    spec: &'a TrafficPolicySpec,
    /// The rules of the ports that the policy's settings for requests apply to.
    rules: Vec<&'a Rule<Backend>>,
    findings: Vec<ConfigFinding>,
}

impl PolicyCheck<'_> {
    fn add(&mut self, kind: FindingKind, field: &str, cause: &str, effect: &str) {
        self.findings.push(ConfigFinding::new(kind, &self.object, field, cause, effect));
    }

    fn clusters(&mut self) {
        let effect = "this entry selects no endpoint, so its traffic goes to the other entries. Clusters that no entry names come last";
        for (at, entry) in self.spec.clusters.iter().enumerate() {
            let (kind, name, cause) = match (&entry.name, &entry.region) {
                (Some(name), _) if name != LOCAL_CLUSTER => (
                    FindingKind::UnknownCluster,
                    name,
                    format!("names the cluster {name}, which is not in the federation"),
                ),
                (_, Some(name)) => (
                    FindingKind::UnknownRegion,
                    name,
                    format!("names the region {name}, which no cluster is in"),
                ),
                _ => continue,
            };
            let effect = if entry.weight == Some(0) { "this entry drains no cluster" } else { effect };
            let field = format!("spec.clusters[{at}]");
            self.findings
                .push(ConfigFinding::new(kind, &self.object, &field, &cause, effect).with_name(name));
        }
    }

    fn rate_limit(&mut self) {
        if let Some(RateLimit { requests_per_second: Some(total), per_caller: Some(each) }) =
            self.spec.rate_limit
            && each > total
        {
            let cause =
                format!("allows each caller {each} requests a second, but all callers together only {total}");
            self.add(
                FindingKind::NoEffect,
                "spec.rateLimit.perCaller",
                &cause,
                "one caller can use up the whole limit",
            );
        }
    }

    fn faults(&mut self) {
        let Some(faults) = &self.spec.faults else { return };
        let exists = |name: &&str| self.rules.iter().any(|rule| rule.name.as_deref() == Some(*name));
        let (known, unknown): (Vec<&str>, Vec<&str>) =
            faults.rules.iter().map(String::as_str).partition(exists);
        if !unknown.is_empty() {
            let cause = format!("names rules that no route of its target has: {}", name_list(unknown));
            self.add(
                FindingKind::UnknownRule,
                "spec.faults.rules",
                &cause,
                "no fault is injected for these names",
            );
            if known.is_empty() {
                return;
            }
        }
        let scope =
            if known.is_empty() { String::new() } else { format!(" of the rules {}", name_list(known)) };
        if let Some(abort) = faults.abort.as_ref().filter(|abort| abort.percent > 0) {
            let cause =
                format!("injects the error {} into {} % of the requests{scope}", abort.status, abort.percent);
            let effect = "the caller's proxy answers these requests itself, and they reach no pod";
            self.add(FindingKind::FaultInjected, "spec.faults.abort", &cause, effect);
        }
        if let Some(delay) =
            faults.delay.as_ref().filter(|d| d.percent > 0 && d.duration.non_zero().is_some())
        {
            let cause = format!(
                "injects a delay of {} into {} % of the requests{scope}",
                delay.duration, delay.percent
            );
            let effect = "these requests wait in the caller's proxy before they are sent";
            self.add(FindingKind::FaultInjected, "spec.faults.delay", &cause, effect);
        }
    }

    fn retries(&mut self) {
        let Some(retries) = &self.spec.retries else { return };
        let has_codes = !retries.grpc_codes.is_empty();
        let mut of_rules = self.rules.iter().filter_map(|rule| rule.retry.as_ref());
        let wants_retries = has_codes || of_rules.any(|retry| retry.attempts != Some(0));
        if wants_retries && retries.budget_percent == 0 && retries.min_per_second == 0 {
            let effect = "the retries of routes and of grpcCodes never happen";
            self.add(FindingKind::NoEffect, "spec.retries.budgetPercent", "has a retry budget of 0", effect);
        } else if has_codes && retries.grpc_attempts == 0 {
            let cause = "lists grpcCodes, but allows 0 further attempts";
            self.add(
                FindingKind::NoEffect,
                "spec.retries.grpcAttempts",
                cause,
                "these statuses are not retried",
            );
        }
    }

    /// A rate limit is not among these settings, because the called proxy applies it.
    fn request_settings_without_http(&mut self) {
        let spec = self.spec;
        for (is_set, name) in [
            (spec.affinity.as_ref().is_some_and(|affinity| !affinity.client_address), "affinity"),
            (spec.retries.is_some(), "retries"),
            (spec.circuit_breaker.is_some(), "circuitBreaker"),
            (spec.faults.is_some(), "faults"),
        ] {
            if is_set {
                let cause = format!(
                    "sets {name}, which needs HTTP, but its port is opaque TCP or has a TCPRoute or TLSRoute"
                );
                self.add(
                    FindingKind::NoEffect,
                    &format!("spec.{name}"),
                    &cause,
                    "proxies relay the connections without this setting",
                );
            }
        }
    }
}
