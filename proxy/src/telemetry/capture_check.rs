//! The capture self-test: checks that the kernel redirects the pod's connections to this proxy.
//!
//! Some networks rewrite a connection's destination before the iptables redirect rules see it, and the bypass would go
//! unnoticed. So the proxy connects to a Service as the application does, and checks that the connection comes back to it
//! with the Service's address. The rules exclude the proxy's own traffic, except from the test's source port.

use crate::io::linger::reset_on_drop;
use crate::telemetry::metrics::ProxyMetrics;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Timeout for the test connection, which does not leave the pod.
const CAPTURE_TEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between capture self-tests. A cluster's network rarely changes.
const CAPTURE_TEST_INTERVAL: Duration = Duration::from_secs(3600);
/// The delay before an inconclusive self-test of traffic capture is repeated.
const CAPTURE_TEST_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Consecutive failed capture self-tests before the proxy reports that traffic bypasses it. A single failure may be due to a
/// busy node.
const FAILURE_THRESHOLD: u32 = 3;
/// The threshold of a worker. During an upgrade, another worker accepts from the same listener, and may get the connection.
const WORKER_FAILURE_THRESHOLD: u32 = 30;
const RULES_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this time without capture rules, the proxy logs why it waits, and polls less often.
const RULES_WARNING_DELAY: Duration = Duration::from_secs(10);
const RULES_SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) const RULES_MISSING_MESSAGE: &str = "the pod has no capture rules: read the log of its container sealane-capture, or replace the pod if that has completed";

/// The problem message for a pod whose capture self-test connections never arrive at the proxy.
const BYPASS_MESSAGE: &str = "the pod's connections to Services do not come to its proxy, because the cluster's network redirects \
     them first: with Cilium, set socketLB.hostNamespaceOnly=true; else use a sidecar with \
     sealane.dev/capture: explicit, and call imports by sealane.dev/outbound";

/// The problem message for a pod whose capture self-test connections arrive with another destination.
const REWRITE_MESSAGE: &str = "the network rewrites Service addresses before the proxy, so routes and TrafficPolicies do not \
     apply: set Cilium's socketLB.hostNamespaceOnly=true, or Calico's bpfConnectTimeLoadBalancing=Disabled";

/// What happened to a test connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TestOutcome {
    Captured,
    /// It arrived, but a load balancer had replaced the Service's address.
    Rewritten,
    Missed,
}

/// The source port and the destination Service address of the self-test of traffic capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CaptureTestTarget {
    from: NonZeroU16,
    /// The Service address to connect to; `None` if the pod's environment had no valid one. The proxy must start anyway.
    to: Option<SocketAddr>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not PORT=HOST:PORT, as in 15003=10.96.0.1:443")]
pub(crate) struct InvalidTestTarget(String);

impl FromStr for CaptureTestTarget {
    type Err = InvalidTestTarget;

    fn from_str(s: &str) -> Result<Self, InvalidTestTarget> {
        let parts = s.split_once('=').and_then(|(from, to)| Some((from.parse::<NonZeroU16>().ok()?, to)));
        let (from, to) = parts.ok_or_else(|| InvalidTestTarget(s.to_owned()))?;
        let to = to.rsplit_once(':').and_then(|(host, port)| {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Some(SocketAddr::new(host.parse().ok()?, port.parse().ok()?))
        });
        Ok(CaptureTestTarget { from, to })
    }
}

/// The state of the self-test that checks whether the pod's connections are redirected to this proxy.
#[derive(Debug, Default)]
pub(crate) struct CaptureTest {
    /// The source port of the capture self-test's connection while it is in flight, or 0.
    in_flight_port: AtomicU16,
    /// The original destination of the test connection, once it has arrived.
    arrived: watch::Sender<Option<SocketAddr>>,
    bypass: watch::Sender<&'static str>,
}

impl CaptureTest {
    /// Whether a captured connection is the test connection. `original` is its original destination.
    pub(crate) fn claim_test_connection(&self, from: SocketAddr, original: Option<SocketAddr>) -> bool {
        let (port, order) = (from.port(), Ordering::Relaxed);
        // Do a cheap load before the compare-exchange: this runs for every captured connection, and nearly all are the
        // application's.
        let is_back = self.in_flight_port.load(order) == port
            && self.in_flight_port.compare_exchange(port, 0, order, order).is_ok();
        if is_back {
            self.arrived.send_replace(original);
        }
        is_back
    }

    /// Why the pod's connections bypass the proxy; empty if they do not, or if that is unknown.
    pub(crate) fn bypass(&self) -> &'static str {
        *self.bypass.borrow()
    }

    /// Subscribes to the capture self-test's result: why the pod's connections bypass the proxy, or an empty string.
    pub(crate) fn changes(&self) -> watch::Receiver<&'static str> {
        self.bypass.subscribe()
    }

    fn set_bypass(&self, gap: &'static str) {
        let changed = self.bypass.send_if_modified(|current| std::mem::replace(current, gap) != gap);
        if changed && !gap.is_empty() {
            tracing::warn!(reason = gap, "the pod's connections bypass this proxy");
        }
    }

    /// Runs one test; `None` if it could not start, as while the application uses the port.
    async fn attempt(&self, from: NonZeroU16, to: SocketAddr) -> Option<TestOutcome> {
        let (socket, any) = match to {
            SocketAddr::V4(_) => (TcpSocket::new_v4(), IpAddr::from(Ipv4Addr::UNSPECIFIED)),
            SocketAddr::V6(_) => (TcpSocket::new_v6(), IpAddr::from(Ipv6Addr::UNSPECIFIED)),
        };
        let socket = socket.ok()?;
        socket.bind(SocketAddr::new(any, from.get())).ok()?;
        self.arrived.send_replace(None);
        let mut arrived = self.arrived.subscribe();
        self.in_flight_port.store(from.get(), Ordering::Relaxed);
        let trip = async {
            let Ok(stream) = socket.connect(to).await else { return Ok(()) };
            // Close the test connection with a reset. That frees the source port at once, and ends the connection if it
            // reached a real Service.
            reset_on_drop(&stream);
            arrived.changed().await
        };
        // Ignore the timeout: the test passes only if the connection arrived at the capture listener.
        let _ = timeout(CAPTURE_TEST_TIMEOUT, trip).await;
        self.in_flight_port.store(0, Ordering::Relaxed);
        let original = *self.arrived.borrow();
        Some(match original {
            Some(original) if original == to => TestOutcome::Captured,
            Some(_) => TestOutcome::Rewritten,
            None => TestOutcome::Missed,
        })
    }
}

/// Waits until the capture rules exist. One of them leads the proxy's connections to the test port on loopback to its admin port.
/// Unlike the self-test, this does not depend on the cluster's network.
pub(crate) async fn wait_for_rules(target: CaptureTestTarget) {
    if timeout(RULES_WARNING_DELAY, poll_rules(target.from, RULES_POLL_INTERVAL)).await.is_err() {
        tracing::warn!("{RULES_MISSING_MESSAGE}");
        poll_rules(target.from, RULES_SLOW_POLL_INTERVAL).await;
    }
}

async fn poll_rules(test_port: NonZeroU16, interval: Duration) {
    // A pod may have rules for only one address family.
    let addresses = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)]
        .map(|ip| SocketAddr::new(ip, test_port.get()));
    while !matches!(timeout(CAPTURE_TEST_TIMEOUT, TcpStream::connect(&addresses[..])).await, Ok(Ok(_))) {
        sleep(interval).await;
    }
}

/// Runs the self-test of traffic capture at startup, and then every hour.
pub(crate) async fn run_capture_test(metrics: Arc<ProxyMetrics>, target: CaptureTestTarget, is_worker: bool) {
    let Some(to) = target.to else { return };
    let (capture_test, mut failures) = (&metrics.capture_test, 0);
    let threshold = if is_worker { WORKER_FAILURE_THRESHOLD } else { FAILURE_THRESHOLD };
    if is_worker {
        // The supervisor writes the rules only after the worker is ready.
        sleep(CAPTURE_TEST_RETRY_DELAY).await;
    }
    loop {
        let delay = match capture_test.attempt(target.from, to).await {
            Some(TestOutcome::Captured) => {
                failures = 0;
                capture_test.set_bypass("");
                CAPTURE_TEST_INTERVAL
            }
            Some(TestOutcome::Rewritten) => {
                capture_test.set_bypass(REWRITE_MESSAGE);
                CAPTURE_TEST_INTERVAL
            }
            Some(TestOutcome::Missed) if failures + 1 < threshold => {
                failures += 1;
                CAPTURE_TEST_RETRY_DELAY
            }
            Some(TestOutcome::Missed) => {
                capture_test.set_bypass(BYPASS_MESSAGE);
                CAPTURE_TEST_INTERVAL
            }
            None => CAPTURE_TEST_RETRY_DELAY,
        };
        sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{closed_address, listener};
    use std::net::UdpSocket;

    /// A source port that the test owns while it keeps the UDP socket.
    ///
    /// The self-test binds all addresses without `SO_REUSEADDR`, so no TCP socket can reserve its port. Instead the port is below
    /// the range that the kernel assigns, and the UDP port of the same number is the lock between tests.
    fn source_port() -> (NonZeroU16, UdpSocket) {
        let reserve = |port: u16| {
            let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
            TcpSocket::new_v4().ok()?.bind((Ipv4Addr::UNSPECIFIED, port).into()).ok()?;
            Some((NonZeroU16::new(port)?, lock))
        };
        (12_000..13_000).find_map(reserve).unwrap()
    }

    #[test]
    fn missing_service_address_does_not_prevent_start() {
        let target = |to: Option<&str>| -> Result<CaptureTestTarget, InvalidTestTarget> {
            let to = to.map(|to| to.parse().unwrap());
            Ok(CaptureTestTarget { from: NonZeroU16::new(15_003).unwrap(), to })
        };
        assert_eq!("15003=[10.96.0.1]:443".parse::<CaptureTestTarget>(), target(Some("10.96.0.1:443")));
        assert_eq!("15003=[fd96::1]:443".parse::<CaptureTestTarget>(), target(Some("[fd96::1]:443")));
        assert_eq!("15003=[$(KUBERNETES_SERVICE_HOST)]:443".parse::<CaptureTestTarget>(), target(None));
        assert!("10.96.0.1:443".parse::<CaptureTestTarget>().is_err());
    }

    #[tokio::test]
    async fn captured_test_connection_passes_and_others_are_ignored() {
        let (capture_test, (from, _lock)) = (Arc::new(CaptureTest::default()), source_port());
        let (captured, service) = listener().await;
        let accepting = Arc::clone(&capture_test);
        let accepted = tokio::spawn(async move {
            let (_stream, from) = captured.accept().await.unwrap();
            let other = SocketAddr::new(from.ip(), from.port() ^ 1);
            (
                accepting.claim_test_connection(other, Some(service)),
                accepting.claim_test_connection(from, Some(service)),
                accepting.claim_test_connection(from, Some(service)),
            )
        });
        assert_eq!(capture_test.attempt(from, service).await, Some(TestOutcome::Captured));
        assert_eq!(accepted.await.unwrap(), (false, true, false));
    }

    #[tokio::test]
    async fn a_rewritten_service_address_is_reported() {
        let (metrics, (from, _lock)) = (Arc::new(ProxyMetrics::new()), source_port());
        let ((captured, service), mut changes) = (listener().await, metrics.capture_test.changes());
        tokio::spawn(run_capture_test(
            Arc::clone(&metrics),
            CaptureTestTarget { from, to: Some(service) },
            false,
        ));
        let (_stream, from) = captured.accept().await.unwrap();
        assert!(metrics.capture_test.claim_test_connection(from, "10.1.0.7:6443".parse().ok()));
        timeout(CAPTURE_TEST_RETRY_DELAY, changes.changed()).await.unwrap().unwrap();
        assert_eq!(metrics.capture_test.bypass(), REWRITE_MESSAGE);
    }

    #[tokio::test]
    async fn uncaptured_test_connection_does_not_pass() {
        let (capture_test, (from, _lock)) = (CaptureTest::default(), source_port());
        assert_eq!(capture_test.attempt(from, closed_address()).await, Some(TestOutcome::Missed));
    }
}
