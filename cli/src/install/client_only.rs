//! Detects clusters that only call others and cannot be called, and why. The decision is in [`of`].

use super::charts::{AGENT_STATEFULSET, GATEWAY_SERVICE};
use crate::k8s::hub::ServerAccess;
use crate::k8s::tools::KubectlCluster;
use anyhow::Result;
use sealane_core::labels::GATEWAY_ADDRESS_ANNOTATION;
use sealane_core::state::NamespaceGrant;
use serde::Serialize;
use serde_json::Value;
use std::fmt;

/// Why other clusters cannot call a cluster, although it has gateways.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NotCallableReason {
    /// The cluster's gateways have no external address, and will not get one.
    NoAddress,
    /// The cluster's export grant allows no namespace.
    NoExports,
}

impl fmt::Display for NotCallableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NotCallableReason::NoAddress => {
                "No cluster of another network can call it, because its gateways have no address outside the cluster: \
                 their Service has the type ClusterIP, and cluster.gatewayAddresses is empty"
            }
            NotCallableReason::NoExports => {
                "No other cluster can call it, because it may export no service: --exports allows no namespace"
            }
        })
    }
}

/// Why other clusters cannot call this one; `None` if they can, or should be able to.
pub(super) async fn find(
    servers: ServerAccess<'_>,
    cluster: &KubectlCluster,
    name: &str,
) -> Result<Option<NotCallableReason>> {
    let service = cluster.get(&["service", GATEWAY_SERVICE]).await?;
    let agent = cluster.get(&["statefulset", AGENT_STATEFULSET]).await?;
    let added = servers.clusters().await?.added.into_iter().find(|added| added.name == name);
    let exports = added.map(|added| NamespaceGrant { namespaces: added.exports });
    Ok(of(&service, &agent, exports.as_ref()))
}

/// Why the cluster is not callable, decided from the gateways' Service, the agent's StatefulSet and the export grant; `None`
/// if it is callable.
fn of(service: &Value, agent: &Value, exports: Option<&NamespaceGrant>) -> Option<NotCallableReason> {
    if exports.is_some_and(NamespaceGrant::is_empty) {
        return Some(NotCallableReason::NoExports);
    }
    let annotation =
        service["metadata"]["annotations"][GATEWAY_ADDRESS_ANNOTATION].as_str().unwrap_or_default();
    let containers = agent["spec"]["template"]["spec"]["containers"].as_array();
    let mut arguments = containers.into_iter().flatten().filter_map(|c| c["args"].as_array()).flatten();
    let is_address = |argument: &Value| {
        argument.as_str().is_some_and(|text| text == "--gateway" || text.starts_with("--gateway="))
    };
    let has_address =
        service["spec"]["type"] != "ClusterIP" || !annotation.trim().is_empty() || arguments.any(is_address);
    (!has_address).then_some(NotCallableReason::NoAddress)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn cluster_is_not_callable_without_address_or_exports() {
        let service = |kind: &str, address: Option<&str>| {
            let annotations = address.map(|address| json!({ GATEWAY_ADDRESS_ANNOTATION: address }));
            json!({"metadata": {"annotations": annotations}, "spec": {"type": kind}})
        };
        let agent = |more: &str| {
            let containers = json!([{"args": ["agent", "run", more]}]);
            json!({"spec": {"template": {"spec": {"containers": containers}}}})
        };
        let (bare, with_gateway) = (agent("--linger=10s"), agent("--gateway=gw.example.org:15443"));
        let usual = NamespaceGrant::exports();
        let of = |service: Value, agent: &Value| super::of(&service, agent, Some(&usual));
        assert_eq!(of(service("ClusterIP", None), &bare), Some(NotCallableReason::NoAddress));
        assert_eq!(of(service("ClusterIP", Some(" ")), &bare), Some(NotCallableReason::NoAddress));
        assert_eq!(of(service("ClusterIP", Some("gw.example.org")), &bare), None);
        assert_eq!(of(service("ClusterIP", None), &with_gateway), None);
        // A cluster whose gateways still wait for their load balancer address counts as callable by other clusters.
        assert_eq!(of(service("LoadBalancer", None), &bare), None);
        assert_eq!(of(service("NodePort", None), &bare), None);

        let none = NamespaceGrant { namespaces: vec!["!*".to_owned()] };
        let found = super::of(&service("LoadBalancer", None), &bare, Some(&none));
        assert_eq!(found, Some(NotCallableReason::NoExports));
    }
}
