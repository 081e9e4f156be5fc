//! The proof that the kernel leads the pod's connections to this proxy.
//!
//! Some networks give a connection another target before the kernel's rules see it, and nobody would notice. So the proxy connects to a
//! Service as the application does. The rules leave out what the proxy sends, but for what comes from the one port that the proof uses.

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

/// How long the connection may be on its way: it does not leave the pod.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often it is made: a cluster's network changes seldom.
const HOURLY: Duration = Duration::from_secs(3600);
/// When it is made again where nothing is proved yet.
const AGAIN: Duration = Duration::from_secs(10);
/// So many failures in a row count: one may be that of a busy node.
const FAILURES: u32 = 3;

/// What is wrong where it never comes back.
const GAP: &str = "the pod's connections to Services do not come to its sidecar, because the cluster's network leads them elsewhere \
                   first: with Cilium, set socketLB.hostNamespaceOnly=true; else set the annotation sealane.dev/capture: explicit, \
                   and call imports by sealane.dev/outbound";

/// From which port it is made, and to which Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trial {
    from: NonZeroU16,
    /// `None` where the pod's environment did not have one: that must not keep the proxy from starting.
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

/// What is known of it.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    /// The port of the connection that is on its way, or 0.
    under_way: AtomicU16,
    back: Notify,
    gap: watch::Sender<&'static str>,
}

impl Proof {
    /// Whether a captured connection is the one that was on its way. It has done its work then.
    pub(crate) fn is_back(&self, from: SocketAddr) -> bool {
        let (port, order) = (from.port(), Ordering::Relaxed);
        // All captured connections come by here, and nearly all are the application's.
        let is_back = self.under_way.load(order) == port
            && self.under_way.compare_exchange(port, 0, order, order).is_ok();
        if is_back {
            self.back.notify_one();
        }
        is_back
    }

    /// Why the pod's connections do not come here; empty while they do, and while that is not known.
    pub(crate) fn gap(&self) -> &'static str {
        *self.gap.borrow()
    }

    /// Is told when that changes.
    pub(crate) fn news(&self) -> watch::Receiver<&'static str> {
        self.gap.subscribe()
    }

    fn found(&self, gap: &'static str) {
        let is_news = self.gap.send_if_modified(|known| std::mem::replace(known, gap) != gap);
        if is_news && !gap.is_empty() {
            tracing::warn!(reason = gap, "this proxy does not get its pod's connections");
        }
    }

    /// Whether one connection came back; `None` where none could be made, as while the application has the port.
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
            // The port is free again at once, and whoever else was reached hears no more.
            reset_on_drop(&stream);
            while self.under_way.load(Ordering::Relaxed) != 0 {
                self.back.notified().await;
            }
        };
        // Late or not, what counts is whether it came.
        let _ = timeout(PATIENCE, trip).await;
        Some(self.under_way.swap(0, Ordering::Relaxed) == 0)
    }
}

/// Looks for it once the proxy serves, and every hour.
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
