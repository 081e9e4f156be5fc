//! Tests the load balancers that the modules plan, with the pods that the charts put behind them. The real server and
//! gateway run behind HAProxy with each cloud's settings.

use super::{ready, states};
use anyhow::{Context, Result, anyhow, bail, ensure};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, wait};
use sealane_tests::charts::{self, NAMESPACE, containers, helm};
use sealane_tests::terraform::modules;
use sealane_tests::terraform::objects::objects;
use sealane_tests::terraform::rules::{releases, resources};
use sealane_tests::third_party::haproxy::{HaproxyLoadBalancer, TargetGroup};
use sealane_tests::tools::{self, HELM};
use sealane_tests::{ClusterPair, WAIT_TIMEOUT, in_lab, skip};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::OnceLock;

const GATEWAY: &str = "kubernetes_service_v1.gateway[0]";
const SERVER: &str = "kubernetes_service_v1.server[0]";
const PROXY_PROTOCOL_FROM: &str = "--proxy-protocol-from=";
/// The time in seconds for which an NLB still sends new connections to a deregistered target.
const NLB_DEREGISTRATION_SECONDS: u64 = 120;

/// A LoadBalancer Service of an applied example.
struct LoadBalancer {
    /// The resource's address in Terraform.
    address: String,
    service: Value,
    /// The Deployment or StatefulSet that the Service selects, rendered with the module's values.
    workload: Value,
    /// The labels that the load balancer's Terraform module sets on the namespace.
    namespace_labels: Value,
}

impl LoadBalancer {
    fn annotation(&self, suffix: &str) -> Option<&str> {
        let name = format!("service.beta.kubernetes.io/aws-load-balancer-{suffix}");
        self.service["metadata"]["annotations"][name].as_str()
    }

    fn is_nlb(&self) -> bool {
        self.annotation("nlb-target-type").is_some()
    }

    /// The server or gateway container, which is the only one with ports.
    fn container(&self) -> Result<&Value> {
        containers(&self.workload).into_iter().find(|it| it["ports"].is_array()).context("no ports")
    }

    /// The value of the container's first argument with this prefix.
    fn argument(&self, prefix: &str) -> Result<Option<&str>> {
        let arguments = self.container()?["args"].as_array().context("no arguments")?;
        Ok(arguments.iter().find_map(|argument| argument.as_str()?.strip_prefix(prefix)))
    }

    fn container_port(&self, name: &Value) -> Result<u16> {
        let ports = self.container()?["ports"].as_array().context("no ports")?;
        let port =
            ports.iter().find(|port| port["name"] == *name).with_context(|| format!("no port {name}"))?;
        Ok(serde_json::from_value(port["containerPort"].clone())?)
    }

    /// The target group that the cloud creates for the Service.
    fn target_group(&self) -> Result<TargetGroup> {
        let spec = &self.service["spec"];
        let port = self.container_port(&spec["ports"][0]["targetPort"])?;
        let mut group =
            TargetGroup { port, proxy_protocol: false, health_check_port: port, health_check_path: None };
        if self.is_nlb() {
            let attributes = self.annotation("target-group-attributes").unwrap_or_default();
            group.proxy_protocol = attributes.split(',').any(|it| it == "proxy_protocol_v2.enabled=true");
            group.health_check_port = self.annotation("healthcheck-port").map_or(Ok(port), str::parse)?;
            group.health_check_path = match self.annotation("healthcheck-protocol") {
                Some("http") => Some(self.annotation("healthcheck-path").unwrap_or("/").to_owned()),
                Some("tcp") | None => None,
                Some(other) => bail!("{}: this test has no {other} health check", self.address),
            };
        } else if spec["publishNotReadyAddresses"] != true {
            // The load balancers of GKE and AKS send their health checks to kube-proxy, which reports the result of the
            // pods' readiness probes.
            ensure!(spec["externalTrafficPolicy"] == "Local", "{}: pods are not checked", self.address);
            let probe = &self.container()?["readinessProbe"]["httpGet"];
            group.health_check_port = self.container_port(&probe["port"])?;
            group.health_check_path = probe["path"].as_str().map(str::to_owned);
        }
        Ok(group)
    }
}

/// The load balancers of the gateways and of the first server, in all examples. `None` if the test is skipped.
fn load_balancers(test: &str) -> Result<Option<&'static [LoadBalancer]>> {
    static PLANNED: OnceLock<Result<Vec<LoadBalancer>, String>> = OnceLock::new();
    if let Some(reason) = tools::missing(&[&HELM]) {
        skip(test, &reason);
        return Ok(None);
    }
    if !ready(test) {
        return Ok(None);
    }
    let planned = PLANNED.get_or_init(|| collect().map_err(|error| format!("{error:#}")));
    planned.as_deref().map(Some).map_err(|error| anyhow!("{error}"))
}

fn collect() -> Result<Vec<LoadBalancer>> {
    let mut found = Vec::new();
    for (_, _, state, _) in states()? {
        for object in objects(state) {
            let (module, release) =
                match (object.address.strip_suffix(GATEWAY), object.address.strip_suffix(SERVER)) {
                    (Some(module), _) => (module, "cluster"),
                    (_, Some(module)) => (module, "federation"),
                    _ => continue,
                };
            let workload =
                render_workload(state, &format!("{module}helm_release.{release}"), &object.manifest)?;
            let labels = format!("{module}kubernetes_labels.namespace[0]");
            let labels = resources(state).into_iter().find(|resource| resource["address"] == labels);
            let namespace_labels = labels.map_or(Value::Null, |labels| labels["values"]["labels"].clone());
            found.push(LoadBalancer {
                address: object.address,
                service: object.manifest,
                workload,
                namespace_labels,
            });
        }
    }
    Ok(found)
}

/// The workload of a release that a Service selects.
fn render_workload(state: &Value, address: &str, service: &Value) -> Result<Value> {
    let release = releases(state).into_iter().find(|release| release.address == address);
    let release = release.with_context(|| format!("no {address}"))?;
    let values = tempfile::NamedTempFile::new()?;
    std::fs::write(values.path(), &release.values)?;
    // A Helm release's chart path is relative to its Terraform example's directory. Any example's directory works as the
    // base, because all are at the same depth.
    let chart = modules().join("examples/two-clusters").join(&release.chart).display().to_string();
    let values = format!("--values={}", values.path().display());
    let rendered = helm(&["template", &release.name, &chart, "--namespace", NAMESPACE, &values])?;
    let selector = service["spec"]["selector"].as_object().context("no selector")?;
    let is_selected = |object: &Value| {
        let labels = &object["spec"]["template"]["metadata"]["labels"];
        selector.iter().all(|(name, value)| name.starts_with("statefulset.") || labels[name] == *value)
    };
    charts::objects(&rendered)?.into_iter().find(is_selected).with_context(|| format!("{address}: no pods"))
}

#[test]
fn pods_behind_an_nlb_get_a_readiness_gate_and_gateways_outlast_their_deregistration() -> Result<()> {
    let test = "pods_behind_an_nlb_get_a_readiness_gate_and_gateways_outlast_their_deregistration";
    let Some(all) = load_balancers(test)? else { return Ok(()) };
    let nlbs: Vec<_> = all.iter().filter(|balancer| balancer.is_nlb()).collect();
    ensure!(nlbs.iter().any(|nlb| nlb.address.ends_with(GATEWAY)), "no gateway is behind an NLB");
    for nlb in nlbs {
        let gate = json!({"elbv2.k8s.aws/pod-readiness-gate-inject": "enabled"});
        assert_eq!(nlb.namespace_labels, gate, "{}", nlb.address);
        if nlb.address.ends_with(GATEWAY) {
            let seconds = |flag: &str| -> Result<u64> {
                Ok(nlb
                    .argument(flag)?
                    .with_context(|| format!("no {flag}"))?
                    .trim_end_matches('s')
                    .parse()?)
            };
            let (linger, drain) = (seconds("--linger=")?, seconds("--drain-timeout=")?);
            let grace = charts::pod(&nlb.workload)["terminationGracePeriodSeconds"].as_u64();
            ensure!(linger >= NLB_DEREGISTRATION_SECONDS, "{}: it lingers for {linger} s", nlb.address);
            ensure!(grace > Some(linger + drain), "{}: it is killed after {grace:?} s", nlb.address);
            assert_eq!(nlb.workload["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"], 0);
        }
    }
    Ok(())
}

#[test]
fn health_checks_pass_and_calls_arrive_behind_each_clouds_load_balancer() -> Result<()> {
    let test = "health_checks_pass_and_calls_arrive_behind_each_clouds_load_balancer";
    let Some(all) = load_balancers(test)? else { return Ok(()) };
    // Test each distinct set of load balancer settings once, even if several clouds use it. A gateway's settings include
    // whether it expects a PROXY protocol header.
    let (mut servers, mut gateways) = (BTreeSet::new(), BTreeSet::new());
    for balancer in all {
        if balancer.address.ends_with(GATEWAY) {
            gateways.insert((balancer.target_group()?, balancer.argument(PROXY_PROTOCOL_FROM)?.is_some()));
        } else {
            servers.insert(balancer.target_group()?);
        }
    }
    ensure!(servers.len() > 1 && gateways.len() > 1, "a cloud is missing: {servers:?}, {gateways:?}");
    in_lab(async |lab| {
        let (federation, _haproxy) = serve_federation(lab, &servers).await?;
        // The agents join through the servers' load balancer. `west` advertises the address of its gateways' load balancer.
        let west = LabClusterSpec::new("west", 3).tapped();
        let mut pair = ClusterPair::of(lab, federation, LabClusterSpec::new("east", 1), west).await?;
        pair.west.gateway_tap = None;
        for (group, expects_header) in &gateways {
            let called = call_gateway(lab, &mut pair, group, *expects_header).await;
            called.with_context(|| format!("the gateway behind {group:?}"))?;
        }
        Ok(())
    });
    Ok(())
}

/// Runs a server behind each target group in turn, and lets an agent join through it. The last load balancer keeps running.
async fn serve_federation(
    lab: &LocalLab,
    groups: &BTreeSet<TargetGroup>,
) -> Result<(LocalFederation, Option<HaproxyLoadBalancer>)> {
    let listen = lab.socket(5, 1, 7443);
    let mut federation = LocalFederation::init(lab, &["--listen", &listen.to_string()], Vec::new()).await?;
    federation.start(0).await?;
    federation.leader().await?;
    let (frontend, status) = (federation.servers[0].grpc, federation.servers[0].status);
    let mut running = None;
    for (index, group) in groups.iter().enumerate() {
        drop(running.take());
        let haproxy = running.insert(HaproxyLoadBalancer::start(lab, frontend, group, &[listen, status])?);
        haproxy.wait_healthy().await.with_context(|| format!("the server behind {group:?}"))?;
        let member = LabClusterSpec::new(&format!("member-{index}"), 6).without_gateway();
        LabCluster::enrol(&federation, lab, member).await?.kill_all();
        ensure!(haproxy.connections().await? > 0, "the agent bypassed {group:?}");
    }
    Ok((federation, running))
}

/// Restarts the gateway of `west` behind a load balancer, and calls through both.
async fn call_gateway(
    lab: &LocalLab,
    pair: &mut ClusterPair,
    group: &TargetGroup,
    expects_header: bool,
) -> Result<()> {
    let west = &mut pair.west;
    west.gateway.take().context("no gateway runs")?.kill();
    let (frontend, inbound, admin) = (west.gateway_address(), west.gateway_listen(), west.gateway_admin());
    let mut arguments = vec![
        "proxy".to_owned(),
        "--role=gateway".to_owned(),
        format!("--dir={}", west.root().join("gateway").display()),
        format!("--inbound={inbound}"),
        format!("--admin={admin}"),
        format!("--advertise={frontend}"),
    ];
    // Accept PROXY protocol headers from HAProxy's address, which stands in for the VPC's range.
    arguments.extend(expects_header.then(|| format!("{PROXY_PROTOCOL_FROM}{}/32", frontend.ip())));
    west.gateway.insert(lab.launcher().start("west-gateway", &arguments)?).ready().await?;
    let is_free = async || Ok(tokio::net::TcpListener::bind(frontend).await.is_ok());
    wait::until_true("the frontend's port is free", WAIT_TIMEOUT, is_free).await?;

    let haproxy = HaproxyLoadBalancer::start(lab, frontend, group, &[inbound, admin])?;
    haproxy.wait_healthy().await?;
    pair.wait_for_answer("west/echo-1").await?;
    ensure!(haproxy.connections().await? > 0, "the call bypassed the load balancer");
    Ok(())
}
