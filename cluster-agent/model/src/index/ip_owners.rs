//! Maps pod addresses to workloads, so that gateways can identify callers without a proxy.
//!
//! Invariant: an address has an owner only if that is certain. If several pods claim it, because the old ones are not yet
//! known to have ended, it belongs to the newest pod. If the newest is ambiguous, it has no owner.

use super::{ClusterIndex, PodInfo};
use imbl::OrdMap;
use sealane_core::name::{Namespace, PodKey, ServiceAccount};
use sealane_core::time::Millis;
use std::fmt;
use std::net::IpAddr;

/// The workload of each pod address. Cheap to clone.
pub type WorkloadsByAddress = OrdMap<IpAddr, WorkloadIdentity>;

/// The identity that a group of pods shares.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkloadIdentity {
    /// The workload's namespace.
    pub namespace: Namespace,
    /// The workload's ServiceAccount.
    pub account: ServiceAccount,
}

impl WorkloadIdentity {
    /// The workload of a pod; `None` if the pod can have no identity.
    #[must_use]
    pub fn of(key: &PodKey, pod: &PodInfo) -> Option<Self> {
        Some(WorkloadIdentity { namespace: key.namespace.clone(), account: pod.account.clone()? })
    }
}

impl fmt::Display for WorkloadIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.account)
    }
}

impl ClusterIndex {
    /// Whether the workload has a pod in this cluster that is not on the host network.
    #[must_use]
    pub fn has_workload(&self, workload: &WorkloadIdentity) -> bool {
        let mut pods = self.pods.in_namespace(&workload.namespace);
        pods.any(|(_, pod)| !pod.host_network && pod.account.as_ref() == Some(&workload.account))
    }

    /// Recomputes which workload owns each of the given pod addresses.
    pub(super) fn update_owners(&mut self, addresses: &[IpAddr]) {
        for address in addresses {
            match self.owner(address) {
                Some(owner) => drop(self.owners.insert(*address, owner)),
                None => drop(self.owners.remove(address)),
            }
        }
    }

    fn owner(&self, address: &IpAddr) -> Option<WorkloadIdentity> {
        let pods =
            || self.pods_at.get(address).into_iter().flatten().filter_map(|k| self.pods.get_key_value(k));
        let last = pods().map(|(_, pod)| pod.started).max()?;
        // Also consider pods with an unknown start time: any of them may be the newest pod at this address, which owns the
        // address.
        let mut candidates = pods().filter(|(_, pod)| pod.started == last || pod.started == Millis(0));
        let (key, pod) = candidates.next()?;
        let owner = WorkloadIdentity::of(key, pod)?;
        candidates.all(|(key, pod)| WorkloadIdentity::of(key, pod).as_ref() == Some(&owner)).then_some(owner)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::pod;
    use super::*;
    use crate::index::{IndexChange, IndexedObject, IndexedObjectKey};

    const ADDRESS: &str = "10.0.0.1";

    fn put(index: &mut ClusterIndex, name: &str, change: impl FnOnce(&mut PodInfo)) {
        let IndexedObject::Pod(key, mut made) = pod(name, ADDRESS, "n1") else { unreachable!() };
        made.account = Some(name.parse().unwrap());
        change(&mut made);
        index.apply(IndexChange::Put(IndexedObject::Pod(key, made)));
    }

    fn remove_pod(index: &mut ClusterIndex, name: &str) {
        let IndexedObject::Pod(key, _) = pod(name, ADDRESS, "n1") else { unreachable!() };
        index.apply(IndexChange::Remove(IndexedObjectKey::Pod(key)));
    }

    fn owners(index: &ClusterIndex) -> String {
        let owners = index.owners.iter().map(|(address, owner)| format!("{address} {owner}"));
        owners.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn address_belongs_to_newest_pod_and_to_none_if_ambiguous() {
        let mut index = ClusterIndex::default();
        put(&mut index, "first", |pod| pod.started = Millis(1_000));
        assert_eq!(owners(&index), "10.0.0.1 shop/first");
        put(&mut index, "second", |pod| pod.started = Millis(2_000));
        assert_eq!(owners(&index), "10.0.0.1 shop/second");
        put(&mut index, "third", |pod| pod.started = Millis(2_000));
        assert_eq!(owners(&index), "");
        put(&mut index, "third", |pod| {
            pod.started = Millis(2_000);
            pod.account = Some("second".parse().unwrap());
        });
        assert_eq!(owners(&index), "10.0.0.1 shop/second", "both are of one workload");
        remove_pod(&mut index, "third");
        put(&mut index, "unknown", |pod| pod.started = Millis(0));
        assert_eq!(owners(&index), "", "it may be the last one");
        remove_pod(&mut index, "unknown");
        remove_pod(&mut index, "second");
        assert_eq!(owners(&index), "10.0.0.1 shop/first");
        remove_pod(&mut index, "first");
        assert_eq!(owners(&index), "");
    }

    #[test]
    fn a_pod_on_its_nodes_network_or_without_an_identity_owns_no_address() {
        let mut index = ClusterIndex::default();
        put(&mut index, "host", |pod| pod.host_network = true);
        assert_eq!(owners(&index), "");
        let workload = |name: &str| WorkloadIdentity {
            namespace: "shop".parse().unwrap(),
            account: name.parse().unwrap(),
        };
        assert!(!index.has_workload(&workload("host")));
        put(&mut index, "nobody", |pod| pod.account = None);
        assert_eq!(owners(&index), "");
        remove_pod(&mut index, "nobody");
        put(&mut index, "moves", |_| ());
        assert!(index.has_workload(&workload("moves")) && !index.has_workload(&workload("other")));
        put(&mut index, "moves", |pod| pod.ips = vec!["10.0.0.2".parse().unwrap()]);
        assert_eq!(owners(&index), "10.0.0.2 shop/moves");
    }
}
