//! Gateway API routes and TrafficPolicies on Kubernetes.

#[path = "routes/gateway_suite.rs"]
mod gateway_suite;
#[path = "routes/guides.rs"]
pub(crate) mod guides;
#[path = "routes/mesh_suite.rs"]
mod mesh_suite;
#[path = "routes/slow_load_balancer.rs"]
mod slow_load_balancer;
#[path = "routes/status.rs"]
mod status;
#[path = "routes/suite.rs"]
mod suite;

use crate::conformance::EXISTING_CLUSTERS_ENV_VAR;
use anyhow::Result;
use sealane_tests::clusters::layout::{Topology, plan};
use sealane_tests::clusters::{Environment, EnvironmentDir, Product, fail_closed_injection};
use sealane_tests::tools;
use serde_json::json;

/// The kubectl arguments that install Gateway API's CRDs, as a cluster's owner does.
fn install_crds_args() -> Result<Vec<String>> {
    let files = tools::gateway_api_crds()?.into_iter().map(|file| format!("--filename={}", file.display()));
    Ok(["apply", "--server-side", "--validate=false"].map(str::to_owned).into_iter().chain(files).collect())
}

/// Starts clusters with sidecar injection, the node proxy, and Gateways in `shop`. The last one then gets Gateway API's CRDs.
/// Existing clusters need `injection.enabled` and `nodeProxy.enabled`.
async fn start_clusters(env_dir: EnvironmentDir, count: usize, topology: Topology) -> Result<Environment> {
    let install_crds = install_crds_args()?;
    let plans = plan(count, topology, &[]).map_err(anyhow::Error::msg)?;
    let environment = if let Some(folder) = std::env::var_os(EXISTING_CLUSTERS_ENV_VAR) {
        Environment::running(EnvironmentDir::at(folder.as_ref())?)?
    } else {
        let values = tempfile::NamedTempFile::new()?;
        let settings = json!({"agent": {"lingerSeconds": 0, "allowExternalHosts": ["*.outside.test"]},
            "injection": fail_closed_injection(),
            "nodeProxy": {"enabled": true}, "ingress": {"namespaces": ["shop"], "lingerSeconds": 5}});
        std::fs::write(&values, settings.to_string())?;
        let values = vec![("sealane-cluster".to_owned(), values.path().to_owned())];
        let product = Product { values, ..Product::of_this_build().await? };
        let environment = Environment::prepared(env_dir, &plans, &product).await?;
        for plan in &plans {
            environment.kubectl(&plan.name, &["create", "namespace", "shop"]).await?;
        }
        environment.install(&product).await?;
        environment
    };
    let args: Vec<&str> = install_crds.iter().map(String::as_str).collect();
    environment.kubectl(&plans.last().unwrap().name, &args).await?;
    Ok(environment)
}
