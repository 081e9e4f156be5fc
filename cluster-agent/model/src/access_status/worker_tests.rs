//! The condition `Enforced` for pods in node mode whose worker fails.

use super::*;
use crate::index::{NodeProxyInstallation, PodInfo};
use sealane_core::labels::MESH_LABEL;
use sealane_core::node_mode::{
    NODE_PROXY, REASON_CAPTURED, REASON_INBOUND_CAPTURED, REASON_WORKER_FAILED, WAIT_CONTAINER,
    WORKER_CONDITION,
};
use serde_json::json;

#[test]
fn failing_worker_is_named_where_callers_bypass_it() {
    for (status, reason, expected) in [
        ("False", REASON_WORKER_FAILED, "WorkerNotReady"),
        ("True", REASON_CAPTURED, "WorkerNotReady"),
        ("True", REASON_INBOUND_CAPTURED, "Enforced"),
    ] {
        let mut index = ClusterIndex::default();
        index.node_proxy = NodeProxyInstallation::Present;
        index.apply(testing::policy(json!({"mtls": "Strict"})));
        let condition =
            json!({"type": WORKER_CONDITION, "status": status, "reason": reason, "message": "crashed"});
        let supervisor =
            json!({"metadata": {"namespace": NODE_PROXY, "name": "s"}, "spec": {"nodeName": "n1"}});
        let cart = json!({
            "metadata": {"namespace": "shop", "name": "cart", "labels": {MESH_LABEL: "node"}},
            "spec": {"nodeName": "n1", "initContainers": [{"name": WAIT_CONTAINER}]},
            "status": {"podIP": "10.1.0.7", "conditions": [condition]},
        });
        for pod in [supervisor, cart] {
            let (key, pod) =
                PodInfo::reduce(serde_json::from_value(pod).unwrap(), &mut Vec::new()).unwrap().unwrap();
            index.pods.insert(key, pod);
        }
        let enforced = tests::first_status(&index, &ProxyAccessReports::default()).conditions.remove(1);
        assert_eq!(enforced.reason, expected, "{enforced:?}");
        assert_eq!(
            enforced.message.ends_with("shop/cart, the pod's worker fails: crashed"),
            expected != "Enforced"
        );
    }
}
