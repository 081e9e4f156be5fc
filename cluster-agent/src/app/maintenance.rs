//! Maintains the Kubernetes objects that proxies need besides their configuration.

use super::platform::AgentPlatform;
use super::tasks::TaskSupervisor;
use crate::app::legacy_gateway;
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_identity::roots_config_map;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_core::name::Namespace;
use std::collections::BTreeSet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns the loops that maintain the root certificate ConfigMaps and delete the legacy gateway. They run on Kubernetes
/// only, and only the leader writes.
pub(super) fn spawn(
    platform: &AgentPlatform,
    (tasks, writers): (&TaskSupervisor, &TaskTracker),
    (namespaces, roots): (watch::Receiver<BTreeSet<Namespace>>, watch::Receiver<PublishedRoots>),
    leadership: &Leadership,
    stop: &CancellationToken,
) {
    let AgentPlatform::Kubernetes { client, args, .. } = platform else { return };
    let roots_task = roots_config_map::run_roots_map_reconciler(
        client.clone(),
        namespaces,
        roots,
        leadership.clone(),
        stop.clone(),
    );
    tasks.spawn(writers.track_future(roots_task));
    let (client, namespace) = (client.clone(), args.namespace.clone());
    let retired = legacy_gateway::retire(client, namespace, leadership.clone(), stop.clone());
    tasks.spawn(writers.track_future(retired));
}
