//! Waits for the cluster's proxies to reconnect after the agent starts.
//!
//! A proxy without a config stream forwards a call to an unknown address unchanged. So until the wait ends, the sink gives no
//! import a new address or port, and DNS resolves no new import.

use super::reconnect_grace::ReconnectGracePeriod;
use super::sidecar_audit::disconnection_kind;
use sealane_agent_model::index::{ClusterIndex, PodInfo, PodInjectionState};
use sealane_agent_model::proxy_config::{ProxyStatus, SharedProxyConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Covers the agent's readiness probe, one failed connection attempt and a proxy's longest backoff. The wait needs a limit,
/// because a proxy may be broken or connected to another replica.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns when the proxy of every pod has a configuration from this replica, or [`RECONNECT_TIMEOUT`] after there is one.
/// The wait is extended while more proxies connect.
pub(crate) async fn wait(
    index: Arc<RwLock<ClusterIndex>>,
    mut config: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
) {
    // The index is complete once the configuration exists.
    if config.wait_for(Option::is_some).await.is_err() {
        return;
    }
    wait_for_pods(&index, || {
        let proxies = proxies.borrow();
        proxies
            .values()
            .filter(|proxy| proxy.applied_version > 0)
            .filter_map(|proxy| proxy.pod.clone())
            .collect()
    })
    .await;
}

async fn wait_for_pods(index: &RwLock<ClusterIndex>, connected: impl Fn() -> BTreeSet<String>) {
    let mut grace_period = ReconnectGracePeriod::new(Instant::now(), RECONNECT_TIMEOUT);
    loop {
        let connected = connected();
        grace_period.observe(Instant::now(), connected.len());
        let pods = count_missing(&connected, &index.read().unwrap_or_else(PoisonError::into_inner));
        if pods == 0 {
            return;
        }
        if grace_period.has_ended(Instant::now()) {
            tracing::info!(
                pods,
                "some proxies are not connected to this replica: new imports no longer wait for them"
            );
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn count_missing(connected: &BTreeSet<String>, index: &ClusterIndex) -> usize {
    // A running pod makes calls even if it is not ready.
    let is_unready = |pod: &PodInfo| {
        !pod.ready && !pod.ips.is_empty() && matches!(pod.injection, PodInjectionState::Injected { .. })
    };
    let expected = index
        .pods
        .iter()
        .filter(|(key, pod)| is_unready(pod) || disconnection_kind(index, key, pod).is_some());
    expected.filter(|(key, _)| !connected.contains(&key.to_string())).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::INBOUND_PORT;
    use sealane_core::labels::STATUS_ANNOTATION;
    use serde_json::{from_value, json};

    #[tokio::test(start_paused = true)]
    async fn the_wait_ends_when_the_proxies_are_back_or_at_the_timeout() {
        let mut index = ClusterIndex::default();
        let injected = json!({INBOUND_PORT: "15008", STATUS_ANNOTATION: "injected"});
        for (name, ready, annotations) in
            [("cart", "True", &injected), ("job", "False", &injected), ("plain", "True", &json!({}))]
        {
            let metadata = json!({"namespace": "shop", "name": name, "annotations": annotations});
            let status = json!({"podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": ready}]});
            let object = from_value(json!({"metadata": metadata, "status": status})).unwrap();
            let (key, pod) = PodInfo::reduce(object, &mut Vec::new()).unwrap().unwrap();
            index.pods.insert(key, pod);
        }
        assert_eq!(count_missing(&BTreeSet::new(), &index), 2);
        let index = RwLock::new(index);
        for backoff in [0, 5, 600].map(Duration::from_secs) {
            let start = Instant::now();
            let connected = || {
                ["shop/cart", "shop/job"]
                    .into_iter()
                    .filter(|_| start.elapsed() >= backoff)
                    .map(str::to_owned)
                    .collect()
            };
            wait_for_pods(&index, connected).await;
            assert_eq!(start.elapsed().as_secs(), backoff.min(RECONNECT_TIMEOUT).as_secs());
        }
    }
}
