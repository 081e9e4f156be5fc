//! Starts a mesh and an ingress for each scenario of the differential tests (docs/contributing/differential-tests.md).
//!
//! The scenarios and their runner are scripts in `tests/differential`. The runner gets the topology as its argument. To restart
//! processes of the mesh, it prints a command and waits for a line on its input.

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use sealane_demo::harness::ingress::{ADMIN_PORT, LocalIngress};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalLab, LocalPodSpec, manifests, wait};
use sealane_lab::fixtures::http_mesh::{server_pod, start_clusters};
use sealane_lab::{WAIT_TIMEOUT, alone, binary, skip};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

/// The runner's exit code if the machine lacks a tool.
const SKIPPED_EXIT_CODE: i32 = 77;
/// The services that a scenario can deploy, each with its port in the pods, at the caller's sidecar and at the ingress.
const SERVICES: [(&str, u16); 4] =
    [("app", 18_001), ("other", 18_002), ("unmeshed", 18_003), ("remote", 18_004)];

#[test]
fn applications_behave_the_same_with_and_without_the_mesh() {
    alone(async || {
        let mut failed = Vec::new();
        for scenario in selected_scenarios()? {
            if let Err(error) = run_scenario(&scenario).await {
                failed.push(format!("{scenario}: {error:#}"));
            }
        }
        ensure!(failed.is_empty(), "these scenarios failed:\n{}", failed.join("\n"));
        Ok(())
    });
}

/// The scenarios in `SEALANE_SCENARIOS`, or else all. A test runs in the folder of its package.
fn selected_scenarios() -> Result<Vec<String>> {
    let selection = std::env::var("SEALANE_SCENARIOS").unwrap_or_default();
    let mut names: Vec<String> = selection.split_whitespace().map(str::to_owned).collect();
    if names.is_empty() {
        for entry in std::fs::read_dir("differential/scenarios")? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
    }
    ensure!(!names.is_empty(), "there is no scenario");
    Ok(names)
}

async fn run_scenario(scenario: &str) -> Result<()> {
    let lab = LocalLab::new(binary::path()?, &std::env::temp_dir(), "info")?;
    let (federation, mut east, mut west) = start_clusters(&lab).await?;
    let mut north = LabCluster::enrol(&federation, &lab, LabClusterSpec::new("north", 5)).await?;
    let mut topology = start_pods(&lab, &mut east, &mut west, &north).await?;
    let mut ingress = LocalIngress::start(&east, lab.address(east.spec().block, 200), "app").await?;
    topology["ingress_admin"] = json!(ingress.socket(ADMIN_PORT));
    let mut runner = Command::new("python3")
        .args(["-B", "differential/run.py", &format!("differential/scenarios/{scenario}")])
        .arg(sealane_tests::tools::cache()?.join("differential"))
        .arg(topology.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot run python3")?;
    let mut replies = runner.stdin.take().context("no stdin")?;
    for command in BufReader::new(runner.stdout.take().context("no stdout")?).lines() {
        match command?.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["restart-sidecar", pod] => restart_sidecar(&mut west, pod).await?,
            ["restart-agent", options @ ..] => west.restart_agent_with(options).await?,
            ["restart-ingress-agent", options @ ..] => east.restart_agent_with(options).await?,
            ["kill-agent"] => west.kill_agent(),
            ["restart-proxies"] => restart_proxies(&mut west).await?,
            unknown => bail!("the runner sent the unknown command {unknown:?}"),
        }
        writeln!(replies, "done")?;
    }
    let status = runner.wait()?;
    match status.code() {
        Some(0) => {}
        Some(SKIPPED_EXIT_CODE) => {
            skip(scenario, "this differential scenario needs a tool that is not installed")
        }
        _ => bail!("its report is above ({status})"),
    }
    let exited = [east.exited_processes(), west.exited_processes(), north.exited_processes()].concat();
    ensure!(exited.is_empty(), "these processes exited: {exited:?}");
    ensure!(ingress.proxy.as_mut().is_some_and(|proxy| proxy.exit_status().is_none()), "the ingress exited");
    Ok(())
}

/// Starts the sidecars of the caller and of three server pods. Returns the topology that `harness/mesh.py` reads.
async fn start_pods(
    lab: &LocalLab,
    east: &mut LabCluster,
    west: &mut LabCluster,
    north: &LabCluster,
) -> Result<Value> {
    let (client_ip, workload_api) = (lab.address(east.spec().block, 110), east.root().join("api.sock"));
    let mut caller = LocalPodSpec::client("caller", "caller", client_ip, 15_008).meshed();
    caller.options.push(format!("--workload-api={}", workload_api.display()));
    let pods = [1, 2, 3].map(|number| server_pod(lab, west, "pod", number));
    for pod in &pods {
        west.start_pod(pod.clone()).await?;
    }
    let mut services = json!({});
    for (name, port) in SERVICES {
        caller = caller.calling(name, 80, port);
        services[name] = match name {
            "unmeshed" => service_without_sidecar(lab, west, name, port)?,
            "remote" => service_without_sidecar(lab, north, name, port)?,
            _ => service_topology(west, name, port, &pods),
        };
    }
    east.start_pod(caller).await?;
    Ok(json!({
        "client_ip": client_ip,
        "pod_ips": pods.map(|pod| pod.address),
        "services": services,
        "caller_admin": east.pod("caller")?.admin,
        "workload_api": workload_api,
        "east": east.root(),
        "west": west.root(),
        "logs": lab.launcher().logs(),
    }))
}

/// Writes the manifest of one pod that has no proxy, and returns the topology of its service.
fn service_without_sidecar(lab: &LocalLab, cluster: &LabCluster, name: &str, port: u16) -> Result<Value> {
    let pod = server_pod(lab, cluster, name, 4);
    cluster.apply(&pod.name, &manifests::pod(cluster.name(), "shop", &pod.name, name, pod.address, None))?;
    Ok(service_topology(cluster, name, port, &[pod]))
}

fn service_topology(cluster: &LabCluster, name: &str, port: u16, pods: &[LocalPodSpec]) -> Value {
    let pod_topology = |pod: &LocalPodSpec| {
        json!({
            "name": pod.name,
            "ip": pod.address,
            "slice": manifests::slice(cluster.name(), "shop", name, &pod.name, pod.address, port),
        })
    };
    json!({
        "port": port,
        "cluster": cluster.root(),
        "gateway_admin": cluster.gateway_admin(),
        "manifests": [manifests::service("shop", name, 80), manifests::export("shop", name)],
        "has_sidecars": pods.iter().all(|pod| cluster.pods.contains_key(&pod.name)),
        "pods": pods.iter().map(pod_topology).collect::<Vec<_>>(),
    })
}

/// Kills the gateway and the sidecars, and starts them with their saved state.
async fn restart_proxies(west: &mut LabCluster) -> Result<()> {
    west.gateway.take().context("the gateway is not running")?.kill();
    west.resume_gateway().await?;
    let specs: Vec<LocalPodSpec> = west.pods.values().map(|pod| pod.spec.clone()).collect();
    for spec in specs {
        west.pod_mut(&spec.name)?.kill_all();
        west.resume_pod(spec).await?;
    }
    Ok(())
}

async fn restart_sidecar(west: &mut LabCluster, name: &str) -> Result<()> {
    let pod = west.pod_mut(name)?;
    let (spec, mut sidecar) = (pod.spec.clone(), pod.sidecar.take().context("the pod has no sidecar")?);
    sidecar.signal(Signal::TERM)?;
    let has_exited = async || Ok(sidecar.exit_status().is_some());
    wait::until_true("the sidecar has drained", WAIT_TIMEOUT, has_exited).await?;
    west.resume_pod(spec).await
}
