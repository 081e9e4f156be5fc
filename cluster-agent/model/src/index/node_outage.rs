//! Keeps endpoints ready during an outage in which Kubernetes' node controller marks healthy pods as not ready.
//!
//! The node controller marks all pods of an unreachable node as not ready. After an API server outage this hits every node
//! at once, although the pods are healthy. Kubelets revert it, but an agent that trusted it would have withdrawn all healthy
//! endpoints by then.
//!
//! A retained endpoint stays ready whatever its EndpointSlice says, unless its kubelet reports otherwise or its pod is
//! deleted. The caller has the clock, and calls the function of the outage's phase after every change of the index. Each
//! returns the services in which the readiness of an endpoint changed.

use super::{AffectedKeys, ClusterIndex, PodInfo, SliceEndpoint};
use sealane_core::name::{PodKey, ServiceKey};
use sealane_core::time::Millis;
use std::collections::BTreeSet;

/// Nodes that became unreachable within this window belong to the same outage.
const SAME_OUTAGE_WINDOW_MS: u64 = 60_000;

/// The state of the current node outage; `None` if there is no outage.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct OutageSnapshot(Option<EndpointRetention>);

/// Which endpoints an outage retains.
#[derive(Debug, Clone, PartialEq)]
struct EndpointRetention {
    scope: RetentionScope,
    /// The pods that were already not ready before the outage. They are never retained.
    unready_before: BTreeSet<PodKey>,
    /// The nodes that the node controller marked during the grace period, without those that turned out to be dead.
    marked_nodes: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetentionScope {
    AllNodes,
    MarkedNodes,
}

impl OutageSnapshot {
    fn retains(&self, key: &PodKey, pod: &PodInfo) -> bool {
        self.0.as_ref().is_some_and(|retention| {
            let is_marked = || pod.node.as_deref().is_some_and(|node| retention.marked_nodes.contains(node));
            let is_in_scope = retention.scope == RetentionScope::AllNodes || is_marked();
            pod.ready && is_in_scope && !retention.unready_before.contains(key)
        })
    }

    fn with_scope(&self, scope: RetentionScope) -> Option<&EndpointRetention> {
        self.0.as_ref().filter(|retention| retention.scope == scope)
    }
}

impl ClusterIndex {
    /// Since when a pod's node has been marked unreachable.
    #[must_use]
    pub fn unreachable_since(&self, pod: &PodKey) -> Option<Millis> {
        self.nodes.get(self.pods.get(pod)?.node.as_deref()?)?.unreachable_since
    }

    /// Starts or continues the grace period of an outage that began at `since`, during which the node controller may wrongly
    /// mark any pod as not ready. Retains the endpoints of all nodes, and records which nodes are marked.
    pub fn retain_all_nodes(&mut self, since: Millis) -> AffectedKeys {
        let affected = match self.outage.with_scope(RetentionScope::AllNodes) {
            Some(_) => AffectedKeys::default(),
            None => self.begin_grace_period(since),
        };
        if let Some(retention) = &mut self.outage.0 {
            let marked = self.nodes.iter().filter(|(_, node)| node.unreachable_since.is_some());
            for (name, _) in marked {
                if !retention.marked_nodes.contains(name) {
                    retention.marked_nodes.insert(name.clone());
                }
            }
        }
        affected
    }

    /// Ends the grace period, and retains only the endpoints of the nodes that were marked during it.
    pub fn retain_marked_nodes(&mut self) -> AffectedKeys {
        let Some(mut retention) = self.outage.with_scope(RetentionScope::AllNodes).cloned() else {
            return AffectedKeys::default();
        };
        // The watch of nodes may have missed a short mark. Its effect shows in the slices that Kubernetes manages.
        let is_managed = |service: &ServiceKey| self.services.get(service).is_some_and(|s| s.has_selector());
        let retained = self
            .marked_unready()
            .filter(|(key, pod, service)| self.outage.retains(key, pod) && is_managed(service));
        retention
            .marked_nodes
            .extend(retained.filter_map(|(_, pod, _)| pod.node.as_deref().map(str::to_owned)));
        retention.scope = RetentionScope::MarkedNodes;
        self.set_retention(Some(retention))
    }

    /// Like [`ClusterIndex::retain_marked_nodes`], but a node that is unreachable, not ready or deleted counts as dead from
    /// now on.
    pub fn retain_recovered_nodes(&mut self) -> AffectedKeys {
        let mut affected = self.retain_marked_nodes();
        let has_recovered = |name: &String| {
            self.nodes.get(name).is_some_and(|n| n.unreachable_since.is_none() && !n.is_not_ready)
        };
        if let Some(retention) = &self.outage.0
            && !retention.marked_nodes.iter().all(has_recovered)
        {
            let mut retention = retention.clone();
            retention.marked_nodes.retain(has_recovered);
            affected.merge(self.set_retention(Some(retention)));
        }
        affected
    }

    /// Ends the node outage, if there is one: the readiness of endpoints comes from their EndpointSlices again.
    pub fn end_outage(&mut self) -> AffectedKeys {
        if self.outage.0.is_some() { self.set_retention(None) } else { AffectedKeys::default() }
    }

    /// Whether an endpoint counts as ready: its slice says so, or an outage retains it.
    #[must_use]
    pub fn is_ready(&self, endpoint: &SliceEndpoint, pod: Option<(&PodKey, &PodInfo)>) -> bool {
        endpoint.ready || pod.is_some_and(|(key, pod)| self.outage.retains(key, pod))
    }

    /// Starts a grace period. What an earlier outage still retains stays retained.
    fn begin_grace_period(&mut self, since: Millis) -> AffectedKeys {
        let together = |pod: &PodKey| {
            self.unreachable_since(pod).is_some_and(|at| at.plus(SAME_OUTAGE_WINDOW_MS) >= since)
        };
        let before =
            self.marked_unready().filter(|(key, pod, _)| !together(key) && !self.outage.retains(key, pod));
        let unready_before = before.map(|(key, ..)| key.clone()).collect();
        let marked_nodes = self.outage.0.as_ref().map(|r| r.marked_nodes.clone()).unwrap_or_default();
        self.set_retention(Some(EndpointRetention {
            scope: RetentionScope::AllNodes,
            unready_before,
            marked_nodes,
        }))
    }

    fn set_retention(&mut self, retention: Option<EndpointRetention>) -> AffectedKeys {
        let old = std::mem::replace(&mut self.outage, OutageSnapshot(retention));
        let changed = self
            .marked_unready()
            .filter(|(key, pod, _)| old.retains(key, pod) != self.outage.retains(key, pod));
        AffectedKeys { services: changed.map(|(.., service)| service).collect(), ..AffectedKeys::default() }
    }

    /// The pods that their kubelet reports as ready but an EndpointSlice lists as not ready, each with that slice's service.
    fn marked_unready(&self) -> impl Iterator<Item = (&PodKey, &PodInfo, ServiceKey)> {
        let endpoints =
            self.slices.iter().flat_map(|(key, slice)| slice.endpoints.iter().map(move |e| (key, slice, e)));
        endpoints.filter(|(.., endpoint)| !endpoint.ready).filter_map(|(key, slice, endpoint)| {
            let (pod, info) = self.pod_of(&key.namespace, endpoint).filter(|(_, pod)| pod.ready)?;
            Some((pod, info, key.service(slice)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{pod, services, slice};
    use super::*;
    use crate::index::{IndexChange, IndexedObject, IndexedObjectKey, NodeInfo};

    fn unready(service: &str, pod: &str) -> IndexChange {
        let IndexedObject::Slice(key, mut made) = slice(service, "10.0.0.1", Some(pod)) else {
            unreachable!()
        };
        made.endpoints[0].ready = false;
        IndexChange::Put(IndexedObject::Slice(key, made))
    }

    fn pod_with_readiness(name: &str, ready: bool) -> IndexChange {
        let IndexedObject::Pod(key, made) = pod(name, "10.0.0.1", name) else { unreachable!() };
        IndexChange::Put(IndexedObject::Pod(key, PodInfo { ready, ..made }))
    }

    fn unreachable_node(node: &str, since: u64) -> IndexChange {
        IndexChange::Put(IndexedObject::Node(
            node.to_owned(),
            NodeInfo { unreachable_since: Some(Millis(since)), ..NodeInfo::default() },
        ))
    }

    fn reachable_node(node: &str) -> IndexChange {
        IndexChange::Put(IndexedObject::Node(node.to_owned(), NodeInfo::default()))
    }

    /// Builds an index of services that each have one pod on a separate node.
    fn index(names: &[&str]) -> ClusterIndex {
        let mut index = ClusterIndex::default();
        for name in names {
            index.apply(IndexChange::Put(slice(name, "10.0.0.1", Some(name))));
            index.apply(pod_with_readiness(name, true));
        }
        index
    }

    /// Lists the services whose endpoint is ready.
    fn ready(index: &ClusterIndex) -> Vec<&str> {
        let endpoints = index.slices.iter().map(|(key, slice)| (key, &slice.endpoints[0], &slice.service));
        let ready = endpoints.filter(|(key, e, _)| index.is_ready(e, index.pod_of(&key.namespace, e)));
        ready.map(|(_, _, service)| service.as_str()).collect()
    }

    #[test]
    fn outage_removes_only_endpoints_reported_unready_by_kubelet() {
        let mut index = index(&["dead", "ill", "lives"]);
        index.apply(unready("dead", "dead"));
        assert_eq!(ready(&index), ["ill", "lives"], "without an outage slices are believed");

        assert_eq!(index.retain_all_nodes(Millis(100_000)), services(&[]));
        index.apply(unready("ill", "ill"));
        index.apply(unready("lives", "lives"));
        assert_eq!(ready(&index), ["ill", "lives"]);
        index.apply(pod_with_readiness("ill", false));
        assert_eq!(ready(&index), ["lives"]);

        assert_eq!(index.end_outage(), services(&["lives"]));
        assert_eq!(ready(&index), Vec::<&str>::new());
        assert_eq!(index.end_outage(), services(&[]));
    }

    #[test]
    fn only_nodes_lost_together_with_own_node_keep_endpoints() {
        let mut index = index(&["before", "own", "with"]);
        for (node, since) in [("before", 500_000), ("own", 1_000_000), ("with", 995_000)] {
            index.apply(unreachable_node(node, since));
            index.apply(unready(node, node));
        }
        assert_eq!(ready(&index), Vec::<&str>::new());
        let IndexedObject::Pod(own, _) = pod("own", "10.0.0.1", "own") else { unreachable!() };
        let since = index.unreachable_since(&own).unwrap();
        assert_eq!(index.retain_all_nodes(since), services(&["own", "with"]));
        assert_eq!(ready(&index), ["own", "with"]);
    }

    #[test]
    fn after_grace_period_only_marked_and_then_only_recovered_nodes_keep_endpoints() {
        let marked = ["dead", "deleted", "ill", "not-ready", "recovers"];
        let mut index = index(&["dead", "deleted", "ill", "not-ready", "recovers", "unmarked"]);
        index.apply(reachable_node("unmarked"));
        index.retain_all_nodes(Millis(100_000));
        for node in marked {
            index.apply(unreachable_node(node, 200_000));
            index.apply(unready(node, node));
        }
        index.apply(unready("unmarked", "unmarked"));
        assert_eq!(index.retain_all_nodes(Millis(200_000)), services(&[]));

        assert_eq!(index.retain_marked_nodes(), services(&["unmarked"]), "no controller manages its slice");
        assert_eq!(ready(&index), marked);

        index.apply(reachable_node("ill"));
        index.apply(reachable_node("recovers"));
        index.apply(IndexChange::Remove(IndexedObjectKey::Node("deleted".to_owned())));
        let not_ready = NodeInfo { is_not_ready: true, ..NodeInfo::default() };
        index.apply(IndexChange::Put(IndexedObject::Node("not-ready".to_owned(), not_ready)));
        assert_eq!(index.retain_recovered_nodes(), services(&["dead", "deleted", "not-ready"]));
        assert_eq!(ready(&index), ["ill", "recovers"]);
        index.apply(pod_with_readiness("ill", false));
        assert_eq!(ready(&index), ["recovers"]);

        assert_eq!(index.retain_all_nodes(Millis(400_000)), services(&[]), "a second outage changes nothing");
        assert_eq!(index.retain_recovered_nodes(), services(&[]));
        assert_eq!(index.end_outage(), services(&["recovers"]));
    }
}
