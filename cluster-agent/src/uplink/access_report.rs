//! Reports to the servers which callers of this cluster's exports AccessPolicies deny, and which calls of local pods the
//! gateways refuse. Operators see this when they ask why a call fails.
//!
//! The report is computed by pure code. It names callers without call counts, so that the servers get an update only when
//! something changes.

use sealane_agent_model::catalog::{ExportShard, LocalCatalog};
use sealane_agent_model::index::{ClusterIndex, IndexedPolicy};
use sealane_agent_model::proxy_config::{DenialDetail, OutdatedProxies, ProxyStatus};
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use sealane_route::access::{AccessRule, PolicyMode, RuleOverlap};
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How long a denied call is reported. After a policy is fixed, old denials should disappear soon.
const RECENT_CALL_WINDOW_MS: u64 = 3_600_000;
/// Limit on the callers listed per service. Each caller takes up to two lines, and the federation servers store little text
/// per cluster.
const MAX_CALLERS_PER_SERVICE: usize = 5;
/// Minimum interval between rebuilds of the access report: proxies report constantly, and each rebuild scans all exported
/// endpoints.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The access report is rebuilt after this time even without a change, so that old denials expire.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Report lines per service, the most important first.
pub type AccessLines = Vec<(ServiceKey, String)>;

/// The inputs and output of the access report.
#[derive(Debug)]
pub struct AccessReporter {
    /// The index of the cluster's objects.
    pub index: Arc<RwLock<ClusterIndex>>,
    /// The cluster's catalog, which also changes when AccessPolicies do.
    pub catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    /// This replica's proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The reports of other replicas' proxies.
    pub others: watch::Receiver<Vec<ProxyStatus>>,
    /// Publishes the report lines.
    pub lines: watch::Sender<Arc<AccessLines>>,
}

/// Publishes the access report until stopped.
pub async fn run_access_reporter(mut access: AccessReporter, stop: CancellationToken) {
    loop {
        let lines = access.build_lines(clock::now());
        watch_ext::send_if_changed(&access.lines, Arc::new(lines));
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(RESYNC_INTERVAL) => {}
            () = watch_ext::next_change(&mut access.catalog) => {}
            () = watch_ext::next_change(&mut access.proxies) => {}
            () = watch_ext::next_change(&mut access.others) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(MIN_CHECK_INTERVAL) => {}
        }
    }
}

impl AccessReporter {
    fn build_lines(&mut self, now: Millis) -> AccessLines {
        let catalog = self.catalog.borrow_and_update().clone().unwrap_or_default();
        let calls = {
            let (proxies, others) = (self.proxies.borrow_and_update(), self.others.borrow_and_update());
            RecentDenials::of(proxies.values().chain(others.iter()), now)
        };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        lines(&index, &catalog, &calls)
    }
}

/// A caller that a policy refused, or would refuse.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct DeniedCaller {
    /// Whether audit mode let the caller through. Denied callers sort first.
    audited: bool,
    /// The caller's SPIFFE ID, or the address of a plaintext caller.
    name: String,
}

/// One policy's reason to refuse a caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PolicyDenial {
    policy: String,
    detail: DenialDetail,
}

/// Each caller's denials with their times, the newest first: a long line is truncated, and must keep the current cause.
type DeniedCallerMap = BTreeMap<DeniedCaller, BTreeSet<TimedDenial>>;
type TimedDenial = (Reverse<u64>, PolicyDenial);

/// The denials that proxies reported recently.
#[derive(Debug, Default)]
struct RecentDenials {
    /// The denied callers by target service, as `namespace/name`.
    services: BTreeMap<String, DeniedCallerMap>,
    /// The denied callers by target pod, for calls that named no service.
    pods: BTreeMap<String, DeniedCallerMap>,
    /// Calls from pods without a proxy that gateways refused: one line per caller, by import.
    gateway_refusals: BTreeMap<ServiceKey, BTreeSet<String>>,
    /// The proxies that deny every caller where a rule that they do not support is enforced.
    outdated: OutdatedProxies,
}

impl RecentDenials {
    fn of<'a>(proxies: impl Iterator<Item = &'a ProxyStatus> + Clone, now: Millis) -> Self {
        let mut calls =
            RecentDenials { outdated: OutdatedProxies::of(proxies.clone()), ..RecentDenials::default() };
        for proxy in proxies {
            for denied in
                proxy.judged.iter().filter(|denied| now.since(Millis(denied.last_ms)) < RECENT_CALL_WINDOW_MS)
            {
                if let Some(reason) = &denied.reason {
                    let service =
                        denied.service.as_deref().and_then(|service| ServiceKey::parse(service).ok());
                    if let Some(service) = service {
                        let line = format!("a gateway refused {}: {reason}", denied.caller);
                        calls.gateway_refusals.entry(service).or_default().insert(line);
                    }
                    continue;
                }
                let callers = match (&denied.service, &proxy.pod) {
                    (Some(service), _) if serves(proxy, service) => calls.services.entry(service.clone()),
                    (None, Some(pod)) => calls.pods.entry(pod.clone()),
                    _ => continue,
                };
                let caller = DeniedCaller { audited: denied.passed, name: denied.caller.clone() };
                let denial = PolicyDenial { policy: denied.policy.clone(), detail: denied.detail };
                callers.or_default().entry(caller).or_default().insert((Reverse(denied.last_ms), denial));
            }
        }
        calls
    }

    fn gateway_refusals(&self) -> AccessLines {
        let mut lines = AccessLines::new();
        for (service, line) in &self.gateway_refusals {
            lines.extend(
                line.iter().take(MAX_CALLERS_PER_SERVICE).map(|line| (service.clone(), line.clone())),
            );
            if line.len() > MAX_CALLERS_PER_SERVICE {
                let more = format!("gateways refused {} more callers", line.len() - MAX_CALLERS_PER_SERVICE);
                lines.push((service.clone(), more));
            }
        }
        lines
    }
}

/// Whether a proxy may report on a service. A sidecar may only for services of its pod's namespace.
fn serves(proxy: &ProxyStatus, service: &str) -> bool {
    match &proxy.pod {
        Some(pod) => pod.split('/').next() == service.split('/').next(),
        None => proxy.role == "gateway",
    }
}

/// All report lines. Denied callers come first, since they are what operators ask about.
fn lines(index: &ClusterIndex, catalog: &LocalCatalog, calls: &RecentDenials) -> AccessLines {
    let (mut callers, mut policies) = (calls.gateway_refusals(), Vec::new());
    if index.policies.is_empty() {
        return callers;
    }
    let service_ports = index.denied_service_ports();
    for (service, shard) in catalog.shards.iter() {
        let mistake = service_ports.iter().find(|found| found.service == *service);
        policies.extend(mistake.map(|found| (service.clone(), found.to_string())));
        let found = ServiceAccessSummary::of(index, service, shard, calls);
        callers.extend(found.callers().into_iter().map(|line| (service.clone(), line)));
        policies.extend(found.policies().into_iter().map(|line| (service.clone(), line)));
    }
    callers.extend(policies);
    callers
}

/// The policies and denied callers of one service.
struct ServiceAccessSummary<'a> {
    /// The AccessPolicies that apply to any of the service's endpoints, by `namespace/name`.
    applying: BTreeMap<String, &'a IndexedPolicy>,
    callers: DeniedCallerMap,
    /// The pods with an enforced rule whose proxy is too old for it.
    outdated: BTreeSet<String>,
}

impl<'a> ServiceAccessSummary<'a> {
    fn of(index: &'a ClusterIndex, service: &ServiceKey, shard: &ExportShard, calls: &RecentDenials) -> Self {
        let (mut applying, mut outdated) = (BTreeMap::new(), BTreeSet::new());
        let mut callers = calls.services.get(&service.to_string()).cloned().unwrap_or_default();
        for backend in shard.backends.values() {
            let pod = backend.pod.as_ref();
            let namespace = pod.map_or(&service.namespace, |pod| &pod.namespace);
            let facts = pod.and_then(|pod| index.pods.get(pod));
            let has_sidecar = backend.endpoint.inbound_port.is_some();
            for (key, policy) in index.policies_of(namespace, facts) {
                applying.insert(key, policy);
                let is_enforced = policy.mode() == Some(PolicyMode::Enforce);
                let refusing =
                    pod.filter(|pod| is_enforced && calls.outdated.cannot_enforce(policy, pod, has_sidecar));
                outdated.extend(refusing.map(ToString::to_string));
            }
            if calls.pods.is_empty() {
                continue;
            }
            let plain = pod.and_then(|pod| calls.pods.get(&pod.to_string()));
            for (caller, policies) in plain.into_iter().flatten() {
                callers.entry(caller.clone()).or_default().extend(policies.iter().cloned());
            }
        }
        let applying: BTreeMap<_, _> =
            applying.into_iter().map(|(key, policy)| (key.to_string(), policy)).collect();
        // Drop reported denials by AccessPolicies that do not exist or no longer apply to this service.
        callers.retain(|_, policies| {
            policies.retain(|(_, denial)| applying.contains_key(denial.policy.as_str()));
            !policies.is_empty()
        });
        ServiceAccessSummary { applying, callers, outdated }
    }

    /// One line for the caller's calls that a rule refused, and one for those that no allow rule matched.
    fn describe(&self, caller: &DeniedCaller, denials: &BTreeSet<TimedDenial>) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let distinct = denials.iter().map(|(_, denial)| denial).filter(|denial| seen.insert(*denial));
        let (unmatched, others): (Vec<_>, Vec<_>) = distinct.partition(|denial| denial.detail.is_unmatched());
        let policies: BTreeSet<&str> = unmatched.iter().map(|denial| denial.policy.as_str()).collect();
        let tables = policies.iter().filter_map(|name| self.applying.get(*name)?.access.as_deref());
        let has_http_allow =
            tables.flat_map(|access| &access.rules).any(|rule| rule.is_http() && !rule.is_deny());
        let mut lines = Vec::new();
        if !others.is_empty() {
            lines.push(describe_causes(caller, &others));
        }
        if has_http_allow {
            lines.push(describe_requests(caller, &policies));
        } else if !policies.is_empty() {
            lines.push(describe_caller(caller, &policies));
        }
        lines
    }

    /// The lines for the callers that were denied, or would be.
    fn callers(&self) -> Vec<String> {
        let listed = self.callers.iter().take(MAX_CALLERS_PER_SERVICE);
        let mut line: Vec<String> =
            listed.flat_map(|(caller, denials)| self.describe(caller, denials)).collect();
        if self.callers.len() > MAX_CALLERS_PER_SERVICE {
            line.push(format!("and {} more callers", self.callers.len() - MAX_CALLERS_PER_SERVICE));
        }
        if !self.outdated.is_empty() {
            let pods: TruncatedList = self.outdated.iter().collect();
            line.insert(
                0,
                format!("refused every caller: the proxies of {pods} are too old for their policies"),
            );
        }
        line
    }

    /// The lines that list the AccessPolicies that apply to the service, and the first rule that a broader one overlaps.
    fn policies(&self) -> Vec<String> {
        let all: TruncatedList =
            self.applying.iter().map(|(name, policy)| format!("{name}{}", policy_suffix(policy))).collect();
        let rules = || self.applying.values().filter_map(|policy| policy.access.as_deref());
        let overlap = rules().filter(|rules| rules.has_http_rules()).find_map(|own| match own.overlap(rules()) {
            RuleOverlap::Found { rule, other_policy, other_rule } => Some(format!(
                "spec.rules[{rule}] of {} does not limit callers that also match spec.rules[{other_rule}] of {other_policy}",
                own.name
            )),
            RuleOverlap::None | RuleOverlap::Unknown => None,
        });
        (!all.is_empty())
            .then(|| format!("these AccessPolicies apply: {all}"))
            .into_iter()
            .chain(overlap)
            .collect()
    }
}

/// Describes refusals by deny rules, token checks, authorizers and invalid policies.
fn describe_causes(caller: &DeniedCaller, denials: &[&PolicyDenial]) -> String {
    let causes: Vec<_> =
        denials.iter().map(|denial| format!("{} {}", denial.policy, denial.detail)).collect();
    let (name, causes) = (&caller.name, causes.join("; "));
    let plaintext = if name.starts_with("spiffe://") { "" } else { " (plaintext)" };
    match caller.audited {
        false => format!("refused calls of {name}{plaintext}: {causes}"),
        true => format!("would refuse calls of {name}{plaintext}: {causes} (Audit)"),
    }
}

/// Describes a caller that no `http` allow rule matched. Proxies do not report whether a connection or a request was denied.
fn describe_requests(caller: &DeniedCaller, policies: &BTreeSet<&str>) -> String {
    let (name, policies) = (&caller.name, policies.iter().collect::<TruncatedList>());
    let plaintext = if name.starts_with("spiffe://") { "" } else { " (plaintext)" };
    match caller.audited {
        false => format!("refused calls of {name}{plaintext}: no rule of {policies} allowed them"),
        true => format!("allowed calls of {name}{plaintext}, although no rule of {policies} did (Audit)"),
    }
}

/// Describes whether a caller was denied or audited, and why.
fn describe_caller(caller: &DeniedCaller, policies: &BTreeSet<&str>) -> String {
    let DeniedCaller { audited, name } = caller;
    let policies: TruncatedList = policies.iter().collect();
    match (name.starts_with("spiffe://"), *audited) {
        (true, false) => format!("refused {name}: no rule of {policies} named it"),
        (true, true) => format!("allowed {name}, although no rule of {policies} named it (mode: Audit)"),
        (false, false) => format!("refused {name}: it sent plaintext (mtls: Strict in {policies})"),
        (false, true) => format!("allowed {name}, although it sent plaintext (mtls: Audit in {policies})"),
    }
}

/// A remark to show after a policy's name, such as "(audit mode)".
fn policy_suffix(policy: &IndexedPolicy) -> &'static str {
    let access = policy.access.as_deref().filter(|access| access.mode == PolicyMode::Enforce);
    if access.is_some_and(|access| access.rules.contains(&AccessRule::deny_all())) {
        return " (invalid, so it refuses every caller)";
    }
    let only_denies = access.is_some_and(|access| !access.is_allowlist());
    match (policy.errors.is_empty(), policy.mode(), policy.mtls) {
        (false, ..) => " (invalid, so it admits nobody)",
        (true, None, None) => " (no rules, so it denies no caller)",
        (true, None, Some(_)) => " (only for plaintext callers)",
        (true, Some(PolicyMode::Audit), _) => " (audit mode)",
        (true, Some(PolicyMode::Enforce), _) if only_denies => " (only deny rules)",
        (true, Some(PolicyMode::Enforce), _) => "",
    }
}

#[cfg(test)]
mod tests;
