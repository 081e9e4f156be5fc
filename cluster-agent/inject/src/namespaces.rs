//! Finds the namespaces that need the cluster's root certificates: the agents' own, the node proxy's, and those with pods of a
//! Gateway or with pods that have or will have a sidecar.

use sealane_agent_model::index::ClusterIndex;
use sealane_agent_source::SourceSyncState;
use sealane_core::labels::MeshMode;
use sealane_core::name::Namespace;
use sealane_core::node_mode::NODE_PROXY;
use sealane_ingress::config::NAME_PREFIX;
use sealane_runtime::watch_ext;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// How often the namespaces that need the roots are recomputed. A pod that is created before its namespace has the roots
/// waits for them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Publishes the namespaces until stopped. Publishes nothing before the initial sync, because a namespace that seems to need
/// no roots would lose them.
pub async fn follow(
    (index, sync_state): (Arc<RwLock<ClusterIndex>>, watch::Receiver<SourceSyncState>),
    own: Namespace,
    is_injecting: bool,
    namespaces: watch::Sender<BTreeSet<Namespace>>,
    stop: CancellationToken,
) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        if sync_state.borrow().not_synced_reason().is_some() {
            continue;
        }
        let found = namespaces_needing_roots(
            &index.read().unwrap_or_else(PoisonError::into_inner),
            &own,
            is_injecting,
        );
        watch_ext::send_if_changed(&namespaces, found);
    }
}

/// The namespaces that need the roots ConfigMap. Skips terminating namespaces, which accept no new objects.
fn namespaces_needing_roots(
    index: &ClusterIndex,
    own: &Namespace,
    is_injecting: bool,
) -> BTreeSet<Namespace> {
    let enabled = index
        .namespaces
        .iter()
        .filter(|(_, part)| matches!(part.mesh_mode(), Ok(Some(MeshMode::ImportsOnly | MeshMode::Sidecar))));
    let served = index.pods.iter().filter(|(key, pod)| {
        pod.inbound_port.is_some() && !pod.mesh.node.is_announced() || key.namespace.as_str() == NODE_PROXY
    });
    let injected = enabled.map(|(name, _)| name).chain(served.map(|(key, _)| &key.namespace));
    let ingresses = index.pods.iter().filter(|(_, pod)| {
        pod.account.as_ref().is_some_and(|account| account.as_str().starts_with(NAME_PREFIX))
    });
    let all = injected.filter(|_| is_injecting).chain(ingresses.map(|(key, _)| &key.namespace)).chain([own]);
    let is_active = |name: &&Namespace| index.namespaces.get(*name).is_none_or(|part| !part.terminating);
    all.filter(is_active).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::{FieldErrors, INBOUND_PORT, NamespacePart, PodInfo};
    use sealane_agent_source::SourceStatusPublisher;
    use sealane_core::labels::{INJECT_LABEL, MESH_LABEL};
    use serde_json::json;

    #[tokio::test(start_paused = true)]
    async fn nothing_is_published_before_initial_sync() {
        let findings = SourceStatusPublisher::default();
        let own = Namespace::parse("sealane-system").unwrap();
        let sender: watch::Sender<BTreeSet<Namespace>> = watch::Sender::default();
        let mut namespaces = sender.subscribe();
        let read = (Arc::default(), findings.sync_state());
        tokio::spawn(follow(read, own.clone(), true, sender, CancellationToken::new()));
        tokio::time::sleep(POLL_INTERVAL * 3).await;
        assert_eq!(*namespaces.borrow(), BTreeSet::new());
        findings.ready();
        namespaces.changed().await.unwrap();
        assert_eq!(*namespaces.borrow(), BTreeSet::from([own]));
    }

    #[test]
    fn namespaces_that_ask_for_sidecars_or_have_some_need_the_roots() {
        let mut index = ClusterIndex::default();
        for (name, labels, deleted) in [
            ("asks", json!({INJECT_LABEL: "enabled"}), None),
            ("meshed", json!({MESH_LABEL: "sidecar"}), None),
            ("refuses", json!({INJECT_LABEL: "disabled"}), None),
            ("left", json!({INJECT_LABEL: "enabled", MESH_LABEL: "disabled"}), None),
            ("ends", json!({INJECT_LABEL: "enabled"}), Some("2026-01-01T00:00:00Z")),
        ] {
            let object = json!({"metadata": {"name": name, "labels": labels, "deletionTimestamp": deleted}});
            let (name, part) = NamespacePart::reduce(serde_json::from_value(object).unwrap()).unwrap();
            index.namespaces.insert(name, part);
        }
        for (namespace, annotations) in [
            ("has", json!({INBOUND_PORT: "15008"})),
            ("ends", json!({INBOUND_PORT: "15008"})),
            ("without", json!({})),
        ] {
            let object =
                json!({"metadata": {"name": "a", "namespace": namespace, "annotations": annotations}});
            let reduced = PodInfo::reduce(serde_json::from_value(object).unwrap(), &mut FieldErrors::new());
            let (key, pod) = reduced.unwrap().unwrap();
            index.pods.insert(key, pod);
        }
        let expected =
            ["asks", "has", "meshed", "sealane-system"].map(|name| Namespace::parse(name).unwrap());
        let own = Namespace::parse("sealane-system").unwrap();
        assert_eq!(namespaces_needing_roots(&index, &own, true), BTreeSet::from(expected));

        let ingress = json!({"metadata": {"name": "a", "namespace": "edge"},
            "spec": {"serviceAccountName": "sealane-ingress-public"}});
        let reduced = PodInfo::reduce(serde_json::from_value(ingress).unwrap(), &mut FieldErrors::new());
        let (key, pod) = reduced.unwrap().unwrap();
        let expected = BTreeSet::from([key.namespace.clone(), own.clone()]);
        index.pods.insert(key, pod);
        assert_eq!(namespaces_needing_roots(&index, &own, false), expected);
    }
}
