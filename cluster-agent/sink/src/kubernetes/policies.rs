//! The conditions of AccessPolicies and EgressPolicies for the status writer, and [`events`] about denied callers.
//!
//! The desired conditions are computed by the model. A policy is read only if they differ from the last
//! written ones.

pub mod events;

use super::status_writer::{StatusPatch, StatusSnapshot, StatusSource, StatusUpdate, run_status_writer};
use kube::Client;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::access_status::{ProxyAccessReports, access_statuses};
use sealane_agent_model::catalog::LocalCatalog;
use sealane_agent_model::egress_status::{ProxyEgressGaps, egress_statuses};
use sealane_agent_model::index::{ClusterIndex, PolicyKey};
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::policy_status::PolicyStatus;
use sealane_agent_model::proxy_config::{ProxyStatus, SharedProxyConfig};
use sealane_agent_model::token_keys::KeySetStatuses;
use sealane_core::kind::Kind;
use sealane_runtime::watch_ext;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// The minimum interval between reconciles of policy conditions: proxies report constantly, and each reconcile scans all
/// pods.
const MIN_RECONCILE_INTERVAL: Duration = Duration::from_secs(5);
/// The conditions are also computed after this time, because no signal covers every Service that an authorizer may be.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// The inputs for computing the status conditions of AccessPolicies and EgressPolicies.
#[derive(Debug, Clone)]
pub struct PolicyStatusInputs {
    /// The index of the cluster's objects.
    pub index: Arc<RwLock<ClusterIndex>>,
    /// The catalog, which changes when policies or the pods behind exports change.
    pub catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    /// Signals a change of any pod, exported or not, such as that of its worker's condition.
    pub pod_changes: watch::Receiver<()>,
    /// The configuration of the proxies, which has the imports.
    pub config: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    /// The translation of the Gateways, which has their routes.
    pub ingress: watch::Receiver<Option<Arc<IngressState>>>,
    /// The status of the proxies connected to this agent replica.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The reports of other replicas' proxies.
    pub others: watch::Receiver<Vec<ProxyStatus>>,
    /// The key sets that this replica fetches.
    pub key_sets: watch::Receiver<Arc<KeySetStatuses>>,
    /// Whether this replica is the leader and may write.
    pub leadership: Leadership,
}

impl PolicyStatusInputs {
    /// The current status of each AccessPolicy. It needs no API server, so a manifest cluster has it too.
    pub fn access_statuses(&mut self) -> BTreeMap<PolicyKey, PolicyStatus> {
        self.catalog.mark_unchanged();
        self.pod_changes.mark_unchanged();
        let (config, key_sets) = (self.config.borrow().clone(), self.key_sets.borrow_and_update().clone());
        let proxies = ProxyAccessReports::of(
            self.proxies.borrow_and_update().values().chain(self.others.borrow_and_update().iter()),
        );
        let ingress = self.ingress.borrow_and_update().clone();
        let gateways = ingress.as_ref().map(|state| &state.translation);
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        access_statuses(&index, &proxies, &key_sets, config.as_deref(), gateways)
    }

    /// The current status of each EgressPolicy; empty while the agent starts.
    #[must_use]
    pub fn egress_statuses(&self) -> BTreeMap<PolicyKey, PolicyStatus> {
        let Some(config) = self.config.borrow().clone() else { return BTreeMap::new() };
        let gaps = ProxyEgressGaps::of(self.proxies.borrow().values().chain(self.others.borrow().iter()));
        egress_statuses(&self.index.read().unwrap_or_else(PoisonError::into_inner), &gaps, &config)
    }

    fn wanted_of_all_kinds(&mut self) -> BTreeMap<(Kind, PolicyKey), PolicyStatus> {
        self.config.mark_unchanged();
        let access =
            self.access_statuses().into_iter().map(|(key, status)| ((Kind::AccessPolicy, key), status));
        let egress =
            self.egress_statuses().into_iter().map(|(key, status)| ((Kind::EgressPolicy, key), status));
        access.chain(egress).collect()
    }
}

/// Reconciles the conditions until stopped.
pub async fn run_policy_status_reconciler(
    client: Client,
    inputs: PolicyStatusInputs,
    stop: CancellationToken,
) {
    let leadership = inputs.leadership.clone();
    run_status_writer(client, PolicyStatusSource { inputs, idle_since: None }, leadership, stop).await;
}

struct PolicyStatusSource {
    inputs: PolicyStatusInputs,
    /// When the writer began to wait after the last snapshot.
    idle_since: Option<Instant>,
}

impl StatusSource for PolicyStatusSource {
    type Snapshot = PolicySnapshot;

    fn snapshot(&mut self) -> PolicySnapshot {
        self.idle_since = None;
        PolicySnapshot(self.inputs.wanted_of_all_kinds())
    }

    async fn changed(&mut self) {
        let (since, inputs) = (*self.idle_since.get_or_insert_with(Instant::now), &mut self.inputs);
        sleep_until(since + MIN_RECONCILE_INTERVAL).await;
        tokio::select! {
            () = sleep_until(since + RESYNC_INTERVAL) => {}
            () = watch_ext::next_change(&mut inputs.catalog) => {}
            () = watch_ext::next_change(&mut inputs.config) => {}
            () = watch_ext::next_change(&mut inputs.ingress) => {}
            () = watch_ext::next_change(&mut inputs.pod_changes) => {}
            () = watch_ext::next_change(&mut inputs.proxies) => {}
            () = watch_ext::next_change(&mut inputs.others) => {}
            () = watch_ext::next_change(&mut inputs.key_sets) => {}
        }
    }
}

#[derive(Default)]
struct PolicySnapshot(BTreeMap<(Kind, PolicyKey), PolicyStatus>);

impl StatusSnapshot for PolicySnapshot {
    type Key = (Kind, PolicyKey);

    fn changed_since(&self, before: &Self) -> BTreeSet<Self::Key> {
        self.0.keys().filter(|key| before.0.get(*key) != self.0.get(*key)).cloned().collect()
    }

    fn patch(&self, key: &Self::Key) -> Option<StatusPatch<'_>> {
        let (status, (kind, policy)) = (self.0.get(key)?, key);
        Some(StatusPatch {
            kind: *kind,
            version: kind.versions()[0],
            object: ObjectName { namespace: policy.namespace.to_string(), name: policy.name.clone() },
            update: StatusUpdate::ApplyConditions {
                generation: status.generation,
                drafts: &status.conditions,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Method, Request, Response};
    use kube::client::Body;
    use sealane_agent_model::access_status::testing::{pod, policy};
    use sealane_agent_model::index::policy::KeySource;
    use serde_json::{Value, json};
    use std::convert::Infallible;
    use tokio::sync::mpsc;
    use tokio::time::sleep;

    #[test]
    fn only_a_policy_with_tokens_has_the_condition_keys_ready() {
        let mut inputs = PolicyStatusInputs {
            index: Arc::default(),
            catalog: watch::Sender::default().subscribe(),
            pod_changes: watch::Sender::default().subscribe(),
            config: watch::Sender::default().subscribe(),
            ingress: watch::Sender::default().subscribe(),
            proxies: watch::Sender::default().subscribe(),
            others: watch::Sender::default().subscribe(),
            key_sets: watch::Sender::default().subscribe(),
            leadership: Leadership::single_replica(),
        };
        let index = inputs.index.clone();
        let mut status = || {
            let (_, wanted) = inputs.access_statuses().pop_first().unwrap();
            wanted.conditions.iter().find(|draft| draft.kind == "KeysReady").map(|draft| draft.status)
        };
        index.write().unwrap().apply(policy(json!({"rules": [{"namespaces": ["web"]}]})));
        assert_eq!(status(), None);
        for policy in index.write().unwrap().policies.values_mut() {
            policy.key_sources.insert("a".to_owned(), KeySource::Inline { jwks: Vec::new() });
        }
        assert_eq!(status(), Some("True"));
    }

    #[tokio::test(start_paused = true)]
    async fn policy_change_in_idle_cluster_updates_status_immediately() {
        let (tell, mut requests) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: Request<Body>| {
            let tell = tell.clone();
            async move {
                if request.method() == Method::PATCH {
                    let sent = request.into_body().collect_bytes().await.unwrap();
                    let sent: Value = serde_json::from_slice(&sent).unwrap();
                    let _ = tell.send(sent["status"]["conditions"][1]["reason"].clone());
                }
                let answer = json!({"metadata": {"name": "all", "namespace": "shop"}});
                Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
            }
        });
        let index = Arc::new(RwLock::new(ClusterIndex::default()));
        let change = |change| drop(index.write().unwrap().apply(change));
        change(pod("a", Some(15008)));
        change(policy(json!({"rules": [{"namespaces": ["web"]}]})));
        let (catalog, proxies, others) =
            (watch::Sender::new(None), watch::Sender::default(), watch::Sender::default());
        let pod_changes = watch::Sender::new(());
        let inputs = PolicyStatusInputs {
            index: index.clone(),
            catalog: catalog.subscribe(),
            pod_changes: pod_changes.subscribe(),
            config: watch::Sender::default().subscribe(),
            ingress: watch::Sender::default().subscribe(),
            proxies: proxies.subscribe(),
            others: others.subscribe(),
            key_sets: watch::Sender::default().subscribe(),
            leadership: Leadership::single_replica(),
        };
        let stop = CancellationToken::new();
        let task =
            tokio::spawn(run_policy_status_reconciler(Client::new(service, "default"), inputs, stop.clone()));
        assert_eq!(requests.recv().await, Some(json!("Unencrypted")));

        sleep(MIN_RECONCILE_INTERVAL * 2).await;
        change(policy(json!({"rules": [{"namespaces": ["web"]}], "mtls": "Strict"})));
        let changed = Instant::now();
        catalog.send_replace(None);
        assert_eq!(requests.recv().await, Some(json!("Enforced")));
        assert!(
            changed.elapsed() < MIN_RECONCILE_INTERVAL,
            "the clock stands still while there is something to do"
        );

        change(pod("a", None));
        pod_changes.send_replace(());
        assert_eq!(requests.recv().await, Some(json!("PodsWithoutProxy")));
        assert!(changed.elapsed() < RESYNC_INTERVAL, "a change of a pod waited for the resync");
        stop.cancel();
        task.await.unwrap();
    }
}
