//! Warns about certificates that expire soon and should have been renewed: in the log, and as Events on Kubernetes. This
//! includes the federation's certificates, because this cluster's operators may have no access to the servers.

use crate::ca::ClusterCa;
use crate::federation_client::FederationClient;
use sealane_agent_k8s::AgentEventRecorder;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::time::Millis;
use sealane_trust::clock;
use sealane_trust::issue::Validity;
use sealane_trust::svid::Svid;
use sealane_trust::tls::TlsIdentity;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

/// The interval between expiry checks, and the delay before the first one. Certificates that are renewed at startup are
/// fresh by then.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How often an unchanged warning is repeated. An API server keeps Events for an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);

/// The inputs of the certificate expiry monitor: the certificates to check, and the Event recorder for warnings.
pub struct ExpiryMonitor {
    /// The federation client, which holds the certificate that the agent presents to the servers.
    pub store: Arc<FederationClient>,
    /// The TLS identity that the agent presents to its proxies.
    pub serving: TlsIdentity,
    /// The cluster's certificate authority.
    pub ca: Arc<ClusterCa>,
    /// Whether the root comes from an external CA.
    pub has_external_ca: bool,
    /// The server's warnings about expiring federation certificates.
    pub federation: watch::Receiver<Vec<String>>,
    /// This replica's leadership state. Only the leader records Events, and has the session that delivers the servers'
    /// warnings.
    pub leadership: Leadership,
    /// The Event recorder; `None` outside Kubernetes.
    pub recorder: Option<AgentEventRecorder>,
}

/// Checks the certificates until stopped.
pub async fn run_expiry_monitor(monitor: ExpiryMonitor, stop: CancellationToken) {
    let mut ticks = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut before, mut last_warned) = (Vec::new(), Instant::now());
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let now = monitor.warnings(clock::now());
        if now == before && last_warned.elapsed() < REPEAT_INTERVAL {
            continue;
        }
        for sentence in &now {
            tracing::warn!("{sentence}");
            if let Some(recorder) = monitor.recorder.as_ref().filter(|_| monitor.leadership.may_write()) {
                recorder.warn("CertificateExpires", sentence).await;
            }
        }
        (before, last_warned) = (now, Instant::now());
    }
}

impl ExpiryMonitor {
    fn warnings(&self, now: Millis) -> Vec<String> {
        let of = |svid: Svid| Validity { not_before: svid.not_before, not_after: svid.not_after };
        let root = Validity::of(self.ca.roots().certificate());
        let (agent, serving) = (of(self.store.identity().current()), of(self.serving.current()));
        let mut all = expiry_warnings(agent, serving, root, self.has_external_ca, now);
        if self.leadership.may_write() {
            all.extend(self.federation.borrow().iter().cloned());
        }
        all
    }
}

/// The warnings for certificates that expire soon. Pure.
fn expiry_warnings(
    agent: Validity,
    serving: Validity,
    root: Option<Validity>,
    has_external_ca: bool,
    now: Millis,
) -> Vec<String> {
    let late = "and was not renewed: see the agent's log for the cause";
    let way_out = match has_external_ca {
        true => "renew the authority that the agent has from --root-dir",
        false => "rotate it with `sealane agent rotate-root`",
    };
    let root = root.map(|root| ("this cluster's root certificate", root, format!(": {way_out}")));
    let renewed = [
        ("the certificate that this cluster's agent presents to the federation", agent),
        ("the certificate that this cluster's agent presents to its proxies", serving),
    ];
    let renewed = renewed.map(|(what, validity)| (what, validity, format!(" {late}")));
    let expiring = renewed.into_iter().chain(root).filter(|(_, validity, _)| validity.expires_soon(now));
    expiring
        .map(|(what, validity, rest)| format!("{what} expires on {}{rest}", rfc3339(validity.not_after)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn overdue_renewal_is_reported_early_with_advice() {
        let days =
            |from: u64, to: u64| Validity { not_before: Millis(from * DAY), not_after: Millis(to * DAY) };
        let (agent, serving, root) = (days(3_646, 3_653), days(3_650, 3_651), days(0, 3_650));
        let at = |day: u64, has_external_ca| {
            expiry_warnings(agent, serving, Some(root), has_external_ca, Millis(day * DAY))
        };
        assert_eq!(at(3_559, false), Vec::<String>::new());
        let [warning] = &at(3_561, false)[..] else { panic!("not the root alone") };
        let expected = "this cluster's root certificate expires on 1979-12-30T00:00:00Z: rotate it with `sealane agent rotate-root`";
        assert_eq!(warning, expected);
        assert!(at(3_561, true)[0].ends_with("renew the authority that the agent has from --root-dir"));
        let late = at(3_652, false);
        assert_eq!(late.len(), 3, "{late:?}");
        assert!(
            late[0]
                .starts_with("the certificate that this cluster's agent presents to the federation expires")
        );
    }
}
