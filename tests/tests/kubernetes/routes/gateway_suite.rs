//! Runs the unmodified Gateway tests of Gateway API's conformance suite. It reads the features from the GatewayClass's status.

use super::install_crds_args;
use super::suite::{SuiteRun, load_image};
use anyhow::{Result, ensure};
use sealane_tests::clusters::command::run;
use sealane_tests::clusters::layout::{Plan, Topology, plan};
use sealane_tests::clusters::{Environment, Product, in_clusters};
use sealane_tests::oci::OciImage;
use sealane_tests::oci::layer::LayerTree;
use sealane_tests::tools::{self, ECHO_BASIC, GATEWAY_API_SUITE, GoTool};
use serde_json::{Value, json};
use std::time::Duration;

/// The image name in the suite's manifests, without its tag.
const ECHO_IMAGE: &str = "registry.k8s.io/gateway-api/conformance/echo-basic";
const SUITE_TIMEOUT: Duration = Duration::from_secs(3600);
/// After its last test, the suite deletes a namespace with dozens of pods. One small node needs more than the default 30 s.
const DELETE_TIMEOUT: &str = "-timeout-config-overrides=DeleteTimeout:180";
/// Each profile, with the number of its core tests.
const PROFILES: [(&str, u64); 4] =
    [("GATEWAY-HTTP", 40), ("GATEWAY-GRPC", 17), ("GATEWAY-TLS", 21), ("GATEWAY-TCP", 20)];
/// The only static address that the test's load balancer assigns. Nothing dials it.
const USABLE_ADDRESS: &str = "192.0.2.1";
/// The suite has dozens of Gateways at once, on one node.
const CLASS: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: small, namespace: default}
data:
  parameters.yaml: '{replicas: 1, resources: {requests: {cpu: 5m, memory: 16Mi}}}'
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: small}
spec:
  controllerName: sealane.dev/ingress
  parametersRef: {group: '', kind: ConfigMap, name: small, namespace: default}
";
static PROGRAMS: [&GoTool; 2] = [&GATEWAY_API_SUITE, &ECHO_BASIC];

#[test]
fn gateway_api_gateway_suite_passes() {
    in_clusters("gateway_api_gateway_suite_passes", async |env_dir| {
        tools::ready(&PROGRAMS).await?;
        let plans = plan(1, Topology::Flat, &[]).map_err(anyhow::Error::msg)?;
        let values = tempfile::NamedTempFile::new()?;
        std::fs::write(&values, json!({"ingress": {"namespaces": ["*"], "lingerSeconds": 5}}).to_string())?;
        let values = vec![("sealane-cluster".to_owned(), values.path().to_owned())];
        let product = Product { values, ..Product::of_this_build().await? };
        let environment = Environment::prepared(env_dir, &plans, &product).await?;
        let install_crds = install_crds_args()?;
        environment.kubectl("east", &install_crds.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        environment.install(&product).await?;
        load_image(&environment, echo_image()?).await?;
        environment.apply("east", CLASS).await?;
        let is_accepted = ["wait", "--for=condition=Accepted", "--timeout=60s", "gatewayclass/small"];
        environment.kubectl("east", &is_accepted).await?;

        let profiles = format!("-conformance-profiles={}", PROFILES.map(|(name, _)| name).join(","));
        let usable = format!("-usable-address={USABLE_ADDRESS}");
        let options =
            ["-gateway-class=small", &profiles, &usable, "-unusable-address=192.0.2.2", DELETE_TIMEOUT];
        let result = tokio::select! {
            result = SuiteRun::of(&environment, &options, SUITE_TIMEOUT) => result?,
            Err(error) = run_load_balancer(&environment, &plans[0]) => return Err(error),
        };
        for (name, core_tests) in PROFILES {
            let profile = result.profile(name)?;
            ensure!(profile["core"]["statistics"]["Passed"] == core_tests, "{profile}");
            ensure!(profile["extended"]["result"] == "success", "{profile}");
        }
        Ok(())
    });
}

fn echo_image() -> Result<OciImage> {
    Ok(OciImage {
        names: ["v0.1.0", "v0.2.0"].map(|tag| format!("{ECHO_IMAGE}:{tag}")).into(),
        entrypoint: vec!["/echo-basic".to_owned()],
        user: "65532:65532".to_owned(),
        layers: vec![LayerTree::new().copy("echo-basic", 0o755, &ECHO_BASIC.path()?)?.into()],
        ..OciImage::default()
    })
}

/// Gives each Service of the type LoadBalancer its cluster IP as its address, and routes these addresses to the node.
async fn run_load_balancer(environment: &Environment, plan: &Plan) -> Result<()> {
    let mut route = environment.command("ip")?;
    route.args(["route", "add", &plan.services()[0], "via", &plan.first().address().to_string()]);
    run(&mut route.into(), Duration::from_secs(30)).await?;
    loop {
        let list = ["get", "--raw", "/api/v1/services?fieldSelector=spec.type%3DLoadBalancer"];
        let services: Value = serde_json::from_str(&environment.kubectl("east", &list).await?)?;
        for service in services["items"].as_array().into_iter().flatten() {
            let address = match service["spec"]["loadBalancerIP"].as_str() {
                Some(wanted) => (wanted == USABLE_ADDRESS).then_some(wanted),
                None => service["spec"]["clusterIP"].as_str(),
            };
            if service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str() == address {
                continue;
            }
            let ingress = address.map(|ip| json!([{"ip": ip, "ipMode": "Proxy"}]));
            let patch = format!("--patch={}", json!({"status": {"loadBalancer": {"ingress": ingress}}}));
            let [namespace, name] =
                ["namespace", "name"].map(|key| service["metadata"][key].as_str().unwrap());
            let args =
                ["patch", "service", name, "-n", namespace, "--subresource=status", "--type=merge", &patch];
            if let Err(error) = environment.kubectl("east", &args).await {
                eprintln!("the next round retries, unless the Service was deleted: {error:#}");
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
