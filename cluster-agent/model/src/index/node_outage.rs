//! Keeps endpoints ready while the node controller is distrusted.
//!
//! The node controller marks all pods of an unreachable node as not ready. After an API server outage this hits every node
//! at once, although the pods are healthy. Kubelets revert it, but an agent that trusted it would have withdrawn all healthy
//! endpoints by then.

use super::{Index, Pod, SliceEndpoint, Touched};
use sealane_core::name::{PodKey, ServiceKey};
use sealane_core::time::Millis;
use std::collections::BTreeSet;

/// Nodes that became unreachable within this window belong to the same outage.
const TOGETHER: u64 = 60_000;

/// During an outage, the pods that were already not ready before it.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Outage(Option<BTreeSet<PodKey>>);

impl Index {
    /// Since when a pod's node has been marked unreachable.
    #[must_use]
    pub fn silent_since(&self, pod: &PodKey) -> Option<Millis> {
        self.nodes.get(self.pods.get(pod)?.node.as_ref()?)?.silent
    }

    /// Starts an outage at `since`. Until [`ClusterIndex::end_outage`], a ready endpoint stays ready unless its kubelet
    /// reports otherwise or its pod is deleted.
    pub fn outage_begun(&mut self, since: Millis) -> Touched {
        let together = |pod: &PodKey| self.silent_since(pod).is_some_and(|at| at.plus(TOGETHER) >= since);
        let (now, before): (Vec<_>, Vec<_>) = self.marked().partition(|(pod, _)| together(pod));
        let services = now.into_iter().map(|(_, service)| service).collect();
        let before = before.into_iter().map(|(pod, _)| pod.clone()).collect();
        self.outage = Outage(Some(before));
        Touched { services, ..Touched::default() }
    }

    /// Ends the outage: endpoints follow their slices again.
    pub fn outage_over(&mut self) -> Touched {
        let Outage(Some(before)) = std::mem::take(&mut self.outage) else { return Touched::default() };
        let kept = self.marked().filter(|(pod, _)| !before.contains(pod));
        let services = kept.map(|(_, service)| service).collect();
        Touched { services, ..Touched::default() }
    }

    /// Whether an endpoint with this pod is ready.
    #[must_use]
    pub fn is_ready(&self, endpoint: &SliceEndpoint, pod: Option<(&PodKey, &Pod)>) -> bool {
        let kept = |before: &BTreeSet<PodKey>| pod.is_some_and(|(key, p)| p.ready && !before.contains(key));
        endpoint.ready || self.outage.0.as_ref().is_some_and(kept)
    }

    /// The pods that their kubelet reports as ready but a slice does not, each with that slice's service.
    fn marked(&self) -> impl Iterator<Item = (&PodKey, ServiceKey)> {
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
    use crate::index::{Change, Node, Part};

    fn unready(service: &str, pod: &str) -> Change {
        let Part::Slice(key, mut made) = slice(service, "10.0.0.1", Some(pod)) else { unreachable!() };
        made.endpoints[0].ready = false;
        Change::Put(Part::Slice(key, made))
    }

    fn said(name: &str, ready: bool) -> Change {
        let Part::Pod(key, made) = pod(name, "10.0.0.1", name) else { unreachable!() };
        Change::Put(Part::Pod(key, Pod { ready, ..made }))
    }

    fn silent(node: &str, since: u64) -> Change {
        Change::Put(Part::Node(node.to_owned(), Node { silent: Some(Millis(since)), ..Node::default() }))
    }

    /// Builds an index of services that each have one pod on a separate node.
    fn index(names: &[&str]) -> Index {
        let mut index = Index::default();
        for name in names {
            index.apply(Change::Put(slice(name, "10.0.0.1", Some(name))));
            index.apply(said(name, true));
        }
        index
    }

    /// Lists the services whose endpoint is ready.
    fn ready(index: &Index) -> Vec<&str> {
        let endpoints = index.slices.iter().map(|(key, slice)| (key, &slice.endpoints[0], &slice.service));
        let ready = endpoints.filter(|(key, e, _)| index.is_ready(e, index.pod_of(&key.namespace, e)));
        ready.map(|(_, _, service)| service.as_str()).collect()
    }

    #[test]
    fn an_outage_takes_away_only_what_its_own_node_says_is_not_ready() {
        let mut index = index(&["dead", "ill", "lives"]);
        index.apply(unready("dead", "dead"));
        assert_eq!(ready(&index), ["ill", "lives"], "without an outage slices are believed");

        assert_eq!(index.outage_begun(Millis(100_000)), services(&[]));
        index.apply(unready("ill", "ill"));
        index.apply(unready("lives", "lives"));
        assert_eq!(ready(&index), ["ill", "lives"]);
        index.apply(said("ill", false));
        assert_eq!(ready(&index), ["lives"]);

        assert_eq!(index.outage_over(), services(&["lives"]));
        assert_eq!(ready(&index), Vec::<&str>::new());
        assert_eq!(index.outage_over(), services(&[]));
    }

    #[test]
    fn nodes_that_fell_silent_together_with_the_own_one_live_and_those_before_do_not() {
        let mut index = index(&["before", "own", "with"]);
        for (node, since) in [("before", 500_000), ("own", 1_000_000), ("with", 995_000)] {
            index.apply(silent(node, since));
            index.apply(unready(node, node));
        }
        assert_eq!(ready(&index), Vec::<&str>::new());
        let Part::Pod(own, _) = pod("own", "10.0.0.1", "own") else { unreachable!() };
        let since = index.silent_since(&own).unwrap();
        assert_eq!(index.outage_begun(since), services(&["own", "with"]));
        assert_eq!(ready(&index), ["own", "with"]);
    }
}
