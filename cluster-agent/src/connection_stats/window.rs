//! A one-minute sliding window of proxy stats, and the list of lost proxies.

use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::diagnostics::summary::{Experience, Failures, Proxy, ProxyRole, Tally, short};
use sealane_core::time::Millis;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The width of one stats bucket.
const STEP: u64 = 5_000;
/// How long stats are retained.
const MINUTE: u64 = 60_000;
/// How long a proxy that does not reconnect is reported as lost.
const MISSED: u64 = 600_000;
/// How long a proxy may take to reconnect, or to apply its configuration.
pub(super) const GRACE: u64 = 10_000;
const MOST_MISSED: usize = 1_000;
/// The error text for a proxy that stopped responding without closing its connection.
const SILENT: &str = "it stopped responding: it is hung or its network is down";

/// The proxies' recent stats and health. Time is in monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Window {
    /// The start time and connection counts of each bucket.
    steps: VecDeque<(u64, Tally)>,
    pub(super) failures: Failures,
    /// The version and certificate expiry that each proxy reported.
    told: BTreeMap<u64, (String, Millis)>,
    /// The pods of proxies that do not report one.
    pods: BTreeMap<u64, String>,
    proxies: BTreeMap<u64, Known>,
    lost: Vec<(u64, Known)>,
}

#[derive(Debug, Clone)]
struct Known {
    status: ProxyStatus,
    told: (String, Millis),
    /// The configuration version that is not applied yet, and when it was first seen as sent.
    awaited: Option<(u64, u64)>,
}

impl Window {
    /// Records the pod of a proxy that does not report one.
    pub fn runs_in(&mut self, proxy: u64, pod: String) {
        self.pods.insert(proxy, pod);
    }

    /// Records a disconnect. A tracked proxy counts as lost from now on.
    pub fn gone(&mut self, proxy: u64, now: u64) {
        self.told.remove(&proxy);
        self.pods.remove(&proxy);
        let known = self.proxies.remove(&proxy);
        self.lose(known, now);
    }

    /// Records a disconnect by timeout. This is an error, because a proxy that is replaced closes its connection.
    pub fn fell_silent(&mut self, proxy: u64, now: u64) {
        if let Some(known) = self.proxies.get_mut(&proxy) {
            SILENT.clone_into(&mut known.status.error);
        }
        self.gone(proxy, now);
    }

    fn lose(&mut self, known: impl IntoIterator<Item = Known>, now: u64) {
        self.lost.extend(known.into_iter().map(|known| (now, known)));
        let too_many = self.lost.len().saturating_sub(MOST_MISSED);
        self.lost.drain(..too_many);
    }

    /// Records a proxy's stats. Returns whether they contain a new failure.
    pub fn hear(&mut self, proxy: u64, said: &Experience, now: u64) -> bool {
        self.told.insert(proxy, (short(&said.version), said.not_after));
        self.forget(now);
        if self.steps.back().is_none_or(|(began, _)| now.saturating_sub(*began) >= STEP) {
            self.steps.push_back((now, Tally::default()));
        }
        if let Some((_, tally)) = self.steps.back_mut() {
            said.traffic.iter().for_each(|traffic| tally.add(traffic));
        }
        let mut is_new = false;
        for failure in &said.failures {
            is_new |= self.failures.add(failure, now);
        }
        is_new
    }

    /// Sets the connected proxies. Drops lost proxies whose pods were deleted.
    pub fn see(
        &mut self,
        proxies: &BTreeMap<u64, ProxyStatus>,
        has_ended: impl Fn(&ProxyStatus) -> bool,
        now: u64,
    ) {
        let mut before = std::mem::take(&mut self.proxies);
        for (id, status) in proxies {
            let awaited = before.remove(id).and_then(|known| known.awaited);
            let told = self.told.get(id).cloned().unwrap_or_default();
            let awaited = awaited.filter(|(version, _)| status.applied_version < *version).or_else(|| {
                (status.applied_version < status.sent_version).then_some((status.sent_version, now))
            });
            let pod = status.pod.as_ref().or_else(|| self.pods.get(id)).cloned();
            let status = ProxyStatus { pod, ..status.clone() };
            self.proxies.insert(*id, Known { status, told, awaited });
        }
        self.lose(before.into_values(), now);
        let here: BTreeSet<_> = self.proxies.values().map(|known| name(&known.status)).collect();
        self.lost.retain(|(since, known)| {
            let is_missed = now.saturating_sub(*since) < MISSED && !here.contains(&name(&known.status));
            is_missed && !has_ended(&known.status)
        });
    }

    /// The connection counters of the last minute.
    pub(super) fn traffic(&mut self, now: u64) -> Tally {
        self.forget(now);
        let mut sum = Tally::default();
        self.steps.iter().flat_map(|(_, tally)| tally.iter()).for_each(|traffic| sum.add(traffic));
        sum
    }

    /// The connected and lost proxies, as last seen.
    pub(super) fn proxies(&self, now: u64) -> Vec<Proxy> {
        let lost = self.lost.iter().map(|(since, known)| (known, Some(now.saturating_sub(*since))));
        let lost = lost.filter(|(_, ms)| ms.is_some_and(|ms| ms >= GRACE));
        let here = self.proxies.values().map(|known| (known, None));
        lost.chain(here).map(|(known, lost_ms)| known.told(lost_ms, now)).collect()
    }

    fn forget(&mut self, now: u64) {
        self.steps.retain(|(began, _)| now.saturating_sub(*began) < MINUTE);
    }
}

impl Known {
    fn told(&self, lost_ms: Option<u64>, now: u64) -> Proxy {
        let Known { status, told: (version, not_after), awaited } = self;
        let more = [&status.unreached, &status.uncaptured, &status.bypassed].into_iter().flatten();
        let errors: Vec<&str> = std::iter::once(&status.error).chain(more).map(String::as_str).collect();
        let error = errors.into_iter().filter(|error| !error.is_empty()).collect::<Vec<_>>().join("; ");
        Proxy {
            role: if status.role == "gateway" { ProxyRole::Gateway } else { ProxyRole::Sidecar },
            pod: short(status.pod.as_ref().unwrap_or(&status.spiffe_id)),
            version: version.clone(),
            lost_ms,
            revision: status.applied_revision.parse().unwrap_or_default(),
            behind: awaited.is_some_and(|(_, since)| now.saturating_sub(since) > GRACE),
            not_after: *not_after,
            error: short(&error),
        }
    }
}

/// The key that identifies a proxy across reconnects. All gateways of a cluster share one identity, so it includes their
/// address.
fn name(proxy: &ProxyStatus) -> (&str, &str) {
    match &proxy.pod {
        Some(pod) => (pod, ""),
        None if proxy.role == "gateway" => (&proxy.spiffe_id, &proxy.inbound_address),
        None => (&proxy.spiffe_id, ""),
    }
}
