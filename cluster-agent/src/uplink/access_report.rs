//! Reports to the servers which callers of this cluster's exports AccessPolicies deny, and which calls of local pods the
//! gateways refuse. Operators see this when they ask why a call fails.
//!
//! The report is computed by pure code. It names callers without call counts, so that the servers get an update only when
//! something changes.

use sealane_agent_model::catalog::{Catalog, Shard};
use sealane_agent_model::index::policy::Mode;
use sealane_agent_model::index::{Index, Policy};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::truncated_list::Few;
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How long a denied call is reported. After a policy is fixed, old denials should disappear soon.
const LATELY_MS: u64 = 3_600_000;
/// Each caller takes one line, and the servers store little per cluster.
const CALLERS: usize = 5;
/// Throttles the checks: proxies report constantly, and each check scans all exported endpoints.
const REST: Duration = Duration::from_secs(5);
/// A check also runs after this time without a change, so that old denials expire.
const LOOK: Duration = Duration::from_secs(60);

/// Report lines per service, the most important first.
pub type AccessLines = Vec<(ServiceKey, String)>;

/// The inputs and output of the access report.
#[derive(Debug)]
pub struct AccessLoop {
    /// The index of the cluster's objects.
    pub index: Arc<RwLock<Index>>,
    /// The catalog. It changes when policies do.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// This replica's proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The reports of other replicas' proxies.
    pub others: watch::Receiver<Vec<ProxyStatus>>,
    /// Publishes the report lines.
    pub told: watch::Sender<Arc<AccessLines>>,
}

/// Publishes the access report until stopped.
pub async fn keep_telling_access(mut access: AccessLoop, stop: CancellationToken) {
    loop {
        let lines = access.look(clock::now());
        watch_ext::tell(&access.told, Arc::new(lines));
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(LOOK) => {}
            () = watch_ext::next(&mut access.catalog) => {}
            () = watch_ext::next(&mut access.proxies) => {}
            () = watch_ext::next(&mut access.others) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(REST) => {}
        }
    }
}

impl AccessLoop {
    fn look(&mut self, now: Millis) -> AccessLines {
        let catalog = self.catalog.borrow_and_update().clone().unwrap_or_default();
        let calls = {
            let (proxies, others) = (self.proxies.borrow_and_update(), self.others.borrow_and_update());
            Calls::of(proxies.values().chain(others.iter()), now)
        };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        lines(&index, &catalog, &calls)
    }
}

/// A caller that matches no rule of a policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Caller {
    /// Whether it was allowed in audit mode. Denied callers sort first.
    passed: bool,
    /// Its SPIFFE ID, or the address of a plaintext caller.
    name: String,
}

/// Callers, each with the policies that it does not match.
type Callers = BTreeMap<Caller, BTreeSet<String>>;

/// The denials that proxies reported recently.
#[derive(Debug, Default)]
struct Calls {
    /// The denied callers by target service, as `namespace/name`.
    services: BTreeMap<String, Callers>,
    /// The denied callers by target pod, for calls that named no service.
    pods: BTreeMap<String, Callers>,
    /// Calls from pods without a proxy that gateways refused: one line per caller, by import.
    turned_away: BTreeMap<ServiceKey, BTreeSet<String>>,
}

impl Calls {
    fn of<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>, now: Millis) -> Self {
        let mut calls = Calls::default();
        for proxy in proxies {
            for judged in proxy.judged.iter().filter(|judged| now.since(Millis(judged.last_ms)) < LATELY_MS) {
                if let Some(reason) = &judged.reason {
                    let service =
                        judged.service.as_deref().and_then(|service| ServiceKey::parse(service).ok());
                    if let Some(service) = service {
                        let said = format!("a gateway refused {}: {reason}", judged.caller);
                        calls.turned_away.entry(service).or_default().insert(said);
                    }
                    continue;
                }
                let callers = match (&judged.service, &proxy.pod) {
                    (Some(service), _) if serves(proxy, service) => calls.services.entry(service.clone()),
                    (None, Some(pod)) => calls.pods.entry(pod.clone()),
                    _ => continue,
                };
                let caller = Caller { passed: judged.passed, name: judged.caller.clone() };
                callers.or_default().entry(caller).or_default().insert(judged.policy.clone());
            }
        }
        calls
    }

    fn turned_away(&self) -> AccessLines {
        let mut lines = AccessLines::new();
        for (service, said) in &self.turned_away {
            lines.extend(said.iter().take(CALLERS).map(|said| (service.clone(), said.clone())));
            if said.len() > CALLERS {
                let more = format!("gateways refused {} more callers", said.len() - CALLERS);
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
fn lines(index: &Index, catalog: &Catalog, calls: &Calls) -> AccessLines {
    let (mut callers, mut policies) = (calls.turned_away(), Vec::new());
    if index.policies.is_empty() {
        return callers;
    }
    for (service, shard) in catalog.shards.iter() {
        let found = Found::of(index, service, shard, calls);
        callers.extend(found.callers().into_iter().map(|said| (service.clone(), said)));
        policies.extend(found.policies().map(|said| (service.clone(), said)));
    }
    callers.extend(policies);
    callers
}

/// The policies and denied callers of one service.
struct Found<'a> {
    /// The policies that apply to any of its endpoints, by `namespace/name`.
    applying: BTreeMap<&'a str, &'a Policy>,
    callers: Callers,
}

impl<'a> Found<'a> {
    fn of(index: &'a Index, service: &ServiceKey, shard: &Shard, calls: &Calls) -> Self {
        let mut applying = BTreeMap::new();
        let mut callers = calls.services.get(&service.to_string()).cloned().unwrap_or_default();
        for backend in shard.backends.values() {
            let pod = backend.pod.as_ref();
            let namespace = pod.map_or(&service.namespace, |pod| &pod.namespace);
            let facts = pod.and_then(|pod| index.pods.get(pod));
            for (_, policy) in index.policies_of(namespace, facts) {
                applying.insert(policy.access.name.as_str(), policy);
            }
            if calls.pods.is_empty() {
                continue;
            }
            let plain = pod.and_then(|pod| calls.pods.get(&pod.to_string()));
            for (caller, policies) in plain.into_iter().flatten() {
                callers.entry(caller.clone()).or_default().extend(policies.iter().cloned());
            }
        }
        // Drop reports about policies that do not exist or no longer apply.
        callers.retain(|_, policies| {
            policies.retain(|policy| applying.contains_key(policy.as_str()));
            !policies.is_empty()
        });
        Found { applying, callers }
    }

    /// The lines for the callers that were denied, or would be.
    fn callers(&self) -> Vec<String> {
        let mut said: Vec<String> = self.callers.iter().take(CALLERS).map(caller).collect();
        if self.callers.len() > CALLERS {
            said.push(format!("and {} more callers", self.callers.len() - CALLERS));
        }
        said
    }

    /// The line that lists the policies; `None` if there are none.
    fn policies(&self) -> Option<String> {
        let all: Few = self.applying.iter().map(|(name, policy)| format!("{name}{}", mark(policy))).collect();
        (!all.is_empty()).then(|| format!("these AccessPolicies apply: {all}"))
    }
}

/// Describes whether a caller was denied or audited, and why.
fn caller((caller, policies): (&Caller, &BTreeSet<String>)) -> String {
    let Caller { passed, name } = caller;
    let policies: Few = policies.iter().collect();
    match (name.starts_with("spiffe://"), *passed) {
        (true, false) => format!("refused {name}: no rule of {policies} named it"),
        (true, true) => format!("allowed {name}, although no rule of {policies} named it (mode: Audit)"),
        (false, false) => format!("refused {name}: it sent plaintext (mtls: Strict in {policies})"),
        (false, true) => format!("allowed {name}, although it sent plaintext (mtls: Audit in {policies})"),
    }
}

/// A remark to show after a policy's name.
fn mark(policy: &Policy) -> &'static str {
    match (policy.flaws.is_empty(), policy.access.rules.is_empty(), policy.mtls) {
        (false, ..) => " (invalid, so it admits nobody)",
        (true, true, None) => " (no rules, so it denies no caller)",
        (true, true, Some(_)) => " (only for plaintext callers)",
        (true, false, _) if policy.access.mode == Mode::Audit => " (audit mode)",
        (true, false, _) => "",
    }
}

#[cfg(test)]
mod tests;
