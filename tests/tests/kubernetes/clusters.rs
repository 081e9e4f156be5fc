//! Tests of the cluster harness: pods, Services and DNS work within and between clusters, and nothing is left behind.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::wait::{until, until_true};
use sealane_tests::clusters::layout::{Topology, plan, with_workers};
use sealane_tests::clusters::{self, Environment, EnvironmentDir, beside_no_clusters, shop};
use sealane_tests::{WAIT_TIMEOUT, skip, tools};
use serde_json::json;

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The timeout for a pod to start on a busy machine.
pub(crate) const POD_START_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn pods_of_two_clusters_reach_each_other_and_leave_nothing_behind() {
    let name = "pods_of_two_clusters_reach_each_other_and_leave_nothing_behind";
    if !rustix::process::geteuid().is_root() {
        return skip(name, "nodes are made of namespaces, which needs root");
    }
    if let Some(reason) = tools::missing(&[&tools::API_SERVER, &tools::KUBELET, &tools::COREDNS]) {
        return skip(name, &reason);
    }
    beside_no_clusters(async || {
        let folder = tempfile::tempdir()?;
        let env_dir = EnvironmentDir::at(&folder.path().join("clusters"))?;
        let before = HostState::capture()?;
        let east = ["east".to_owned()];
        let plans = plan(2, Topology::Flat, &east).and_then(|plans| with_workers(plans, &east));
        let plans = plans.map_err(anyhow::Error::msg)?;
        let environment = Environment::up(env_dir.clone(), &plans).await?;
        let result = exercise(&environment).await;
        let host_state = HostState::capture()?;
        let result = match result {
            Ok(()) => lose(&environment, &env_dir).await,
            failed => failed,
        };
        clusters::down(&env_dir).await?;
        result?;
        // Control: the leak check must find the running clusters' resources, or finding none afterwards would prove nothing.
        ensure!(
            host_state.groups.len() > before.groups.len() && host_state.mounts.len() > before.mounts.len(),
            "{host_state:?}"
        );
        assert_eq!(HostState::capture()?, before);
        ensure!(!env_dir.path().exists(), "the folder is still there");
        Ok(())
    });
}

/// Runs the `clusters` command as users do, with separate networks. After the command is killed with SIGKILL, its next start
/// removes the leftovers.
#[test]
fn the_command_starts_anew_after_it_was_killed_and_leaves_nothing_behind() {
    let name = "the_command_starts_anew_after_it_was_killed_and_leaves_nothing_behind";
    if !rustix::process::geteuid().is_root() {
        return skip(name, "nodes are made of namespaces, which needs root");
    }
    if let Some(reason) = tools::missing(&[&tools::API_SERVER, &tools::KUBELET, &tools::COREDNS]) {
        return skip(name, &reason);
    }
    beside_no_clusters(async || {
        let folder = tempfile::tempdir()?;
        let env_dir = folder.path().join("clusters");
        let before = HostState::capture()?;
        let clusters = |args: &[&str]| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_clusters"));
            command.args(args).env("SEALANE_CLUSTERS", &env_dir).kill_on_drop(true);
            command
        };
        let stdout_of = async |args: &[&str]| -> Result<String> {
            let output = clusters(args).output().await?;
            let complaint = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "clusters {args:?}: {complaint}");
            Ok(String::from_utf8(output.stdout)?.trim().to_owned())
        };
        let used = async {
            let mut up = clusters(&["up", "1", "--bare"]).stderr(Stdio::null()).spawn()?;
            until_true("programs of a node run", WAIT_TIMEOUT, async || Ok(processes().len() > 1)).await?;
            up.kill().await?;
            ensure!(HostState::capture()? != before, "nothing was begun");
            stdout_of(&["up", "2", "--bare", "--networks"]).await?;
            let kubeconfig = stdout_of(&["kubeconfig"]).await?;
            ensure!(
                std::fs::read_to_string(&kubeconfig)?.contains(r#""name": "east""#),
                "{kubeconfig} has no east"
            );
            let nodes =
                stdout_of(&["exec", "--", "kubectl", "--context", "east", "get", "nodes", "--output=name"])
                    .await?;
            ensure!(nodes == "node/east", "{nodes}");
            // The `clusters` command has already verified the network isolation with test pods. Check that those pods still
            // run.
            let there =
                Environment::running(EnvironmentDir::at(&env_dir)?)?.shell("west", "echo here").await?;
            ensure!(there.trim() == "here", "{there:?}");
            Ok(())
        };
        let used: Result<()> = used.await;
        stdout_of(&["down"]).await?;
        used?;
        assert_eq!(HostState::capture()?, before);
        ensure!(!env_dir.exists(), "the folder is still there");
        Ok(())
    });
}

/// Starts an application in each cluster that responds with the given name.
pub(crate) async fn deploy_apps(environment: &Environment, called: [&str; 2]) -> Result<()> {
    for (cluster, called) in ["east", "west"].into_iter().zip(called) {
        environment.apply(cluster, &shop(called).to_string()).await?;
    }
    for cluster in ["east", "west"] {
        let wait =
            ["wait", "--namespace=shop", "--for=condition=Ready", "pod/echo", "pod/client", "--timeout=55s"];
        until_true("the pods run", POD_START_TIMEOUT, async || {
            environment.kubectl(cluster, &wait).await.map(|_| true)
        })
        .await?;
    }
    Ok(())
}

async fn exercise(environment: &Environment) -> Result<()> {
    deploy_apps(environment, ["east", "west"]).await?;
    // Call a Service by name and by address, and a dual-stack Service at each of its addresses.
    answers(environment, "west", "echo.shop.svc.cluster.local", "west").await?;
    let addresses = field(environment, "east", "service/both", "{.spec.clusterIPs[*]}").await?;
    ensure!(addresses.split(' ').count() == 2 && addresses.contains(':'), "no two families: {addresses}");
    for address in addresses.split(' ') {
        answers(environment, "east", address, "east").await?;
    }
    // Call a pod of the other cluster, in both directions.
    for (from, to) in [("east", "west"), ("west", "east")] {
        let address = field(environment, to, "pod/echo", "{.status.podIP}").await?;
        answers(environment, from, &address, to).await?;
    }
    worker(environment).await?;
    let logs = environment.kubectl("west", &["logs", "--namespace=shop", "echo"]).await?;
    ensure!(logs.contains("listening on"), "no logs of the application: {logs}");
    let name = ["nslookup", "kubernetes.default.svc.cluster.local"];
    let (output, _) =
        until("DNS answers", WAIT_TIMEOUT, async || exec(environment, "east", &name).await.map(Some)).await?;
    ensure!(output.contains("10.121.0.1"), "{output}");
    outage(environment).await
}

/// East's second node works, and its pods are reachable from everywhere.
async fn worker(environment: &Environment) -> Result<()> {
    let addresses = environment.node("east-2", &["ip", "-brief", "address", "show", "eth0"]).await?;
    ensure!(addresses.contains("10.87.0.21/24"), "{addresses}");
    let list = shop("east-2");
    let mut pod = list["items"][1].clone();
    pod["metadata"]["name"] = json!("far");
    pod["metadata"]["labels"] = json!({});
    pod["spec"]["nodeSelector"] = json!({"topology.kubernetes.io/zone": "east-b"});
    environment.apply("east", &pod.to_string()).await?;
    let wait = ["wait", "--namespace=shop", "--for=condition=Ready", "pod/far", "--timeout=55s"];
    environment.kubectl("east", &wait).await?;
    let addresses = field(environment, "east", "pod/far", "{.status.podIPs[*].ip}").await?;
    ensure!(addresses.starts_with("10.101.16."), "{addresses} is not of its node");
    for address in addresses.split(' ') {
        answers(environment, "east", address, "east-2").await?;
    }
    let address = addresses.split(' ').next().unwrap_or_default();
    answers(environment, "west", address, "east-2").await
}

/// A dead node is reported by name, and the other cluster stays usable.
async fn lose(environment: &Environment, env_dir: &EnvironmentDir) -> Result<()> {
    ensure!(Environment::existing(env_dir.clone())?.dead_nodes().count() == 0, "a cluster is lost");
    environment.signal_program("west", "containerd", Signal::KILL)?;
    let (left, _) = until("west is lost", WAIT_TIMEOUT, async || {
        let left = Environment::existing(env_dir.clone())?;
        let found: Vec<String> = left.dead_nodes().map(|node| node.name()).collect();
        Ok((found == ["west"]).then(|| left.clone()))
    })
    .await?;
    left.kubectl("east", &["get", "--namespace=shop", "pod/echo"]).await?;
    let error = left.node_command("west", &["true".to_owned()]).err().context("west's node is entered")?;
    ensure!(error.to_string().starts_with("the node west is dead"), "{error}");
    ensure!(Environment::running(env_dir.clone()).is_err(), "a test would go on without west");
    Ok(())
}

/// A killed API server restarts with its data, and pods are not affected.
async fn outage(environment: &Environment) -> Result<()> {
    environment.signal_program("west", "kube-apiserver", Signal::KILL)?;
    let get = ["get", "--namespace=shop", "pod/echo", "--output=name"];
    until_true("nobody answers", WAIT_TIMEOUT, async || Ok(environment.kubectl("west", &get).await.is_err()))
        .await?;
    let address = field(environment, "east", "pod/echo", "{.status.podIP}").await?;
    environment.restart("west", "kube-apiserver").await?;
    until_true("it is back", WAIT_TIMEOUT, async || environment.kubectl("west", &get).await.map(|_| true))
        .await?;
    answers(environment, "west", &address, "east").await
}

pub(crate) async fn answers(environment: &Environment, from: &str, address: &str, who: &str) -> Result<()> {
    let what = format!("{address} answers a pod of {from}");
    let ask = ["nc", "-w", "3", address, "42"];
    until_true(&what, WAIT_TIMEOUT, async || {
        let output = exec(environment, from, &ask).await?;
        ensure!(output.trim() == format!("here is {who}"), "{output:?}");
        Ok(true)
    })
    .await
    .map(|_| ())
}

pub(crate) async fn exec(environment: &Environment, cluster: &str, args: &[&str]) -> Result<String> {
    let quoted: Vec<String> = args.iter().map(|arg| format!("'{}'", arg.replace('\'', r"'\''"))).collect();
    environment.namespace(cluster, "shop").shell("client", "client", &quoted.join(" ")).await
}

async fn field(environment: &Environment, cluster: &str, object: &str, path: &str) -> Result<String> {
    let path = format!("jsonpath={path}");
    environment.kubectl(cluster, &["get", "--namespace=shop", object, "--output", &path]).await
}

/// A snapshot of the machine's resources that an environment could leak.
#[derive(Debug, PartialEq, Eq)]
struct HostState {
    mounts: BTreeSet<String>,
    links: BTreeSet<String>,
    groups: BTreeSet<String>,
    processes: BTreeSet<String>,
    settings: Vec<String>,
}

impl HostState {
    fn capture() -> Result<Self> {
        let names = |folder: &str| -> Result<BTreeSet<String>> {
            let entries = std::fs::read_dir(folder).with_context(|| folder.to_owned())?;
            Ok(entries.flatten().map(|e| e.path().display().to_string()).collect())
        };
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
        let mut groups = names("/sys/fs/cgroup")?;
        for hierarchy in groups.clone() {
            groups.extend(
                names(&hierarchy).unwrap_or_default().into_iter().filter(|g| g.contains("sealane-clusters")),
            );
        }
        let settings =
            ["vm/overcommit_memory", "kernel/panic", "kernel/panic_on_oops", "net/ipv4/ip_forward"];
        let settings =
            settings.map(|name| std::fs::read_to_string(format!("/proc/sys/{name}")).unwrap_or_default());
        Ok(HostState {
            mounts: mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(str::to_owned).collect(),
            links: names("/sys/class/net")?,
            groups,
            processes: processes(),
            settings: settings.into(),
        })
    }
}

/// The processes in the test environments' cgroups.
fn processes() -> BTreeSet<String> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ours = entries.filter(|e| {
        let groups = std::fs::read_to_string(e.path().join("cgroup")).unwrap_or_default();
        groups.contains("sealane-clusters")
    });
    ours.map(|e| e.file_name().to_string_lossy().into_owned()).collect()
}
