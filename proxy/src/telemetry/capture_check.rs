//! The capture self-test: checks that the kernel redirects the pod's connections to this proxy.
//!
//! Some networks rewrite a connection's destination before the redirect rules see it, and the bypass would go unnoticed. So
//! the proxy connects to a Service as the application does. The rules exclude the proxy's own traffic, except from the
//! test's source port.

use crate::io::linger::reset_on_drop;
use crate::telemetry::metrics::Metrics;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// Timeout for the test connection, which does not leave the pod.
const PATIENCE: Duration = Duration::from_secs(1);
/// Interval between tests. A cluster's network rarely changes.
const HOURLY: Duration = Duration::from_secs(3600);
/// The delay before an inconclusive test is repeated.
const AGAIN: Duration = Duration::from_secs(10);
/// Consecutive failures before a bypass is reported. A single one may be due to a busy node.
const FAILURES: u32 = 3;

/// The message when test connections never arrive.
const GAP: &str = "the pod's connections to Services do not come to its sidecar, because the cluster's network redirects \
     them first: with Cilium, set socketLB.hostNamespaceOnly=true; else set the annotation \
     sealane.dev/capture: explicit, and call imports by sealane.dev/outbound";

/// The source port and the Service address of the capture test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trial {
    from: NonZeroU16,
    /// `None` if the pod's environment had no valid address. The proxy must start anyway.
    to: Option<SocketAddr>,
}

impl FromStr for Trial {
    type Err = String;

    fn from_str(s: &str) -> Result<Self, String> {
        let parts = s.split_once('=').and_then(|(from, to)| Some((from.parse::<NonZeroU16>().ok()?, to)));
        let (from, to) =
            parts.ok_or_else(|| format!("{s:?} is not PORT=HOST:PORT, as in 15003=10.96.0.1:443"))?;
        let to = to.rsplit_once(':').and_then(|(host, port)| {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Some(SocketAddr::new(host.parse().ok()?, port.parse().ok()?))
        });
        Ok(Trial { from, to })
    }
}

/// The state of the capture test.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    /// The source port of the test connection in flight, or 0.
    under_way: AtomicU16,
    back: Notify,
    gap: watch::Sender<&'static str>,
}

impl Proof {
    /// Whether a captured connection is the test connection. If so, the test has succeeded.
    pub(crate) fn is_back(&self, from: SocketAddr) -> bool {
        let (port, order) = (from.port(), Ordering::Relaxed);
        // This runs for every captured connection, and nearly all are the application's.
        let is_back = self.under_way.load(order) == port
            && self.under_way.compare_exchange(port, 0, order, order).is_ok();
        if is_back {
            self.back.notify_one();
        }
        is_back
    }

    /// Why the pod's connections bypass the proxy; empty if they do not, or if that is unknown.
    pub(crate) fn gap(&self) -> &'static str {
        *self.gap.borrow()
    }

    /// Subscribes to changes of the result.
    pub(crate) fn news(&self) -> watch::Receiver<&'static str> {
        self.gap.subscribe()
    }

    fn found(&self, gap: &'static str) {
        let is_news = self.gap.send_if_modified(|known| std::mem::replace(known, gap) != gap);
        if is_news && !gap.is_empty() {
            tracing::warn!(reason = gap, "the pod's connections bypass this proxy");
        }
    }

    /// Runs one test, and returns whether the connection arrived; `None` if it could not start, as while the application
    /// uses the port.
    async fn attempt(&self, from: NonZeroU16, to: SocketAddr) -> Option<bool> {
        let (socket, any) = match to {
            SocketAddr::V4(_) => (TcpSocket::new_v4(), IpAddr::from(Ipv4Addr::UNSPECIFIED)),
            SocketAddr::V6(_) => (TcpSocket::new_v6(), IpAddr::from(Ipv6Addr::UNSPECIFIED)),
        };
        let socket = socket.ok()?;
        socket.bind(SocketAddr::new(any, from.get())).ok()?;
        self.under_way.store(from.get(), Ordering::Relaxed);
        let trip = async {
            let Ok(stream) = socket.connect(to).await else { return };
            // A reset frees the port at once, and ends the connection if it reached a real Service.
            reset_on_drop(&stream);
            while self.under_way.load(Ordering::Relaxed) != 0 {
                self.back.notified().await;
            }
        };
        // Ignore the timeout: only the arrival counts.
        let _ = timeout(PATIENCE, trip).await;
        Some(self.under_way.swap(0, Ordering::Relaxed) == 0)
    }
}

/// Runs the test at startup, and then every hour.
pub(crate) async fn keep(metrics: Arc<Metrics>, trial: Trial) {
    let Some(to) = trial.to else { return };
    let (proof, mut failures) = (&metrics.proof, 0);
    loop {
        let pause = match proof.attempt(trial.from, to).await {
            Some(true) => {
                failures = 0;
                proof.found("");
                HOURLY
            }
            Some(false) if failures + 1 < FAILURES => {
                failures += 1;
                AGAIN
            }
            Some(false) => {
                proof.found(GAP);
                HOURLY
            }
            None => AGAIN,
        };
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{listener, nobody};

    #[test]
    fn a_service_that_the_environment_does_not_name_is_no_reason_not_to_start() {
        let trial = |to: Option<&str>| -> Result<Trial, String> {
            let to = to.map(|to| to.parse().unwrap());
            Ok(Trial { from: NonZeroU16::new(15_003).unwrap(), to })
        };
        assert_eq!("15003=[10.96.0.1]:443".parse::<Trial>(), trial(Some("10.96.0.1:443")));
        assert_eq!("15003=[fd96::1]:443".parse::<Trial>(), trial(Some("[fd96::1]:443")));
        assert_eq!("15003=[$(KUBERNETES_SERVICE_HOST)]:443".parse::<Trial>(), trial(None));
        assert!("10.96.0.1:443".parse::<Trial>().is_err());
    }

    #[tokio::test]
    async fn a_connection_that_comes_back_proves_it_and_others_are_not_taken_for_it() {
        let (proof, from) = (Arc::new(Proof::default()), nobody().await.port());
        let (captured, service) = listener().await;
        let accepting = Arc::clone(&proof);
        let accepted = tokio::spawn(async move {
            let (_stream, from) = captured.accept().await.unwrap();
            let other = SocketAddr::new(from.ip(), from.port() ^ 1);
            (accepting.is_back(other), accepting.is_back(from), accepting.is_back(from))
        });
        let from = NonZeroU16::new(from).unwrap();
        assert_eq!(proof.attempt(from, service).await, Some(true));
        assert_eq!(accepted.await.unwrap(), (false, true, false));
    }

    #[tokio::test]
    async fn a_connection_that_ends_elsewhere_proves_nothing() {
        let (proof, from) = (Proof::default(), NonZeroU16::new(nobody().await.port()).unwrap());
        assert_eq!(proof.attempt(from, nobody().await).await, Some(false));
    }
}
