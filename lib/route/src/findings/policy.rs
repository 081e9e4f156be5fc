//! The findings about the TrafficPolicy of a table.

use crate::compile::is_declared_opaque;
use crate::policy::{LOCAL_CLUSTER, RateLimit, TrafficPolicySpec};
use crate::table::{Backend, Routing, Rule};
use sealane_core::diagnostics::findings::ConfigFinding;
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::model::service::Port;
use sealane_core::text::name_list;

/// The findings about the policy that `tables` share. They are all tables of one parent, and `ports` are its ports.
///
/// Every cluster and region that the policy names gives a finding that [needs confirmation](ReportReason::UnconfirmedCluster).
#[must_use]
pub fn policy_findings(tables: &[&Routing], ports: &[Port]) -> Vec<ConfigFinding> {
    let Some(policy) = tables.iter().find_map(|table| table.policy.as_ref()) else { return Vec::new() };
    let routes =
        tables.iter().flat_map(|table| policy.http_ports.iter().filter_map(|port| table.ports.get(port)));
    let mut check = PolicyCheck {
        object: format!("TrafficPolicy {}", policy.name),
        spec: &policy.spec,
        rules: routes.flat_map(|routes| &routes.rules).collect(),
        reports: Vec::new(),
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
    check.reports.iter().filter_map(ObjectReport::finding).collect()
}

struct PolicyCheck<'a> {
    object: String,
    spec: &'a TrafficPolicySpec,
    /// The rules of the ports that the policy's settings for requests apply to.
    rules: Vec<&'a Rule<Backend>>,
    reports: Vec<ObjectReport>,
}

impl PolicyCheck<'_> {
    fn add(&mut self, field: &str, reason: ReportReason, effect: ReportEffect, message: String) {
        self.reports.push(ObjectReport::new(&self.object, field, reason, effect, message));
    }

    fn clusters(&mut self) {
        for (at, entry) in self.spec.clusters.iter().enumerate() {
            let (reason, name, message) = match (&entry.name, &entry.region) {
                (Some(name), _) if name != LOCAL_CLUSTER => (
                    ReportReason::UnconfirmedCluster,
                    name,
                    format!("names the cluster {name}, which is not in the federation"),
                ),
                (_, Some(name)) => (
                    ReportReason::UnconfirmedRegion,
                    name,
                    format!("names the region {name}, which no cluster is in"),
                ),
                _ => continue,
            };
            let effect = if entry.weight == Some(0) {
                ReportEffect::EntryDrainsNoCluster
            } else {
                ReportEffect::EntrySelectsNoEndpoint
            };
            let field = format!("spec.clusters[{at}]");
            let report = ObjectReport::new(&self.object, &field, reason, effect, message);
            self.reports.push(ObjectReport { name: Some(name.clone()), ..report });
        }
    }

    fn rate_limit(&mut self) {
        if let Some(RateLimit { requests_per_second: Some(total), per_caller: Some(each) }) =
            self.spec.rate_limit
            && each > total
        {
            let message =
                format!("allows each caller {each} requests a second, but all callers together only {total}");
            self.add(
                "spec.rateLimit.perCaller",
                ReportReason::ConflictingSettings,
                ReportEffect::CallerCanExhaustRateLimit,
                message,
            );
        }
    }

    fn faults(&mut self) {
        let Some(faults) = &self.spec.faults else { return };
        let exists = |name: &&str| self.rules.iter().any(|rule| rule.name.as_deref() == Some(*name));
        let (known, unknown): (Vec<&str>, Vec<&str>) =
            faults.rules.iter().map(String::as_str).partition(exists);
        if !unknown.is_empty() {
            let message = name_list(unknown);
            self.add("spec.faults.rules", ReportReason::UnknownRule, ReportEffect::NoFaultInjected, message);
            if known.is_empty() {
                return;
            }
        }
        let scope =
            if known.is_empty() { String::new() } else { format!(" of the rules {}", name_list(known)) };
        if let Some(abort) = faults.abort.as_ref().filter(|abort| abort.percent > 0) {
            let message =
                format!("injects the error {} into {} % of the requests{scope}", abort.status, abort.percent);
            self.add(
                "spec.faults.abort",
                ReportReason::FaultInjected,
                ReportEffect::RequestsAborted,
                message,
            );
        }
        if let Some(delay) =
            faults.delay.as_ref().filter(|d| d.percent > 0 && d.duration.non_zero().is_some())
        {
            let message = format!(
                "injects a delay of {} into {} % of the requests{scope}",
                delay.duration, delay.percent
            );
            self.add(
                "spec.faults.delay",
                ReportReason::FaultInjected,
                ReportEffect::RequestsDelayed,
                message,
            );
        }
    }

    fn retries(&mut self) {
        let Some(retries) = &self.spec.retries else { return };
        let has_codes = !retries.grpc_codes.is_empty();
        let mut of_rules = self.rules.iter().filter_map(|rule| rule.retry.as_ref());
        let wants_retries = has_codes || of_rules.any(|retry| retry.attempts != Some(0));
        if wants_retries && retries.budget_percent == 0 && retries.min_per_second == 0 {
            self.add(
                "spec.retries.budgetPercent",
                ReportReason::ConflictingSettings,
                ReportEffect::PolicyNeverRetries,
                "has a retry budget of 0".to_owned(),
            );
        } else if has_codes && retries.grpc_attempts == 0 {
            let message = "lists grpcCodes, but allows 0 further attempts";
            self.add(
                "spec.retries.grpcAttempts",
                ReportReason::ConflictingSettings,
                ReportEffect::GrpcCodesNotRetried,
                message.to_owned(),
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
                let message = format!(
                    "sets {name}, which needs HTTP, but its port is opaque TCP or has a TCPRoute or TLSRoute"
                );
                self.add(
                    &format!("spec.{name}"),
                    ReportReason::NeedsHttp,
                    ReportEffect::SettingIgnored,
                    message,
                );
            }
        }
    }
}
