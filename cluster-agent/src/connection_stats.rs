//! What the proxies of this replica experience, for the people of the federation: each proxy tells its counts every five seconds,
//! and the agent sums them up for the server that it is connected to.
//!
//! [`Window`] and [`sum_up`] are pure. Law: none of this influences what proxies run by.

mod summary;
mod window;

pub use summary::{Besides, sum_up};
pub use window::Window;

use crate::dns::DnsMetrics;
use sealane_agent_model::index::Index;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::view::Held;
use sealane_agent_source::Reading;
use sealane_core::diagnostics::summary::{Experience, Failure, Side, SidecarFault, Summary, Totals, short};
use sealane_core::name::{Namespace, NetworkName, PodKey};
use sealane_proto::Wire;
use sealane_proto::summary::v1 as wire;
use sealane_runtime::monotonic_clock::now_ms;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

/// How often a server is told.
const EVERY: Duration = Duration::from_secs(10);
/// The same, while new failures begin. Mistakes in manifests wait as long: a file that is being written has some for a moment.
const SOON: Duration = Duration::from_secs(1);

/// What proxies told lately. A clone shares it.
#[derive(Debug, Clone, Default)]
pub struct Experiences {
    window: Arc<Mutex<Window>>,
    /// What they told since this process began, which is a metric.
    totals: Arc<Mutex<Totals>>,
    /// How often something began to fail.
    began: watch::Sender<u64>,
    /// The result of the last sidecar audit.
    sidecar_faults: watch::Sender<Vec<SidecarFault>>,
}

impl Experiences {
    fn window(&self) -> MutexGuard<'_, Window> {
        // After a panic at most one report is missing.
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The proxy of this connection runs in a pod that it does not name.
    pub(crate) fn runs_in(&self, proxy: u64, pod: String) {
        self.window().runs_in(proxy, pod);
    }

    /// The connection of a proxy has ended.
    pub(crate) fn gone(&self, proxy: u64) {
        self.window().gone(proxy, now_ms());
    }

    /// The connection of a proxy has ended because the proxy did not answer. Servers are told as soon as it is missed.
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

    /// All counts since this process began.
    pub(crate) fn totals(&self) -> Arc<Mutex<Totals>> {
        Arc::clone(&self.totals)
    }

    fn count(&self, said: &Experience) {
        let mut totals = self.totals.lock().unwrap_or_else(PoisonError::into_inner);
        said.traffic.iter().for_each(|traffic| totals.add(traffic));
        said.failures.iter().for_each(|failure| totals.failed(failure));
    }

    /// The proxy of this connection told its counts. The index has the pods of the cluster.
    pub(crate) fn hear(&self, proxy: u64, said: wire::Experience, index: &RwLock<Index>) {
        match Experience::from_wire(said) {
            Ok(mut said) => {
                self.count(&said);
                name_pods(&mut said.failures, &index.read().unwrap_or_else(PoisonError::into_inner));
                if self.window().hear(proxy, &said, now_ms()) {
                    self.began.send_modify(|count| *count += 1);
                }
            }
            Err(error) => tracing::debug!(proxy, %error, "the agent ignores counts that a proxy sent"),
        }
    }
}

/// Adds the pod to each address where the called side failed: a proxy knows the address alone.
fn name_pods(failures: &mut [Failure], index: &Index) {
    for failure in failures.iter_mut().filter(|failure| failure.side == Side::Called) {
        let Ok(address) = failure.place.parse::<SocketAddr>() else { continue };
        if let Some((pod, _)) = index.pod_at(&failure.service.namespace, address.ip()) {
            failure.place = short(&format!("{address} (pod {pod})"));
        }
    }
}

/// All that a summary is made of.
#[derive(Debug, Clone)]
pub struct Sources {
    /// What proxies told.
    pub experiences: Experiences,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// What the agent can not read.
    pub reading: watch::Receiver<Reading>,
    /// The names that DNS was asked for.
    pub dns: Arc<DnsMetrics>,
    /// The pods of the cluster.
    pub index: Arc<RwLock<Index>>,
    /// The network that they are in, unless they or their nodes name another.
    pub network: NetworkName,
}

impl Sources {
    /// The summary as of now. Of several replicas one tells what all of them see.
    #[must_use]
    pub fn summary(&self, held: &Held, leads: bool) -> Summary {
        let now = now_ms();
        let proxies = self.proxies.borrow().clone();
        let unread = if leads { self.reading.borrow().unread() } else { Vec::new() };
        let mut unknown = self.dns.absent.told(now);
        // It may have come since, and a headless one without endpoints has no name.
        unknown.retain(|asked| held.import(&asked.service).is_none());
        let pod_ranges = self.index.read().unwrap_or_else(PoisonError::into_inner).pod_ranges(&self.network);
        let sidecar_faults = self.experiences.sidecar_faults.borrow().clone();
        let mut window = self.experiences.window();
        window.see(&proxies, |proxy| self.has_ended(proxy), now);
        sum_up(&mut window, Besides { clock: clock::now(), unread, unknown, pod_ranges, sidecar_faults }, now)
    }

    /// Whether the pod of a proxy is gone, as far as the agent sees: then nobody misses the proxy.
    fn has_ended(&self, proxy: &ProxyStatus) -> bool {
        let Some((namespace, name)) = proxy.pod.as_deref().and_then(|pod| pod.split_once('/')) else {
            return false;
        };
        let Ok(namespace) = Namespace::parse(namespace) else { return true };
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        !index.pods.contains_key(&PodKey { namespace, name: name.to_owned() })
    }

    /// When a server that begins to listen is told.
    pub(crate) fn pace(&self) -> Pace {
        Pace::new(&self.experiences, self.reading.clone())
    }
}

/// When one server is told: at once, and then seldom, but soon when something begins to fail or the mistakes are others.
#[derive(Debug)]
pub(crate) struct Pace {
    /// When it was told last, and when it is told next unless there is news.
    times: Option<(tokio::time::Instant, tokio::time::Instant)>,
    began: watch::Receiver<u64>,
    reading: watch::Receiver<Reading>,
}

impl Pace {
    fn new(experiences: &Experiences, reading: watch::Receiver<Reading>) -> Self {
        Pace { times: None, began: experiences.began.subscribe(), reading }
    }

    /// Waits until it is time. Cancel-safe.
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

    /// The server is told now what is wrong so far.
    pub(crate) fn tells(&mut self) {
        let now = tokio::time::Instant::now();
        self.times = Some((now, now + EVERY));
        self.began.mark_unchanged();
        self.reading.mark_unchanged();
    }
}

#[cfg(test)]
mod tests;
