//! Maps pod addresses to workloads, so that gateways can identify callers without a proxy.
//!
//! Invariant: an address has an owner only if that is certain. If several pods claim it, because the old ones are not yet
//! known to have ended, it belongs to the newest pod. If the newest is ambiguous, it has no owner.

use super::{Index, Pod};
use imbl::OrdMap;
use sealane_core::name::{Namespace, PodKey, ServiceAccount};
use sealane_core::time::Millis;
use std::fmt;
use std::net::IpAddr;

/// The workload of each pod address. Cheap to clone.
pub type Owners = OrdMap<IpAddr, Workload>;

/// The identity that a group of pods shares.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Workload {
    /// The workload's namespace.
    pub namespace: Namespace,
    /// The workload's ServiceAccount.
    pub account: ServiceAccount,
}

impl Workload {
    /// The workload of a pod; `None` if the pod can have no identity.
    #[must_use]
    pub fn of(key: &PodKey, pod: &Pod) -> Option<Self> {
        Some(Workload { namespace: key.namespace.clone(), account: pod.account.clone()? })
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.account)
    }
}

impl Index {
    /// Whether the workload has a pod here that is not on the host network.
    #[must_use]
    pub fn has(&self, workload: &Workload) -> bool {
        let first = PodKey { namespace: workload.namespace.clone(), name: String::new() };
        let mut pods = self.pods.range(first..).take_while(|(key, _)| key.namespace == workload.namespace);
        pods.any(|(_, pod)| !pod.on_host && pod.account.as_ref() == Some(&workload.account))
    }

    /// Recomputes the owners of these addresses.
    pub(super) fn settle(&mut self, addresses: &[IpAddr]) {
        for address in addresses {
            match self.owner(address) {
                Some(owner) => drop(self.owners.insert(*address, owner)),
                None => drop(self.owners.remove(address)),
            }
        }
    }

    fn owner(&self, address: &IpAddr) -> Option<Workload> {
        let pods =
            || self.pods_at.get(address).into_iter().flatten().filter_map(|k| self.pods.get_key_value(k));
        let last = pods().map(|(_, pod)| pod.started).max()?;
        // A pod with an unknown start time may also be the newest.
        let mut may_have = pods().filter(|(_, pod)| pod.started == last || pod.started == Millis(0));
        let (key, pod) = may_have.next()?;
        let owner = Workload::of(key, pod)?;
        may_have.all(|(key, pod)| Workload::of(key, pod).as_ref() == Some(&owner)).then_some(owner)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::pod;
    use super::*;
    use crate::index::{Change, Part, PartKey};

    const ADDRESS: &str = "10.0.0.1";

    fn put(index: &mut Index, name: &str, change: impl FnOnce(&mut Pod)) {
        let Part::Pod(key, mut made) = pod(name, ADDRESS, "n1") else { unreachable!() };
        made.account = Some(name.parse().unwrap());
        change(&mut made);
        index.apply(Change::Put(Part::Pod(key, made)));
    }

    fn gone(index: &mut Index, name: &str) {
        let Part::Pod(key, _) = pod(name, ADDRESS, "n1") else { unreachable!() };
        index.apply(Change::Remove(PartKey::Pod(key)));
    }

    fn owners(index: &Index) -> String {
        let owners = index.owners.iter().map(|(address, owner)| format!("{address} {owner}"));
        owners.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn an_address_belongs_to_the_pod_that_started_last_and_to_nobody_while_that_is_not_clear() {
        let mut index = Index::default();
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
        gone(&mut index, "third");
        put(&mut index, "unknown", |pod| pod.started = Millis(0));
        assert_eq!(owners(&index), "", "it may be the last one");
        gone(&mut index, "unknown");
        gone(&mut index, "second");
        assert_eq!(owners(&index), "10.0.0.1 shop/first");
        gone(&mut index, "first");
        assert_eq!(owners(&index), "");
    }

    #[test]
    fn a_pod_on_its_nodes_network_or_without_an_identity_owns_no_address() {
        let mut index = Index::default();
        put(&mut index, "host", |pod| pod.on_host = true);
        assert_eq!(owners(&index), "");
        let workload =
            |name: &str| Workload { namespace: "shop".parse().unwrap(), account: name.parse().unwrap() };
        assert!(!index.has(&workload("host")));
        put(&mut index, "nobody", |pod| pod.account = None);
        assert_eq!(owners(&index), "");
        gone(&mut index, "nobody");
        put(&mut index, "moves", |_| ());
        assert!(index.has(&workload("moves")) && !index.has(&workload("other")));
        put(&mut index, "moves", |pod| pod.ips = vec!["10.0.0.2".parse().unwrap()]);
        assert_eq!(owners(&index), "10.0.0.2 shop/moves");
    }
}
