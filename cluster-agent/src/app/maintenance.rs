//! Maintains the Kubernetes objects that proxies need besides their configuration.

use super::platform::Place;
use super::tasks::Tasks;
use crate::app::legacy_gateway;
use sealane_agent_identity::root_rotation::reconciler::Published;
use sealane_agent_identity::roots_config_map;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_core::name::Namespace;
use std::collections::BTreeSet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Spawns the loops, on Kubernetes only. They write under the Lease.
pub(super) fn spawn(
    place: &Place,
    (tasks, writers): (&Tasks, &TaskTracker),
    (namespaces, roots): (watch::Receiver<BTreeSet<Namespace>>, watch::Receiver<Published>),
    leadership: &Leadership,
    stop: &CancellationToken,
) {
    let Place::Kubernetes { client, args, .. } = place else { return };
    let kept = roots_config_map::keep(client.clone(), namespaces, roots, leadership.clone(), stop.clone());
    tasks.spawn(writers.track_future(kept));
    let (client, namespace) = (client.clone(), args.namespace.clone());
    let retired = legacy_gateway::retire(client, namespace, leadership.clone(), stop.clone());
    tasks.spawn(writers.track_future(retired));
}
