//! Connection stats of this replica's proxies. Each proxy reports its counters every five seconds, and the agent summarizes
//! them for the server it is connected to.
//!
//! [`StatsWindow`] and [`summarize`] are pure. Invariant: stats never influence the proxy configuration.

mod summary;
mod window;

pub use summary::{Besides, sum_up};
pub use window::Window;

use crate::dns::DnsMetrics;
use crate::monotonic::now_ms;
use sealane_agent_model::index::Index;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::view::Held;
use sealane_agent_source::Reading;
use sealane_core::diagnostics::summary::{Experience, Failure, Side, SidecarFault, Summary, Totals, short};
use sealane_core::name::{Namespace, NetworkName, PodKey};
use sealane_proto::Wire;
use sealane_proto::summary::v1 as wire;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

/// How often a summary is sent.
const EVERY: Duration = Duration::from_secs(10);
/// How soon a summary is sent after a new failure. Manifest errors wait as long, because a half-written file has transient
/// ones.
const SOON: Duration = Duration::from_secs(1);

/// Collects the proxies' recent stats. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct Experiences {
    window: Arc<Mutex<Window>>,
    /// The totals since process start, for metrics.
    totals: Arc<Mutex<Totals>>,
    /// Incremented when a new failure appears.
    began: watch::Sender<u64>,
    /// The result of the last sidecar audit.
    sidecar_faults: watch::Sender<Vec<SidecarFault>>,
}

impl Experiences {
    fn window(&self) -> MutexGuard<'_, Window> {
        // Ignore lock poisoning: after a panic, at most one report is missing.
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the pod of a proxy that does not report one.
    pub(crate) fn runs_in(&self, proxy: u64, pod: String) {
        self.window().runs_in(proxy, pod);
    }

    /// Records that a proxy has disconnected.
    pub(crate) fn gone(&self, proxy: u64) {
        self.window().gone(proxy, now_ms());
    }

    /// Records that a proxy stopped responding, and schedules a summary for the end of its grace period.
    pub(crate) fn fell_silent(&self, proxy: u64) {
        self.window().fell_silent(proxy, now_ms());
        let began = self.began.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(window::GRACE)).await;
            began.send_modify(|count| *count += 1);
        });
    }

    /// Sets the sidecar faults that the next summaries report.
    pub(crate) fn set_sidecar_faults(&self, faults: Vec<SidecarFault>) {
        self.sidecar_faults.send_replace(faults);
    }

    /// The totals since process start.
    pub(crate) fn totals(&self) -> Arc<Mutex<Totals>> {
        Arc::clone(&self.totals)
    }

    fn count(&self, said: &Experience) {
        let mut totals = self.totals.lock().unwrap_or_else(PoisonError::into_inner);
        said.traffic.iter().for_each(|traffic| totals.add(traffic));
        said.failures.iter().for_each(|failure| totals.failed(failure));
    }

    /// Records a proxy's stats. `index` resolves addresses to pods.
    pub(crate) fn hear(&self, proxy: u64, said: wire::Experience, index: &RwLock<Index>) {
        match Experience::from_wire(said) {
            Ok(mut said) => {
                self.count(&said);
                name_pods(&mut said.failures, &index.read().unwrap_or_else(PoisonError::into_inner));
                if self.window().hear(proxy, &said, now_ms()) {
                    self.began.send_modify(|count| *count += 1);
                }
            }
            Err(error) => tracing::debug!(proxy, %error, "ignoring invalid stats from a proxy"),
        }
    }
}

/// Adds the pod name to the address of each inbound failure, since a proxy knows only the address.
fn name_pods(failures: &mut [Failure], index: &Index) {
    for failure in failures.iter_mut().filter(|failure| failure.side == Side::Called) {
        let Ok(address) = failure.place.parse::<SocketAddr>() else { continue };
        if let Some((pod, _)) = index.pod_at(&failure.service.namespace, address.ip()) {
            failure.place = short(&format!("{address} (pod {pod})"));
        }
    }
}

/// The inputs of a summary.
#[derive(Debug, Clone)]
pub struct Sources {
    /// The proxies' stats.
    pub experiences: Experiences,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The source's read errors.
    pub reading: watch::Receiver<Reading>,
    /// The DNS metrics, with the queried unknown names.
    pub dns: Arc<DnsMetrics>,
    /// The cluster index, for looking up pods.
    pub index: Arc<RwLock<Index>>,
    /// The pods' default network.
    pub network: NetworkName,
}

impl Sources {
    /// Builds the current summary. Only the leader includes what all replicas see.
    #[must_use]
    pub fn summary(&self, held: &Held, leads: bool) -> Summary {
        let now = now_ms();
        let proxies = self.proxies.borrow().clone();
        let unread = if leads { self.reading.borrow().unread() } else { Vec::new() };
        let mut unknown = self.dns.absent.told(now);
        // Skip existing imports: one may have appeared since, and a headless one without endpoints has no name.
        unknown.retain(|asked| held.import(&asked.service).is_none());
        let pod_ranges = self.index.read().unwrap_or_else(PoisonError::into_inner).pod_ranges(&self.network);
        let sidecar_faults = self.experiences.sidecar_faults.borrow().clone();
        let mut window = self.experiences.window();
        window.see(&proxies, |proxy| self.has_ended(proxy), now);
        sum_up(&mut window, Besides { clock: clock::now(), unread, unknown, pod_ranges, sidecar_faults }, now)
    }

    /// Whether a proxy's pod was deleted, in which case the proxy is not reported as lost.
    fn has_ended(&self, proxy: &ProxyStatus) -> bool {
        let Some((namespace, name)) = proxy.pod.as_deref().and_then(|pod| pod.split_once('/')) else {
            return false;
        };
        let Ok(namespace) = Namespace::parse(namespace) else { return true };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        !index.pods.contains_key(&PodKey { namespace, name: name.to_owned() })
    }

    /// The summary schedule for a newly connected server.
    pub(crate) fn pace(&self) -> Pace {
        Pace::new(&self.experiences, self.reading.clone())
    }
}

/// Schedules summaries to one server: immediately, then periodically, and early after a new failure or changed source
/// errors.
#[derive(Debug)]
pub(crate) struct Pace {
    /// The time of the last summary and of the next scheduled one.
    times: Option<(tokio::time::Instant, tokio::time::Instant)>,
    began: watch::Receiver<u64>,
    reading: watch::Receiver<Reading>,
}

impl Pace {
    fn new(experiences: &Experiences, reading: watch::Receiver<Reading>) -> Self {
        Pace { times: None, began: experiences.began.subscribe(), reading }
    }

    /// Waits until the next summary is due. Cancel-safe.
    pub(crate) async fn due(&mut self) {
        let Some((last, next)) = &mut self.times else { return };
        loop {
            let soon = tokio::select! {
                () = sleep_until(*next) => return,
                () = watch_ext::next(&mut self.began) => *last + SOON,
                () = watch_ext::next(&mut self.reading) => tokio::time::Instant::now() + SOON,
            };
            *next = soon.min(*next);
        }
    }

    /// Records that a summary is being sent now.
    pub(crate) fn tells(&mut self) {
        let now = tokio::time::Instant::now();
        self.times = Some((now, now + EVERY));
        self.began.mark_unchanged();
        self.reading.mark_unchanged();
    }
}

#[cfg(test)]
mod tests;
