//! Prepares a cluster for `--ingress-namespaces`.

use super::aws::{self, MetadataMap};
use super::steps::ensure_named_namespace;
use crate::k8s::tools::KubectlCluster;
use anyhow::Result;
use sealane_agent_ingress::inputs::IngressNamespaces;
use sealane_client::output;
use serde_json::{Value, json};

/// The chart's value `ingress.namespaces`.
pub(super) fn chart_value(namespaces: &IngressNamespaces) -> Value {
    match namespaces {
        IngressNamespaces::All => json!(["*"]),
        IngressNamespaces::Listed(names) => names.iter().map(ToString::to_string).collect(),
    }
}

/// Sets and prints the annotations of the Gateways' new load balancers, if the cluster runs Gateways and has none yet.
pub(super) fn set_load_balancer_defaults(annotations: MetadataMap, values: &mut Value) {
    let ingress = &values["ingress"];
    if ingress["namespaces"].get(0).is_none() || !ingress["loadBalancer"].is_null() {
        return;
    }
    output::print_progress(
        "  new load balancers of Gateways get these annotations (chart value ingress.loadBalancer):",
    );
    for (key, value) in &annotations {
        output::print_progress(&format!("    {key}: {value}"));
    }
    values["ingress"]["loadBalancer"] = json!({"annotations": annotations});
}

/// Creates the missing namespaces, in which the chart creates Roles, and adds the labels for readiness gates.
/// Warns if the chart cannot create its GatewayClass.
pub(super) async fn prepare(
    cluster: &KubectlCluster,
    namespaces: Option<&IngressNamespaces>,
    labels: &MetadataMap,
) -> Result<()> {
    let Some(namespaces) = namespaces else { return Ok(()) };
    if let IngressNamespaces::Listed(names) = namespaces {
        for name in names {
            ensure_named_namespace(cluster, name.as_str()).await?;
            aws::label_namespace(cluster, name.as_str(), labels).await?;
        }
    }
    let find = ["get", "crd/gatewayclasses.gateway.networking.k8s.io", "--ignore-not-found", "--output=name"];
    if cluster.kubectl(&find, b"").await?.is_empty() {
        output::print_progress(
            "warning: the cluster lacks the CRDs of Gateway API, so it gets no GatewayClass. Install them, and run this \
             command again",
        );
    }
    Ok(())
}
