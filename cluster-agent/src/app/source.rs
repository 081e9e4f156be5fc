//! Turns source events into the cluster's catalog.

use super::node_outage::OutageDetector;
use crate::health::gateways::PodInfoPublisher;
use crate::proxy_api::local_calls::SubscriptionRegistry;
use sealane_agent_model::catalog::{LocalCatalog, LocalCluster};
use sealane_agent_model::index::{AffectedKeys, ClusterIndex, MeshChanges};
use sealane_agent_source::kubernetes::PODS_RESOURCE;
use sealane_agent_source::{SourceEvent, SourceStatusPublisher};
use sealane_core::name::PodKey;
use sealane_trust::clock;
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Applies source events to the index and the catalog. `pod` is the pod of this process.
pub(super) async fn run_catalog_builder(
    mut events: mpsc::Receiver<SourceEvent>,
    (index, pod): (Arc<RwLock<ClusterIndex>>, Option<PodKey>),
    own: Arc<LocalCluster>,
    published: watch::Sender<Option<Arc<LocalCatalog>>>,
    (findings, cluster_watches, subscriptions): (
        SourceStatusPublisher,
        PodInfoPublisher,
        SubscriptionRegistry,
    ),
    stop: CancellationToken,
) {
    let (mut catalog, mut sees_pods) = (LocalCatalog::default(), true);
    let (mut ready, mut api_unreachable, mut outage) = (false, false, OutageDetector::default());
    loop {
        let event = tokio::select! {
            () = stop.cancelled() => return,
            event = events.recv() => match event {
                Some(event) => Some(event),
                None => return,
            },
            () = outage.expired() => None,
        };
        let (mut touched, mut first) = (AffectedKeys::default(), false);
        let mut mesh_changes = MeshChanges::default();
        let mut index = index.write().unwrap_or_else(PoisonError::into_inner);
        match event {
            Some(SourceEvent::Changed(changes)) if ready => {
                changes
                    .into_iter()
                    .for_each(|change| touched.merge(index.apply_tracked(change, &mut mesh_changes)));
            }
            // No sidecar gets a configuration before the initial sync, so there is nothing to invalidate.
            Some(SourceEvent::Changed(changes)) => {
                changes.into_iter().for_each(|change| touched.merge(index.apply(change)));
            }
            Some(SourceEvent::Ready) => {
                (ready, first) = (true, true);
                index.prune_announced_pods(&mut mesh_changes);
            }
            Some(SourceEvent::Problems(problems)) => {
                findings.problems(problems);
                touched.merge(index.set_service_errors(findings.errors().borrow().services.clone()));
            }
            Some(SourceEvent::Unavailable(failures)) => {
                sees_pods = !failures.contains_key(PODS_RESOURCE);
                findings.unavailable(failures);
            }
            Some(SourceEvent::EndpointWatchDown(now)) => api_unreachable = now,
            None => {}
        }
        if ready {
            let silent = pod.as_ref().and_then(|pod| index.unreachable_since(pod));
            let affected =
                match outage.observe(api_unreachable, silent.is_some(), tokio::time::Instant::now()) {
                    Some(true) => index.begin_outage(silent.unwrap_or_else(clock::now)),
                    Some(false) => log_outage_end(index.end_outage()),
                    None => AffectedKeys::default(),
                };
            index.mark_cluster_ips(&affected.services, &mut mesh_changes);
            touched.merge(affected);
            if !own.on_kubernetes {
                subscriptions.announce_created_pods(&mut index, &mut mesh_changes);
            }
            index.track_route_backends(&mesh_changes);
            subscriptions.publish(&index, mesh_changes);
        }
        let changed = catalog.update(&index, &own, &touched);
        findings.exports(&catalog.errors);
        if ready {
            cluster_watches.publish(&index, sees_pods);
        }
        if ready && (changed || first) {
            published.send_replace(Some(Arc::new(catalog.clone())));
        }
        if first {
            findings.ready();
            let (exports, namespaces) = (catalog.shards.len(), catalog.interest.len());
            tracing::info!(exports, namespaces, "cluster read");
        }
    }
}

/// Logs how many services still have endpoints on unreachable nodes after an outage.
fn log_outage_end(affected: AffectedKeys) -> AffectedKeys {
    if !affected.services.is_empty() {
        let services = affected.services.len();
        tracing::warn!(
            services,
            "some nodes did not recover after an outage: treating their endpoints as not ready"
        );
    }
    affected
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::testing::{endpoint, export, facts, key, own, pod, slice};
    use sealane_agent_model::index::{IndexChange, IndexedObject, NodeInfo};
    use sealane_core::model::service::ServiceKind;
    use sealane_core::time::Millis;
    use std::time::Duration;

    /// A test cluster that exports `shop/web`. The service's only pod runs on the agent's node.
    struct CatalogFixture {
        source: mpsc::Sender<SourceEvent>,
        catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    }

    impl CatalogFixture {
        async fn start() -> Self {
            let (source, events) = mpsc::channel(8);
            let published = watch::Sender::new(None);
            let catalog = published.subscribe();
            let IndexedObject::Pod(agent, _) = pod(None) else { unreachable!() };
            let at = (Arc::default(), Some(agent));
            let stop = CancellationToken::new();
            let publishers = (
                SourceStatusPublisher::default(),
                PodInfoPublisher::default(),
                SubscriptionRegistry::default(),
            );
            tokio::spawn(run_catalog_builder(events, at, Arc::new(own()), published, publishers, stop));
            let parts = [facts(ServiceKind::ClusterIp), export(), pod(None), served(true)];
            let this = CatalogFixture { source, catalog };
            this.send(SourceEvent::Changed(parts.map(IndexChange::Put).to_vec())).await;
            this.send(SourceEvent::Ready).await;
            this
        }

        async fn send(&self, event: SourceEvent) {
            self.source.send(event).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        async fn put(&self, part: IndexedObject) {
            self.send(SourceEvent::Changed(vec![IndexChange::Put(part)])).await;
        }

        /// Whether the exported endpoint is ready.
        fn is_ready(&self) -> bool {
            let catalog = self.catalog.borrow().clone().unwrap();
            catalog.shards[&key()].endpoints().all(|endpoint| endpoint.ready)
        }
    }

    fn served(ready: bool) -> IndexedObject {
        let mut endpoint = endpoint("10.1.0.1", Some("web-0"));
        endpoint.ready = ready;
        slice(vec![endpoint])
    }

    fn node(silent: bool) -> IndexedObject {
        IndexedObject::Node(
            "n1".to_owned(),
            NodeInfo { unreachable_since: silent.then(clock::now), ..NodeInfo::default() },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_node_keeps_endpoints_for_grace_period_after_outage() {
        let fixture = CatalogFixture::start().await;
        fixture.send(SourceEvent::EndpointWatchDown(true)).await;
        // Both outages end just before a multiple of their grace period, which must not shorten it.
        tokio::time::sleep(Duration::from_secs(299)).await;
        fixture.send(SourceEvent::EndpointWatchDown(false)).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        // The endpoint stays ready even if its not-ready event arrives before the node's unreachable event.
        fixture.put(served(false)).await;
        assert!(fixture.is_ready());
        fixture.put(node(true)).await;
        tokio::time::sleep(Duration::from_secs(599)).await;
        assert!(fixture.is_ready(), "the agent is on that node, and lives");
        fixture.put(node(false)).await;
        tokio::time::sleep(Duration::from_secs(50)).await;
        assert!(fixture.is_ready(), "its pods are yet to be heard of");
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert!(!fixture.is_ready(), "nobody says any more that it is");
    }

    #[tokio::test(start_paused = true)]
    async fn endpoints_follow_slices_without_an_outage() {
        let fixture = CatalogFixture::start().await;
        fixture.put(served(false)).await;
        assert!(!fixture.is_ready());
        fixture.put(served(true)).await;
        fixture
            .put(IndexedObject::Node(
                "other".to_owned(),
                NodeInfo { unreachable_since: Some(Millis(1)), ..NodeInfo::default() },
            ))
            .await;
        fixture.put(served(false)).await;
        assert!(!fixture.is_ready(), "another node is silent, not that of the agent");
    }
}
