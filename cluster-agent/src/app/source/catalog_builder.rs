//! Turns source events into the cluster's catalog.

use super::node_outage::{OutageDetector, OutagePhase};
use crate::health::gateways::PodInfoPublisher;
use crate::proxy_api::local_calls::SubscriptionRegistry;
use sealane_agent_inject::RootNamespaces;
use sealane_agent_model::catalog::{LocalCatalog, LocalCluster};
use sealane_agent_model::config_journal::ConfigJournal;
use sealane_agent_model::index::{AffectedKeys, ClusterIndex, IngressVersions, KindKnowledge, MeshChanges};
use sealane_agent_source::kubernetes::PODS_RESOURCE;
use sealane_agent_source::{SourceEvent, SourceStatusPublisher};
use sealane_core::name::PodKey;
use sealane_core::time::Millis;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// What the catalog builder publishes besides the catalog.
#[derive(Clone, Default)]
pub(super) struct SourcePublishers {
    pub(super) findings: SourceStatusPublisher,
    pub(super) cluster_watches: PodInfoPublisher,
    pub(super) subscriptions: SubscriptionRegistry,
    pub(super) journal: watch::Sender<ConfigJournal>,
    pub(super) ingress: watch::Sender<IngressVersions>,
    pub(super) root_namespaces: RootNamespaces,
}

/// Applies source events to the index and the catalog. `pod` is the pod of this process.
pub(super) async fn run_catalog_builder(
    mut events: mpsc::Receiver<SourceEvent>,
    (index, pod): (Arc<RwLock<ClusterIndex>>, Option<PodKey>),
    own: Arc<LocalCluster>,
    published: watch::Sender<Option<Arc<LocalCatalog>>>,
    publishers: SourcePublishers,
    stop: CancellationToken,
) {
    let SourcePublishers { findings, cluster_watches, subscriptions, journal, ingress, root_namespaces } =
        publishers;
    let (mut catalog, mut sees_pods, mut is_journal_synced) = (LocalCatalog::default(), true, false);
    let (mut ready, mut api_unreachable, mut outage) = (false, false, OutageDetector::default());
    loop {
        let event = tokio::select! {
            () = stop.cancelled() => return,
            event = events.recv() => if event.is_some() { event } else { return },
            () = outage.expired() => None,
        };
        let (mut touched, mut first) = (AffectedKeys::default(), false);
        let mut mesh_changes = MeshChanges::default();
        let mut index = index.write().unwrap_or_else(PoisonError::into_inner);
        match event {
            Some(SourceEvent::Changed(changes)) if ready => {
                for change in changes {
                    let key = change.key();
                    root_namespaces.observe(&index, &change);
                    touched.merge(index.apply_tracked(change, &mut mesh_changes));
                    journal.send_if_modified(|journal| journal.observe(&index, &key, clock::now()));
                }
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
            Some(SourceEvent::IngressSync(sync)) => index.ingress.set_sync(sync),
            Some(SourceEvent::Unlisted(kinds)) => {
                index.set_unlisted(&kinds, &mut mesh_changes);
                findings.unlisted(kinds);
            }
            None => {}
        }
        // The journal would take EgressPolicies that are unknown for removed ones.
        if ready && !is_journal_synced && index.egress_knowledge != KindKnowledge::Unknown {
            is_journal_synced = true;
            journal.send_modify(|journal| journal.resync(&index, clock::now()));
        }
        if ready {
            let silent = pod.as_ref().and_then(|pod| index.unreachable_since(pod));
            let phase = outage.observe(api_unreachable, silent.is_some(), tokio::time::Instant::now());
            let affected = apply_outage_phase(&mut index, phase, silent);
            index.mark_cluster_ips(&affected.services, &mut mesh_changes);
            touched.merge(affected);
            if !own.on_kubernetes {
                subscriptions.announce_created_pods(&mut index, &mut mesh_changes);
            }
            index.track_route_backends(&mesh_changes);
            subscriptions.publish(&index, mesh_changes);
            watch_ext::send_if_changed(&ingress, index.ingress.versions());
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

/// Tells the index which endpoints to keep ready. `own_node_marked` is when the agent's node was marked unreachable.
fn apply_outage_phase(
    index: &mut ClusterIndex,
    phase: Option<OutagePhase>,
    own_node_marked: Option<Millis>,
) -> AffectedKeys {
    match phase {
        Some(OutagePhase::GracePeriod) => index.retain_all_nodes(own_node_marked.unwrap_or_else(clock::now)),
        Some(OutagePhase::KubeletRecovery) => index.retain_marked_nodes(),
        Some(OutagePhase::SliceRecovery) => log_withdrawal(index.retain_recovered_nodes()),
        None => log_withdrawal(index.end_outage()),
    }
}

/// Logs how many services lose endpoints that were kept ready during an outage.
fn log_withdrawal(affected: AffectedKeys) -> AffectedKeys {
    if !affected.services.is_empty() {
        let services = affected.services.len();
        tracing::warn!(
            services,
            "some nodes or EndpointSlices did not recover after an outage: treating their endpoints as not ready"
        );
    }
    affected
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::testing::{endpoint, export, facts, key, own, pod, slice};
    use sealane_agent_model::index::{IndexChange, IndexedObject, NodeInfo, PodInfo};
    use sealane_core::kind::Kind;
    use sealane_core::model::service::ServiceKind;
    use std::time::Duration;

    /// The node of the service's only pod.
    const POD_NODE: &str = "n1";
    /// The agent's node, in tests where it differs from [`POD_NODE`].
    const AGENT_NODE: &str = "n2";

    /// A test cluster that exports `shop/web`.
    struct CatalogFixture {
        source: mpsc::Sender<SourceEvent>,
        catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    }

    impl CatalogFixture {
        async fn start(agent_node: &str) -> Self {
            let (source, events) = mpsc::channel(8);
            let published = watch::Sender::new(None);
            let catalog = published.subscribe();
            let IndexedObject::Pod(web, info) = pod(None) else { unreachable!() };
            let agent = PodKey { name: "agent".into(), ..web };
            let info = PodInfo { node: Some(agent_node.into()), ips: Vec::new(), ..info };
            let at = (Arc::default(), Some(agent.clone()));
            let stop = CancellationToken::new();
            let publishers = SourcePublishers::default();
            tokio::spawn(run_catalog_builder(events, at, Arc::new(own()), published, publishers, stop));
            let parts = [facts(ServiceKind::ClusterIp), export(), pod(None), served(true)];
            let this = CatalogFixture { source, catalog };
            this.send(SourceEvent::Changed(parts.map(IndexChange::Put).to_vec())).await;
            this.put(IndexedObject::Pod(agent, info)).await;
            this.put(reachable(POD_NODE)).await;
            this.put(reachable(agent_node)).await;
            this.send(SourceEvent::Ready).await;
            this
        }

        /// Starts with the agent on [`AGENT_NODE`], and returns at the end of an API server outage.
        async fn after_api_outage(seconds: u64) -> Self {
            let this = Self::start(AGENT_NODE).await;
            this.api_outage(seconds).await;
            this
        }

        async fn api_outage(&self, seconds: u64) {
            self.send(SourceEvent::EndpointWatchDown(true)).await;
            advance(seconds).await;
            self.send(SourceEvent::EndpointWatchDown(false)).await;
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

    fn reachable(node: &str) -> IndexedObject {
        IndexedObject::Node(node.to_owned(), NodeInfo::default())
    }

    fn unreachable(node: &str) -> IndexedObject {
        let info = NodeInfo { unreachable_since: Some(clock::now()), ..NodeInfo::default() };
        IndexedObject::Node(node.to_owned(), info)
    }

    async fn advance(seconds: u64) {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_node_keeps_endpoints_for_grace_period_after_outage() {
        // Both outages end just before a multiple of their grace period, which must not shorten it.
        let fixture = CatalogFixture::after_api_outage(299).await;
        advance(10).await;
        // The endpoint stays ready even if its not-ready event arrives before the node's unreachable event.
        fixture.put(served(false)).await;
        assert!(fixture.is_ready());
        fixture.put(unreachable(POD_NODE)).await;
        fixture.put(unreachable(AGENT_NODE)).await;
        advance(599).await;
        assert!(fixture.is_ready(), "the agent's node is marked too, and the agent runs");
        fixture.put(reachable(AGENT_NODE)).await;
        advance(59).await;
        assert!(fixture.is_ready(), "the other node may still report");
        advance(2).await;
        assert!(!fixture.is_ready(), "the other node is dead");
    }

    #[tokio::test(start_paused = true)]
    async fn recovered_node_keeps_endpoints_until_slice_controller_had_time_to_retry() {
        let fixture = CatalogFixture::start(POD_NODE).await;
        fixture.api_outage(60).await;
        fixture.put(unreachable(POD_NODE)).await;
        fixture.put(served(false)).await;
        fixture.put(reachable(POD_NODE)).await;
        advance(130).await;
        assert!(fixture.is_ready(), "the kubelet's watch of pods may be in backoff");
        advance(1000).await;
        assert!(fixture.is_ready(), "the EndpointSlice controller may be in backoff");
        advance(131).await;
        assert!(!fixture.is_ready(), "the slice counts again after the timeout");
    }

    #[tokio::test(start_paused = true)]
    async fn marked_node_keeps_endpoints_until_its_kubelet_had_time_to_reconnect() {
        for agent_node_is_marked in [true, false] {
            let fixture = CatalogFixture::after_api_outage(60).await;
            fixture.put(unreachable(POD_NODE)).await;
            if agent_node_is_marked {
                fixture.put(unreachable(AGENT_NODE)).await;
                fixture.put(reachable(AGENT_NODE)).await;
            }
            fixture.put(served(false)).await;
            advance(131).await;
            assert!(fixture.is_ready(), "the kubelet's watch of its node may be in backoff");
            advance(5).await;
            assert!(!fixture.is_ready(), "the node is dead");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn late_slice_update_and_second_outage_keep_endpoints_of_recovered_node() {
        let fixture = CatalogFixture::after_api_outage(60).await;
        fixture.put(unreachable(POD_NODE)).await;
        fixture.put(reachable(POD_NODE)).await;
        advance(120).await;
        fixture.put(served(false)).await;
        assert!(fixture.is_ready(), "the EndpointSlice controller saw the mark late");
        fixture.api_outage(1).await;
        assert!(fixture.is_ready());
        advance(200).await;
        assert!(fixture.is_ready());
        fixture.put(unreachable(POD_NODE)).await;
        assert!(!fixture.is_ready(), "the node died afterwards");
    }

    #[tokio::test(start_paused = true)]
    async fn endpoints_are_kept_if_node_watch_missed_the_mark() {
        let fixture = CatalogFixture::after_api_outage(60).await;
        fixture.put(served(false)).await;
        advance(200).await;
        assert!(fixture.is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn node_marked_after_grace_period_loses_endpoints_at_once() {
        let fixture = CatalogFixture::after_api_outage(60).await;
        advance(16).await;
        fixture.put(unreachable(POD_NODE)).await;
        fixture.put(served(false)).await;
        assert!(!fixture.is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn endpoints_follow_slices_without_an_outage() {
        let fixture = CatalogFixture::start(POD_NODE).await;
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

    #[tokio::test(start_paused = true)]
    async fn journal_is_not_compared_with_the_index_while_the_egress_policies_are_unknown() {
        let ((source, events), publishers) = (mpsc::channel(2), SourcePublishers::default());
        let (journal, stop) = (publishers.journal.subscribe(), CancellationToken::new());
        let catalog = watch::Sender::default();
        tokio::spawn(run_catalog_builder(
            events,
            (Arc::default(), None),
            Arc::new(own()),
            catalog,
            publishers,
            stop,
        ));
        for (event, is_compared) in [
            (SourceEvent::Unlisted([(Kind::EgressPolicy, KindKnowledge::Unknown)].into()), false),
            (SourceEvent::Ready, false),
            (SourceEvent::Unlisted([].into()), true),
        ] {
            source.send(event).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(journal.has_changed().unwrap(), is_compared);
        }
    }
}
