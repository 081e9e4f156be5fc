//! Pods as seen from the host: their processes and network namespaces. Benchmarks use this to load and measure pods, and
//! tests to send requests from inside them cheaply.

use super::cgroup::EnvironmentCgroups;
use super::{Environment, ObjectKind};
use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use sealane_core::labels::MESH_LABEL;
use sealane_core::node_mode::WAIT_CONTAINER;
use sealane_demo::harness::wait::until_true;
use serde_json::Value;
use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(120);

/// A running pod, with its processes on the host.
#[derive(Debug, Clone)]
pub struct Pod {
    object: Value,
    processes: Vec<HostProcess>,
}

/// A process, identified by its host PID.
#[derive(Debug, Clone)]
struct HostProcess {
    pid: u32,
    /// The process's cgroups, as listed in `/proc/PID/cgroup`.
    groups: String,
}

impl HostProcess {
    /// Reads the cgroups of the process with this PID. Returns `None` if it has exited.
    fn of(pid: i32) -> Option<Self> {
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        Some(HostProcess { pid: pid.try_into().ok()?, groups })
    }

    /// Whether the process is in this cgroup or below it.
    fn is_in(&self, group: &str) -> bool {
        self.groups.split(['/', '\n']).any(|name| name == group)
    }

    /// Whether the process is PID 1 of its container.
    fn is_container_init(&self) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
        numbers.is_some_and(|numbers| numbers.split_whitespace().next_back() == Some("1"))
    }
}

impl Environment {
    /// Lists the pods in a namespace that match `labels` (`app=echo`). Skips pods that are being deleted.
    ///
    /// # Errors
    /// Fails if there are none.
    pub async fn pods(&self, cluster: &str, namespace: &str, labels: &str) -> Result<Vec<Pod>> {
        let items = self.namespace(cluster, namespace).list(ObjectKind::Pod, labels).await?;
        let processes = self.with_groups(cluster)?;
        let staying = items.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        let pods = staying.map(|pod| Pod::of(pod, &processes)).collect::<Result<Vec<_>>>()?;
        ensure!(!pods.is_empty(), "{cluster} has no pod with {labels} in the namespace {namespace}");
        Ok(pods)
    }

    /// Finds the processes of this Pod object.
    ///
    /// # Errors
    /// Fails if the object is not a pod.
    pub fn pod(&self, cluster: &str, object: &Value) -> Result<Pod> {
        Pod::of(object, &self.with_groups(cluster)?)
    }

    fn with_groups(&self, cluster: &str) -> Result<Vec<HostProcess>> {
        let groups = EnvironmentCgroups::of(&self.state_dir.group())?;
        Ok(groups
            .settled_processes_of(&self.cluster(cluster)?.plan.name)
            .into_iter()
            .filter_map(HostProcess::of)
            .collect())
    }

    /// Dry-runs the creation of a pod that asks for a sidecar, and returns its `inject-status` annotation. Empty if no
    /// webhook ran.
    ///
    /// # Errors
    /// Fails if the pod would be rejected.
    pub async fn injection(&self, cluster: &str, namespace: &str) -> Result<String> {
        let label = "--labels=sealane.dev/inject=enabled";
        let path = r"--output=jsonpath={.metadata.annotations.sealane\.dev/inject-status}";
        let dry_run =
            ["run", "trial", "--namespace", namespace, "--image=trial", label, "--dry-run=server", path];
        Ok(self.kubectl(cluster, &dry_run).await?.trim().to_owned())
    }

    /// Waits until the webhook would mesh a new pod with this value of the mesh label: `sidecar` or `node`.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn wait_for_webhook(&self, cluster: &str, namespace: &str, mode: &str) -> Result<()> {
        let label = format!("--labels={MESH_LABEL}={mode}");
        let trial =
            ["run", "trial", "--namespace", namespace, "--image=trial", &label, "--dry-run=server", "-oyaml"];
        let expected = if mode == "node" { WAIT_CONTAINER } else { "sealane.dev/injected-mesh: sidecar" };
        let is_meshed = async || Ok(self.kubectl(cluster, &trial).await?.contains(expected));
        until_true(&format!("a new pod of {cluster} would be meshed"), WEBHOOK_TIMEOUT, is_meshed)
            .await
            .map(drop)
    }
}

impl Pod {
    fn of(object: &Value, all: &[HostProcess]) -> Result<Self> {
        let uid = object["metadata"]["uid"].as_str().context("a pod has no UID")?;
        let group = format!("pod{uid}");
        let processes = all.iter().filter(|process| process.is_in(&group)).cloned().collect();
        Ok(Pod { object: object.clone(), processes })
    }

    /// The Pod object from the API server.
    #[must_use]
    pub fn object(&self) -> &Value {
        &self.object
    }

    /// The pod's IP address.
    ///
    /// # Errors
    /// Fails if the pod has no address yet.
    pub fn address(&self) -> Result<IpAddr> {
        let address = self.object["status"]["podIP"].as_str().and_then(|address| address.parse().ok());
        address.with_context(|| format!("the pod {} has no address", self.name()))
    }

    /// The PID of the only process in one of the pod's containers.
    ///
    /// # Errors
    /// Fails if the container is not running or has several processes.
    pub fn process(&self, container: &str) -> Result<u32> {
        let id = self.container(container)?;
        let found: Vec<u32> =
            self.processes.iter().filter(|process| process.is_in(id)).map(|process| process.pid).collect();
        match found[..] {
            [process] => Ok(process),
            _ => bail!("{container} of the pod {} has {} processes, not one", self.name(), found.len()),
        }
    }

    /// The PIDs of all processes in the pod's cgroup.
    pub fn processes(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().map(|process| process.pid)
    }

    /// The PID of a process of the pod that still runs, and was started with this argument.
    #[must_use]
    pub fn process_with_argument(&self, argument: &str) -> Option<u32> {
        self.processes().find(|pid| super::faults::has_argument(pid.cast_signed(), argument))
    }

    /// A shell command in a container's namespaces, which ends with the container. Unlike `kubectl exec`, it does not need
    /// the API server.
    ///
    /// # Errors
    /// Fails if the container is not running.
    pub fn shell(&self, container: &str, script: &str) -> Result<Command> {
        let id = self.container(container)?;
        let first = self.processes.iter().find(|process| process.is_in(id) && process.is_container_init());
        let first = first.with_context(|| format!("{container} of the pod {} does not run", self.name()))?;
        let mut command = Command::new("nsenter");
        command.args(["--target", &first.pid.to_string(), "--mount", "--net", "--uts", "--pid", "--"]);
        command.args(["sh", "-c", script]);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        Ok(command)
    }

    /// The ID of one of the pod's containers.
    fn container(&self, name: &str) -> Result<&str> {
        let lists = ["initContainerStatuses", "containerStatuses"].map(|list| &self.object["status"][list]);
        let mut statuses = lists.into_iter().filter_map(Value::as_array).flatten();
        let status = statuses.find(|status| status["name"] == name);
        let id = status.and_then(|status| status["containerID"].as_str()?.strip_prefix("containerd://"));
        id.with_context(|| format!("{name} of the pod {} has not started", self.name()))
    }

    /// The pod's network namespace.
    ///
    /// # Errors
    /// Fails if no process runs in the pod.
    pub fn network(&self) -> Result<PodNetwork> {
        let process = self.processes.first().with_context(|| format!("nothing runs in {}", self.name()))?;
        let path = format!("/proc/{}/ns/net", process.pid);
        let file = File::open(&path).with_context(|| format!("can not open {path}"))?;
        Ok(PodNetwork(Arc::new(file)))
    }

    fn name(&self) -> &str {
        self.object["metadata"]["name"].as_str().unwrap_or_default()
    }
}

/// A handle to a pod's network namespace. It keeps the namespace alive after the pod ends.
#[derive(Debug, Clone)]
pub struct PodNetwork(Arc<File>);

impl PodNetwork {
    /// Runs a closure in the namespace on a separate thread. Sockets that it creates stay in the namespace.
    ///
    /// # Errors
    /// Fails without root, or if the closure fails.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))
                    .context("can not enter the network of a pod")?;
                work()
            });
            inside.join().map_err(|_| anyhow!("the work in the network of a pod panicked"))?
        })
    }

    /// Sets a sysctl under `/proc/sys/net/ipv4` in this namespace. Returns the previous value.
    ///
    /// # Errors
    /// Fails if the kernel rejects the value.
    pub fn set_sysctl(&self, name: &str, value: &str) -> Result<String> {
        // Access the sysctl from a thread in the pod's network namespace: a thread sees the values of its own namespace.
        self.within(|| {
            let path = format!("/proc/sys/net/ipv4/{name}");
            let previous = std::fs::read_to_string(&path).with_context(|| format!("can not read {path}"))?;
            std::fs::write(&path, value).with_context(|| format!("can not write {value} to {path}"))?;
            Ok(previous.trim().to_owned())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn process(pid: u32, group: &str) -> HostProcess {
        HostProcess { pid, groups: format!("9:pids:/x/east{group}\n0::/x/east{group}\n") }
    }

    #[test]
    fn a_container_is_found_by_its_control_group() {
        let all = [
            process(1, "/kubepods/poda-1/c1"),
            process(2, "/kubepods/poda-1/c2"),
            process(3, "/kubepods/poda-1/c2"),
            process(4, "/kubepods/poda-11/c1"),
        ];
        let object = json!({"metadata": {"name": "echo", "uid": "a-1"}, "status": {
            "podIP": "10.100.0.5",
            "initContainerStatuses": [{"name": "proxy", "containerID": "containerd://c1"}],
            "containerStatuses": [{"name": "app", "containerID": "containerd://c2"}, {"name": "late"}],
        }});
        let pod = Pod::of(&object, &all).unwrap();
        assert_eq!(pod.address().unwrap().to_string(), "10.100.0.5");
        assert_eq!(pod.process("proxy").unwrap(), 1);
        let refused = |container| pod.process(container).unwrap_err().to_string();
        assert_eq!(refused("app"), "app of the pod echo has 2 processes, not one");
        assert_eq!(refused("late"), "late of the pod echo has not started");
    }
}
