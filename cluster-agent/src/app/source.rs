//! Turns source events into the cluster's catalog.

use super::node_outage::Doubt;
use crate::health::gateways::Lookout;
use sealane_agent_model::catalog::{Catalog, Own};
use sealane_agent_model::index::{Index, Touched};
use sealane_agent_source::kubernetes::PODS;
use sealane_agent_source::{Findings, SourceEvent};
use sealane_core::name::PodKey;
use sealane_trust::clock;
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Applies source events to the index and the catalog. `pod` is the pod of this process.
pub(super) async fn follow_source(
    mut events: mpsc::Receiver<SourceEvent>,
    (index, pod): (Arc<RwLock<Index>>, Option<PodKey>),
    own: Arc<Own>,
    published: watch::Sender<Option<Arc<Catalog>>>,
    (findings, lookout): (Findings, Lookout),
    stop: CancellationToken,
) {
    let (mut catalog, mut sees_pods) = (Catalog::default(), true);
    let (mut ready, mut blind, mut doubt) = (false, false, Doubt::default());
    loop {
        let event = tokio::select! {
            () = stop.cancelled() => return,
            event = events.recv() => match event {
                Some(event) => Some(event),
                None => return,
            },
            () = doubt.due() => None,
        };
        let (mut touched, mut first) = (Touched::default(), false);
        let mut index = index.write().unwrap_or_else(PoisonError::into_inner);
        match event {
            Some(SourceEvent::Changed(changes)) => {
                changes.into_iter().for_each(|change| touched.merge(index.apply(change)));
            }
            Some(SourceEvent::Ready) => (ready, first) = (true, true),
            Some(SourceEvent::Problems(problems)) => {
                findings.problems(problems);
                touched.merge(index.set_mistakes(findings.mistakes().borrow().services.clone()));
            }
            Some(SourceEvent::Unavailable(failures)) => {
                sees_pods = !failures.contains_key(PODS);
                findings.unavailable(failures);
            }
            Some(SourceEvent::Blind(now)) => blind = now,
            None => {}
        }
        if ready {
            let silent = pod.as_ref().and_then(|pod| index.silent_since(pod));
            match doubt.see(blind, silent.is_some(), tokio::time::Instant::now()) {
                Some(true) => touched.merge(index.outage_begun(silent.unwrap_or_else(clock::now))),
                Some(false) => touched.merge(told(index.outage_over())),
                None => {}
            }
        }
        let changed = catalog.update(&index, &own, &touched);
        findings.exports(&catalog.mistakes);
        if ready {
            lookout.tell(&index, sees_pods);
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
fn told(kept: Touched) -> Touched {
    if !kept.services.is_empty() {
        let services = kept.services.len();
        tracing::warn!(
            services,
            "some nodes did not recover after an outage: treating their endpoints as not ready"
        );
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::catalog::testing::{endpoint, export, facts, key, own, pod, slice};
    use sealane_agent_model::index::{Change, Node, Part};
    use sealane_core::model::service::ServiceKind;
    use sealane_core::time::Millis;
    use std::time::Duration;

    /// An exporter of `shop/web`, whose only pod is on the node of the agent.
    struct Following {
        source: mpsc::Sender<SourceEvent>,
        catalog: watch::Receiver<Option<Arc<Catalog>>>,
    }

    impl Following {
        async fn begin() -> Self {
            let (source, events) = mpsc::channel(8);
            let published = watch::Sender::new(None);
            let catalog = published.subscribe();
            let Part::Pod(agent, _) = pod(None) else { unreachable!() };
            let at = (Arc::default(), Some(agent));
            let stop = CancellationToken::new();
            let told = (Findings::default(), Lookout::default());
            tokio::spawn(follow_source(events, at, Arc::new(own()), published, told, stop));
            let parts = [facts(ServiceKind::ClusterIp), export(), pod(None), served(true)];
            let this = Following { source, catalog };
            this.say(SourceEvent::Changed(parts.map(Change::Put).to_vec())).await;
            this.say(SourceEvent::Ready).await;
            this
        }

        async fn say(&self, event: SourceEvent) {
            self.source.send(event).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        async fn put(&self, part: Part) {
            self.say(SourceEvent::Changed(vec![Change::Put(part)])).await;
        }

        /// Whether the exported endpoint is ready.
        fn is_ready(&self) -> bool {
            let catalog = self.catalog.borrow().clone().unwrap();
            catalog.shards[&key()].endpoints().all(|endpoint| endpoint.ready)
        }
    }

    fn served(ready: bool) -> Part {
        let mut endpoint = endpoint("10.1.0.1", Some("web-0"));
        endpoint.ready = ready;
        slice(vec![endpoint])
    }

    fn node(silent: bool) -> Part {
        Part::Node("n1".to_owned(), Node { silent: silent.then(clock::now), ..Node::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_taken_for_dead_after_an_outage_keeps_its_endpoints_and_not_for_ever() {
        let following = Following::begin().await;
        following.say(SourceEvent::Blind(true)).await;
        tokio::time::sleep(Duration::from_secs(300)).await;
        following.say(SourceEvent::Blind(false)).await;
        // The order of events does not matter.
        following.put(served(false)).await;
        assert!(following.is_ready());
        following.put(node(true)).await;
        tokio::time::sleep(Duration::from_secs(600)).await;
        assert!(following.is_ready(), "the agent is on that node, and lives");
        following.put(node(false)).await;
        tokio::time::sleep(Duration::from_secs(50)).await;
        assert!(following.is_ready(), "its pods are yet to be heard of");
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert!(!following.is_ready(), "nobody says any more that it is");
    }

    #[tokio::test(start_paused = true)]
    async fn without_an_outage_endpoints_are_what_their_slices_say() {
        let following = Following::begin().await;
        following.put(served(false)).await;
        assert!(!following.is_ready());
        following.put(served(true)).await;
        following
            .put(Part::Node("other".to_owned(), Node { silent: Some(Millis(1)), ..Node::default() }))
            .await;
        following.put(served(false)).await;
        assert!(!following.is_ready(), "another node is silent, not that of the agent");
    }
}
