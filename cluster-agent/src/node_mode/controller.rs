//! The loops of node mode: they follow the DaemonSet and the pods, and release the pods that have left the mesh.

use super::assignments::{COMPONENT_LABEL, NodeAssignments};
use kube::api::{ApiResource, GroupVersionKind};
use kube::{Api, Client};
use sealane_agent_k8s::describe_api_error;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::worker_condition::PodTarget;
use sealane_agent_model::index::{ClusterIndex, KindKnowledge, NodeProxyInstallation};
use sealane_agent_source::SourceSyncState;
use sealane_core::name::PodKey;
use sealane_core::node_mode::NODE_PROXY;
use sealane_runtime::watch_ext;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const INSTALLATION_POLL_INTERVAL: Duration = Duration::from_secs(3);
const INSTALLATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time between two scans of the pods.
const RESYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The time between scans while the node proxy is not installed, and the last scan found nothing.
const IDLE_RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// After a scan, the next one waits this many times as long as it took. So scans take at most 5 % of a core.
const SCAN_PAUSE_FACTOR: u32 = 20;
/// A pod is released after it has been leaving for one to two such intervals. Its supervisor stops refusing plaintext meanwhile.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// A new agent releases no pod before the supervisors have had this time to reconnect.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(8);
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The component label of a supervisor that drains. A DaemonSet reports the oldest pod of each node, so `helm --wait` and
/// `kubectl rollout status` would wait for the whole drain if it still selected that pod.
const DRAINING_COMPONENT: &str = "node-proxy-draining";

/// Runs node mode in one replica of the agent.
#[derive(Clone)]
pub(crate) struct NodeModeController {
    pub(super) client: Client,
    pub(super) index: Arc<RwLock<ClusterIndex>>,
    /// `None` until the pods, the EgressPolicies and the DaemonSet are known.
    pub(super) assignments: watch::Sender<Option<Arc<NodeAssignments>>>,
    pub(super) stop: CancellationToken,
}

impl NodeModeController {
    /// Without `is_enabled` no pod is enrolled, and those that were are released.
    pub(crate) fn new(
        client: Client,
        index: Arc<RwLock<ClusterIndex>>,
        is_enabled: bool,
        stop: CancellationToken,
    ) -> Self {
        let controller = NodeModeController { client, index, assignments: watch::Sender::new(None), stop };
        controller.set_installation(if is_enabled {
            NodeProxyInstallation::Unknown
        } else {
            NodeProxyInstallation::Absent
        });
        controller
    }

    pub(super) fn installation(&self) -> NodeProxyInstallation {
        self.index.read().unwrap_or_else(PoisonError::into_inner).node_proxy
    }

    fn set_installation(&self, installation: NodeProxyInstallation) {
        self.index.write().unwrap_or_else(PoisonError::into_inner).node_proxy = installation;
    }

    /// Runs until stopped. `pod_changes` signals changes of the index.
    pub(crate) async fn run(
        self,
        sync_state: watch::Receiver<SourceSyncState>,
        pod_changes: watch::Receiver<()>,
        leadership: Leadership,
        replica: String,
    ) {
        let is_synced = || sync_state.borrow().not_synced_reason().is_none();
        let loops = async {
            tokio::join!(
                self.follow_daemon_set(),
                self.scan(sync_state.clone(), pod_changes),
                self.record_events(&replica, leadership.clone(), is_synced),
                self.release(leadership)
            )
        };
        self.stop.run_until_cancelled(loops).await;
    }

    /// Only the API server's answer changes the installation, so that an outage takes no pod out of the mesh.
    async fn follow_daemon_set(&self) {
        if self.installation() == NodeProxyInstallation::Absent {
            return;
        }
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", "DaemonSet"));
        let daemon_sets: Api<LenientObject> =
            Api::namespaced_with(self.client.clone(), NODE_PROXY, &resource);
        let mut last_error = None;
        loop {
            match timeout(INSTALLATION_TIMEOUT, daemon_sets.get_opt(NODE_PROXY)).await {
                Ok(Ok(found)) => {
                    last_error = None;
                    let is_present = found.is_some_and(|found| found.metadata.deletion_timestamp.is_none());
                    let now = if is_present {
                        NodeProxyInstallation::Present
                    } else {
                        NodeProxyInstallation::Absent
                    };
                    if now != self.installation() {
                        let installed = now == NodeProxyInstallation::Present;
                        tracing::info!(installed, "the node proxy's DaemonSet changed");
                        self.set_installation(now);
                    }
                }
                Ok(Err(error)) => {
                    let error = describe_api_error(&error);
                    if last_error.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!(error, "cannot read the node proxy's DaemonSet");
                    }
                }
                Err(_) => {}
            }
            sleep(INSTALLATION_POLL_INTERVAL).await;
        }
    }

    async fn scan(&self, sync_state: watch::Receiver<SourceSyncState>, mut pod_changes: watch::Receiver<()>) {
        loop {
            let (began, installation) = (Instant::now(), self.installation());
            if sync_state.borrow().not_synced_reason().is_none()
                && installation != NodeProxyInstallation::Unknown
            {
                let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
                // Assignments without the EgressPolicies would remove the rules for DNS and UDP from running pods.
                if index.egress_knowledge != KindKnowledge::Unknown {
                    watch_ext::send_if_changed(
                        &self.assignments,
                        Some(Arc::new(NodeAssignments::of(&index))),
                    );
                }
            }
            sleep(began.elapsed() * SCAN_PAUSE_FACTOR).await;
            let is_empty = self.assignments.borrow().as_deref() == Some(&NodeAssignments::default());
            while is_empty
                && self.installation() == NodeProxyInstallation::Absent
                && began.elapsed() < IDLE_RESYNC_INTERVAL
            {
                sleep(RESYNC_INTERVAL).await;
            }
            tokio::select! {
                () = sleep(RESYNC_INTERVAL) => {}
                () = watch_ext::next_change(&mut pod_changes), if installation != NodeProxyInstallation::Absent => {}
            }
        }
    }

    async fn release(&self, leadership: Leadership) {
        let mut due = BTreeSet::new();
        sleep(RECONNECT_GRACE_PERIOD).await;
        loop {
            sleep(RELEASE_INTERVAL).await;
            let Some(assignments) = self.assignments.borrow().clone() else { continue };
            let mut error = None;
            for (uid, key) in assignments.to_detach.iter().filter(|_| leadership.may_write()) {
                let written =
                    target(key, uid).set_label(&self.client, COMPONENT_LABEL, DRAINING_COMPONENT).await;
                error = written.err().map(|error| (key, error)).or(error);
            }
            for (uid, key) in
                assignments.to_release.iter().filter(|(uid, _)| due.contains(*uid) && leadership.may_write())
            {
                error =
                    target(key, uid).release(&self.client).await.err().map(|error| (key, error)).or(error);
            }
            if let Some((pod, error)) = error {
                tracing::warn!(%pod, error, "cannot update a pod for node mode");
                sleep(WRITE_RETRY_DELAY).await;
            }
            due = assignments.to_release.keys().cloned().collect();
        }
    }
}

pub(super) fn target<'a>(key: &'a PodKey, uid: &'a str) -> PodTarget<'a> {
    PodTarget { namespace: key.namespace.as_str(), name: &key.name, uid }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_source::SourceStatusPublisher;

    #[tokio::test(start_paused = true)]
    async fn supervisors_get_no_pods_while_the_egress_policies_are_unknown() {
        let unused = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::pending::<Result<http::Response<kube::client::Body>, std::io::Error>>()
        });
        let controller = NodeModeController::new(
            Client::new(unused, "shop"),
            Arc::default(),
            false,
            CancellationToken::new(),
        );
        let source = SourceStatusPublisher::default();
        source.ready();
        for (knowledge, has_assignments) in [(KindKnowledge::Unknown, false), (KindKnowledge::Complete, true)]
        {
            controller.index.write().unwrap().egress_knowledge = knowledge;
            let scan = controller.scan(source.sync_state(), watch::channel(()).1);
            timeout(RESYNC_INTERVAL, scan).await.unwrap_err();
            assert_eq!(controller.assignments.borrow().is_some(), has_assignments);
        }
    }
}
