//! Compares the pods that a policy selects with the proxies that are connected to this replica. The servers combine the replicas' reports.
//!
//! Invariant: the pods come from the index, so a proxy counts even if it has not connected since the agent started.

use sealane_agent_model::index::{ClusterIndex, IndexedObjectKey, PodInfo, PodInjectionState, PolicyKey};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_api::agent_routes::{ObjectRollout, SelectedPods};
use sealane_core::name::PodKey;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock};

/// The most pod names in one answer, for all its policies together. Even the longest names fit in `MAX_ANSWER_BYTES`.
const MAX_POD_NAMES: usize = 2000;

/// The proxies that are connected to this replica.
#[derive(Default)]
struct ConnectedProxies<'a> {
    /// The namespace and the name of each proxy's pod.
    pods: BTreeSet<(&'a str, &'a str)>,
    /// The inbound addresses of the sidecars that were started without `--pod`.
    addresses: BTreeSet<SocketAddr>,
}

impl<'a> ConnectedProxies<'a> {
    fn of(proxies: impl Iterator<Item = &'a ProxyStatus>) -> Self {
        let mut connected = Self::default();
        for proxy in proxies {
            if let Some(pod) = &proxy.pod {
                connected.pods.extend(pod.split_once('/'));
            } else if proxy.role == "sidecar" {
                connected.addresses.extend(proxy.inbound_address.parse::<SocketAddr>().ok());
            }
        }
        connected
    }

    fn contains(&self, name: &PodKey, pod: &PodInfo) -> bool {
        let has_address =
            |port| pod.ips.iter().any(|ip| self.addresses.contains(&SocketAddr::new(*ip, port)));
        self.pods.contains(&(name.namespace.as_str(), &*name.name))
            || pod.inbound_port.is_some_and(has_address)
    }
}

/// Adds the selected pods to the policies among `objects`.
pub(in crate::route_queries) fn add_selected_pods<'a>(
    objects: &mut [ObjectRollout],
    keys: &[IndexedObjectKey],
    index: &RwLock<ClusterIndex>,
    proxies: impl Iterator<Item = &'a ProxyStatus>,
    on_kubernetes: bool,
) {
    let is_policy = |key: &&IndexedObjectKey| {
        matches!(key, IndexedObjectKey::Policy(_) | IndexedObjectKey::EgressPolicy(_))
    };
    let Some(max_names) = MAX_POD_NAMES.checked_div(keys.iter().filter(is_policy).count()) else { return };
    let connected = ConnectedProxies::of(proxies);
    for (object, key) in objects.iter_mut().zip(keys) {
        // Lock for each policy, because a cluster-wide one scans all pods.
        let index = index.read().unwrap_or_else(PoisonError::into_inner);
        let scan = PodScan { index: &index, connected: &connected, on_kubernetes, max_names };
        object.selected_pods = scan.of_policy(key);
    }
}

struct PodScan<'a> {
    index: &'a ClusterIndex,
    connected: &'a ConnectedProxies<'a>,
    on_kubernetes: bool,
    max_names: usize,
}

impl PodScan<'_> {
    /// `None` for another kind. A policy that has left the index since the query began selects no pod.
    fn of_policy(&self, key: &IndexedObjectKey) -> Option<SelectedPods> {
        match key {
            IndexedObjectKey::Policy(key) => {
                let policy = self.index.policies.get(key).filter(|policy| policy.target.has_pods());
                Some(self.count(key, |_, pod| policy.is_some_and(|it| it.selector.selects(&pod.labels))))
            }
            IndexedObjectKey::EgressPolicy(key) => {
                let policy = self.index.egress_policies.get(key);
                // Only the proxy of a meshed pod enforces an EgressPolicy. The condition `Enforced` reports the other pods.
                Some(self.count(key, |name, pod| {
                    policy.is_some_and(|it| it.selector.selects(&pod.labels))
                        && self.index.is_meshed(name, pod, self.on_kubernetes)
                }))
            }
            _ => None,
        }
    }

    fn count(&self, policy: &PolicyKey, selects: impl Fn(&PodKey, &PodInfo) -> bool) -> SelectedPods {
        let in_scope: Box<dyn Iterator<Item = (&PodKey, &PodInfo)> + '_> =
            match self.index.is_system(policy.namespace.as_str()) {
                true => Box::new(self.index.pods.iter()),
                false => Box::new(self.index.pods.in_namespace(&policy.namespace)),
            };
        let mut pods = SelectedPods::default();
        for (name, pod) in in_scope.filter(|(name, pod)| self.runs_proxy(pod) && selects(name, pod)) {
            if self.connected.contains(name, pod) {
                pods.connected += 1;
                continue;
            }
            pods.unconnected += 1;
            if pods.first_unconnected.len() < self.max_names {
                pods.first_unconnected.push(name.to_string());
            }
        }
        pods
    }

    /// Whether a pod has a sidecar or a worker, and is neither starting nor terminating. Pods in manifests rarely state their readiness.
    fn runs_proxy(&self, pod: &PodInfo) -> bool {
        let is_running =
            if self.on_kubernetes { pod.ready } else { pod.injection != PodInjectionState::Exempt };
        is_running && pod.inbound_port.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::{IndexChange, IndexedEgressPolicy, IndexedObject, IndexedPolicy};
    use sealane_core::node_mode::WORKER_CONDITION;
    use serde_json::{Value, from_value, json};

    /// A ready, meshed pod `shop/NAME` with a sidecar. `change` edits it.
    fn pod(name: &str, change: impl FnOnce(&mut Value)) -> Value {
        let annotations =
            json!({"sealane.dev/inbound-port": "15008", "sealane.dev/injected-mesh": "sidecar"});
        let mut pod = json!({
            "metadata": {"namespace": "shop", "name": name, "labels": {"app": "web"}, "annotations": annotations},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        change(&mut pod);
        pod
    }

    /// A cluster with an AccessPolicy and an EgressPolicy in `namespace`. Both select the pods with `app: web`.
    fn cluster(namespace: &str) -> (ClusterIndex, [IndexedObjectKey; 2]) {
        let (mut index, errors) = (ClusterIndex::default(), &mut Vec::new());
        let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "rules": []});
        let policy =
            || from_value(json!({"metadata": {"namespace": namespace, "name": "p"}, "spec": spec})).unwrap();
        let (key, access) = IndexedPolicy::reduce(policy(), errors).unwrap();
        let (_, egress) = IndexedEgressPolicy::reduce(policy(), errors).unwrap();
        index.egress_policies.insert(key.clone(), egress.into());
        index.apply(IndexChange::Put(IndexedObject::Policy(key.clone(), access)));
        let worker =
            json!([{"type": "Ready", "status": "True"}, {"type": WORKER_CONDITION, "status": "True"}]);
        for pod in [
            pod("connected", |_| {}),
            pod("by-address", |pod| pod["status"]["podIP"] = json!("10.1.0.7")),
            pod("sidecar", |_| {}),
            pod("unmeshed", |pod| {
                pod["metadata"]["annotations"] = json!({"sealane.dev/inbound-port": "15008"})
            }),
            pod("worker", |pod| {
                pod["metadata"]["annotations"] = json!({});
                pod["status"]["conditions"] = worker;
            }),
            pod("unready", |pod| pod["status"] = json!({})),
            pod("terminating", |pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")),
            pod("no-proxy", |pod| pod["metadata"]["annotations"] = json!({})),
            pod("unselected", |pod| pod["metadata"]["labels"] = json!({})),
            pod("other", |pod| pod["metadata"]["namespace"] = json!("blog")),
        ] {
            let (name, pod) = PodInfo::reduce(from_value(pod).unwrap(), errors).unwrap().unwrap();
            index.apply(IndexChange::Put(IndexedObject::Pod(name, pod)));
        }
        (index, [IndexedObjectKey::Policy(key.clone()), IndexedObjectKey::EgressPolicy(key)])
    }

    #[test]
    fn a_running_pod_counts_although_its_proxy_never_connected() {
        let connected = ConnectedProxies {
            pods: [("shop", "connected"), ("shop", "unselected")].into(),
            addresses: ["10.1.0.7:15008".parse().unwrap()].into(),
        };
        let (access, egress) = (0, 1);
        for (namespace, kind, on_kubernetes, max_names, unconnected, names) in [
            ("shop", access, true, 9, 3, "shop/sidecar shop/unmeshed shop/worker"),
            ("shop", egress, true, 9, 2, "shop/sidecar shop/worker"),
            ("shop", access, false, 9, 4, "shop/sidecar shop/unmeshed shop/unready shop/worker"),
            ("sealane-system", egress, true, 9, 3, "blog/other shop/sidecar shop/worker"),
            ("shop", access, true, 1, 3, "shop/sidecar"),
        ] {
            let (index, keys) = cluster(namespace);
            let scan = PodScan { index: &index, connected: &connected, on_kubernetes, max_names };
            let first_unconnected = names.split(' ').map(str::to_owned).collect();
            let expected = SelectedPods { connected: 2, unconnected, first_unconnected };
            assert_eq!(scan.of_policy(&keys[kind]), Some(expected));
        }
    }

    #[test]
    fn after_a_restart_a_manifest_cluster_reports_the_sidecars_of_the_previous_run() {
        let (mut index, keys) = cluster("shop");
        let meshed = pod("announced", |pod| pod["metadata"]["labels"]["sealane.dev/mesh"] = json!("sidecar"));
        let (name, meshed) = PodInfo::reduce(from_value(meshed).unwrap(), &mut Vec::new()).unwrap().unwrap();
        index.apply(IndexChange::Put(IndexedObject::Pod(name.clone(), meshed)));
        index.restore_announced_pods([(name, None)].into_iter().collect());
        let mut objects = [ObjectRollout::default(), ObjectRollout::default()];
        add_selected_pods(&mut objects, &keys, &RwLock::new(index), std::iter::empty(), false);
        let first = objects.map(|object| object.selected_pods.unwrap().first_unconnected.remove(0));
        assert_eq!(first, ["shop/announced"; 2]);
    }
}
