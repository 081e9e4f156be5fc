//! Gateways that `sealane uninstall` left running. That command deletes the agent and the cluster's root CA, and the next
//! agent creates a new root. These gateways stay ready, but trust the old root until the kubelet delivers the new one, about
//! a minute later. No peer accepts their certificates during that minute, so they are replaced.

use super::charts::AGENT_STATEFULSET;
use super::membership::get_optional;
use crate::k8s::tools::{KubectlCluster, selector};
use anyhow::Result;
use serde_json::Value;

/// The ConfigMap with the roots by which proxies verify their agent.
const ROOTS_CONFIG_MAP: &str = "sealane-roots";

/// The names of the orphaned gateway pods, which `sealane uninstall` left running with the old root CA. Call it before the
/// agent is installed.
pub(super) async fn find(cluster: &KubectlCluster) -> Result<Vec<String>> {
    if get_optional(cluster, &["statefulset", AGENT_STATEFULSET]).await?.is_some() {
        return Ok(Vec::new());
    }
    Ok(of(
        &cluster.get(&["pods", &selector("gateway")]).await?,
        get_optional(cluster, &["configmap", ROOTS_CONFIG_MAP]).await?.as_ref(),
    ))
}

/// Deletes the orphaned gateway pods (left running by `sealane uninstall`) once the new agent is ready. They carry no calls
/// by then, so they get no time to drain.
pub(super) async fn replace(cluster: &KubectlCluster, pods: &[String]) -> Result<()> {
    let mut args = vec!["delete", "pods", "--ignore-not-found", "--grace-period=1", "--wait=false"];
    args.extend(pods.iter().map(String::as_str));
    cluster.kubectl(&args, b"").await.map(drop)
}

/// Selects the orphans (pods that trust a deleted root CA) among the gateway pods of a cluster without an agent. If the
/// roots ConfigMap still exists, only the agent was deleted, and the next agent has the same root.
fn of(pods: &Value, roots: Option<&Value>) -> Vec<String> {
    let pods = pods["items"].as_array().into_iter().flatten().filter(|_| roots.is_none());
    pods.filter_map(|pod| pod["metadata"]["name"].as_str()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn gateways_are_replaced_only_if_their_root_is_gone() {
        let pods = json!({"items": [{"metadata": {"name": "a"}}, {"metadata": {"name": "b"}}]});
        assert_eq!(of(&pods, None), ["a", "b"]);
        assert!(of(&pods, Some(&json!({"data": {"roots.pem": "a root"}}))).is_empty());
        assert!(of(&json!({"items": []}), None).is_empty(), "a first installation");
    }
}
