//! Records Events on pods whose sidecars report that connections bypass them.
//!
//! Invariants: each agent replica reports on the sidecars connected to it, whether or not it is the leader; an Event is not
//! repeated before the API server has expired it. The agent's `/status` always lists all such pods.

use super::api::with_write_timeout;
use kube::Client;
use sealane_agent_k8s;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::name::{Namespace, PodKey};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How often the same Event is repeated for a pod. An API server keeps Events for an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3600);
/// The maximum number of Events recorded per check. One policy may affect thousands of pods, and the first Events already
/// say what to do.
const MAX_EVENTS_PER_ROUND: usize = 20;

/// The inputs for recording Events on pods whose connections bypass their sidecar.
#[derive(Debug)]
pub struct UncapturedEventRecorder {
    /// The index of the cluster's objects.
    pub index: Arc<RwLock<ClusterIndex>>,
    /// The status of the proxies connected to this agent replica.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The name of this replica in Events.
    pub replica: String,
}

/// When each message was last recorded for each pod.
type RecordedPodEvents = BTreeMap<(PodKey, String), Instant>;

/// Records Events on pods with uncaptured connections until stopped.
pub async fn run_uncaptured_event_recorder(
    client: Client,
    mut inputs: UncapturedEventRecorder,
    stop: CancellationToken,
) {
    let mut recorded = RecordedPodEvents::new();
    loop {
        let now = Instant::now();
        recorded.retain(|_, at| now - *at < REPEAT_INTERVAL);
        let due = due(inputs.proxies.borrow_and_update().values(), &recorded);
        for (pod, reason) in due {
            if stop.is_cancelled() {
                return;
            }
            inputs.record(&client, &pod, &reason).await;
            recorded.insert((pod, reason), now);
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// The next Events to record.
fn due<'a>(
    proxies: impl Iterator<Item = &'a ProxyStatus>,
    recorded: &RecordedPodEvents,
) -> Vec<(PodKey, String)> {
    let gaps = proxies.flat_map(|proxy| {
        let reasons = [&proxy.uncaptured, &proxy.bypassed].into_iter().flatten();
        reasons.filter_map(move |reason| Some((pod(proxy)?, reason.clone())))
    });
    gaps.filter(|gap| !recorded.contains_key(gap)).take(MAX_EVENTS_PER_ROUND).collect()
}

fn pod(proxy: &ProxyStatus) -> Option<PodKey> {
    let (namespace, name) = proxy.pod.as_deref()?.split_once('/')?;
    Some(PodKey { namespace: Namespace::parse(namespace).ok()?, name: name.into() })
}

impl UncapturedEventRecorder {
    /// Records one Event. A failed one is dropped; `/status` has the same information.
    async fn record(&self, client: &Client, pod: &PodKey, message: &str) {
        let uid = {
            let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
            index.pods.get(pod).and_then(|facts| facts.uid.clone())
        };
        let (regarding, reason, message) =
            (sealane_agent_k8s::pod_reference(pod, uid), "NotCaptured", message.to_owned());
        let spec = sealane_agent_k8s::EventSpec {
            regarding,
            is_warning: true,
            reason,
            message,
            replica: &self.replica,
        };
        if let Err(error) = with_write_timeout(sealane_agent_k8s::record_event(client, spec)).await {
            tracing::warn!(%pod, %error, "cannot write an event about a pod");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(pod: Option<&str>, uncaptured: Option<&str>) -> ProxyStatus {
        ProxyStatus {
            role: "sidecar",
            spiffe_id: "spiffe://east.fed/ns/shop/sa/cart".to_owned(),
            pod: pod.map(str::to_owned),
            inbound_address: "10.1.0.1:15008".to_owned(),
            draining: false,
            sent_version: 1,
            applied_version: 1,
            applied_revision: "0.1".to_owned(),
            error: String::new(),
            unreached: None,
            uncaptured: uncaptured.map(str::to_owned),
            bypassed: None,
            is_outdated: false,
            missing_features: Vec::new(),
            is_worker: false,
            judged: vec![],
        }
    }

    #[test]
    fn uncaptured_event_is_recorded_once_per_pod() {
        let both = proxy(Some("shop/cart-0"), Some("replace the pod"));
        let proxies = [
            ProxyStatus { bypassed: Some("look at the network".to_owned()), ..both },
            proxy(Some("shop/cart-1"), None),
            proxy(None, Some("replace the pod")),
        ];
        let pod = PodKey { namespace: Namespace::parse("shop").unwrap(), name: "cart-0".into() };
        let expected = ["replace the pod", "look at the network"].map(|spec| (pod.clone(), spec.to_owned()));
        assert_eq!(due(proxies.iter(), &RecordedPodEvents::new()), expected);
        let recorded = expected.map(|spec| (spec, Instant::now()));
        assert!(due(proxies.iter(), &RecordedPodEvents::from(recorded)).is_empty());
    }

    #[test]
    fn events_per_round_are_limited() {
        let name = |n: usize| format!("shop/cart-{n}");
        let proxies: Vec<ProxyStatus> =
            (0..=MAX_EVENTS_PER_ROUND).map(|n| proxy(Some(&name(n)), Some("replace the pod"))).collect();
        assert_eq!(due(proxies.iter(), &RecordedPodEvents::new()).len(), MAX_EVENTS_PER_ROUND);
    }
}
