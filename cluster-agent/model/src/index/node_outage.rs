//! Keeps endpoints ready during an outage in which Kubernetes' node controller marks healthy pods as not ready.
//!
//! The node controller marks all pods of an unreachable node as not ready. After an API server outage this hits every node
//! at once, although the pods are healthy. Kubelets revert it, but an agent that trusted it would have withdrawn all healthy
//! endpoints by then.

use super::{AffectedKeys, ClusterIndex, PodInfo, SliceEndpoint};
use sealane_core::name::{PodKey, ServiceKey};
use sealane_core::time::Millis;
use std::collections::BTreeSet;

/// Nodes that became unreachable within this window belong to the same outage.
const SAME_OUTAGE_WINDOW_MS: u64 = 60_000;

/// The pods that were already not ready before the current node outage; `None` if there is no outage.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct OutageSnapshot(Option<BTreeSet<PodKey>>);

impl ClusterIndex {
    /// Since when a pod's node has been marked unreachable.
    #[must_use]
    pub fn unreachable_since(&self, pod: &PodKey) -> Option<Millis> {
        self.nodes.get(self.pods.get(pod)?.node.as_deref()?)?.unreachable_since
    }

    /// Starts a node outage at `since`, during which the node controller may wrongly mark pods as not ready. Until
    /// [`ClusterIndex::end_outage`], a ready endpoint stays ready unless its kubelet reports otherwise or its pod is
    /// deleted.
    pub fn begin_outage(&mut self, since: Millis) -> AffectedKeys {
        let together = |pod: &PodKey| {
            self.unreachable_since(pod).is_some_and(|at| at.plus(SAME_OUTAGE_WINDOW_MS) >= since)
        };
        let (now, before): (Vec<_>, Vec<_>) = self.marked_unready().partition(|(pod, _)| together(pod));
        let services = now.into_iter().map(|(_, service)| service).collect();
        let before = before.into_iter().map(|(pod, _)| pod.clone()).collect();
        self.outage = OutageSnapshot(Some(before));
        AffectedKeys { services, ..AffectedKeys::default() }
    }

    /// Ends the node outage: the readiness of endpoints comes from their EndpointSlices again.
    pub fn end_outage(&mut self) -> AffectedKeys {
        let OutageSnapshot(Some(before)) = std::mem::take(&mut self.outage) else {
            return AffectedKeys::default();
        };
        let retained = self.marked_unready().filter(|(pod, _)| !before.contains(pod));
        let services = retained.map(|(_, service)| service).collect();
        AffectedKeys { services, ..AffectedKeys::default() }
    }

    /// Whether an endpoint counts as ready: its slice says so, or during a node outage, its pod was ready before and its
    /// kubelet has not reported otherwise.
    #[must_use]
    pub fn is_ready(&self, endpoint: &SliceEndpoint, pod: Option<(&PodKey, &PodInfo)>) -> bool {
        let is_retained =
            |before: &BTreeSet<PodKey>| pod.is_some_and(|(key, p)| p.ready && !before.contains(key));
        endpoint.ready || self.outage.0.as_ref().is_some_and(is_retained)
    }

    /// The pods that their kubelet reports as ready but an EndpointSlice lists as not ready, each with that slice's service.
    fn marked_unready(&self) -> impl Iterator<Item = (&PodKey, ServiceKey)> {
        let endpoints =
            self.slices.iter().flat_map(|(key, slice)| slice.endpoints.iter().map(move |e| (key, slice, e)));
        endpoints.filter(|(.., endpoint)| !endpoint.ready).filter_map(|(key, slice, endpoint)| {
            let (pod, _) = self.pod_of(&key.namespace, endpoint).filter(|(_, pod)| pod.ready)?;
            Some((pod, key.service(slice)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{pod, services, slice};
    use super::*;
    use crate::index::{IndexChange, IndexedObject, NodeInfo};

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

        assert_eq!(index.begin_outage(Millis(100_000)), services(&[]));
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
        assert_eq!(index.begin_outage(since), services(&["own", "with"]));
        assert_eq!(ready(&index), ["own", "with"]);
    }
}
