//! Waits for a workload's rollout, and diagnoses why it is not ready.

use super::super::{Environment, ObjectKind};
use super::pod_status::{self, PodDiagnosis};
use crate::charts::NAMESPACE;
use anyhow::{Result, bail};
use sealane_demo::harness::wait::until_true;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::fmt::Write;
use std::time::Duration;

/// The timeout for a workload's rollout on a busy machine.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(240);
/// The wait for a rollout fails once a container has restarted this many times.
const MAX_RESTARTS: u64 = 3;
/// How often the pods are checked for a crash loop.
const POD_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The number of log lines shown per container.
const MAX_LOG_LINES: usize = 25;
/// The namespace of the node proxy's pods.
const NODE_NAMESPACE: &str = "sealane-node";

/// Whether a pod's name belongs to a workload such as `statefulset/NAME`.
fn belongs_to(pod: &str, workload: &str) -> bool {
    let name = workload.rsplit('/').next().unwrap_or(workload);
    pod.strip_prefix(name).is_some_and(|rest| rest.starts_with('-'))
}

impl Environment {
    /// Waits until all pods of a workload of `sealane-system`, such as `statefulset/sealane-agent`, are ready.
    ///
    /// # Errors
    /// Fails on timeout or a crash loop, with the pods' events and logs.
    pub async fn rolled_out(&self, cluster: &str, workload: &str) -> Result<()> {
        let args = ["--namespace", NAMESPACE, "rollout", "status", workload, "--timeout=55s"];
        let is_complete = async || self.kubectl(cluster, &args).await.map(|_| true);
        let result = tokio::select! {
            result = until_true("the rollout is complete", ROLLOUT_TIMEOUT, is_complete) => result,
            Err(error) = self.fail_on_crash_loop(cluster, workload) => Err(error),
        };
        let Err(error) = result else { return Ok(()) };
        let mut pods = pod_status::of(&self.list(cluster, NAMESPACE, ObjectKind::Pod).await?);
        pods.retain(|pod| !pod.ready);
        let why = self.diagnosis(cluster, NAMESPACE, &pods).await;
        bail!("{workload} of {cluster} does not become ready: {error:#}\n{why}");
    }

    /// Logs which pods are not ready, until one of the workload's is in a crash loop.
    async fn fail_on_crash_loop(&self, cluster: &str, workload: &str) -> Result<Infallible> {
        let mut last_reported = String::new();
        loop {
            tokio::time::sleep(POD_POLL_INTERVAL).await;
            let pods = pod_status::of(&self.list(cluster, NAMESPACE, ObjectKind::Pod).await?);
            let waiting: Vec<&PodDiagnosis> = pods.iter().filter(|pod| !pod.ready).collect();
            let states: Vec<String> =
                waiting.iter().map(|pod| format!("{} {}", pod.name, pod.state)).collect();
            let now = states.join(", ");
            if now != last_reported {
                self.progress.log(&format!("{cluster}: waiting for {now}"));
                last_reported = now;
            }
            let crashing =
                waiting.iter().any(|pod| pod.restarts >= MAX_RESTARTS && belongs_to(&pod.name, workload));
            if crashing {
                bail!("a pod is in a crash loop");
            }
        }
    }

    /// The state, events and log tails of Sealane's pods in every cluster, for debugging a failed test.
    pub async fn diagnose_all(&self) -> String {
        let mut text = String::new();
        for (plan, namespace) in self.plans().flat_map(|plan| [(plan, NAMESPACE), (plan, NODE_NAMESPACE)]) {
            let _ = writeln!(text, "==== {}, {namespace}", plan.name);
            match self.list(&plan.name, namespace, ObjectKind::Pod).await {
                Ok(list) => {
                    text.push_str(&self.diagnosis(&plan.name, namespace, &pod_status::of(&list)).await)
                }
                Err(error) => {
                    let _ = writeln!(text, "its pods can not be read: {error:#}");
                }
            }
        }
        text
    }

    /// Describes pods that are not ready: their waiting reasons, events and last log lines.
    async fn diagnosis(&self, cluster: &str, namespace: &str, waiting: &[PodDiagnosis]) -> String {
        let mut text = String::new();
        let events = match self.list(cluster, namespace, ObjectKind::Event).await {
            Ok(events) => events,
            Err(error) => {
                let _ = writeln!(text, "the events can not be read: {error:#}");
                Value::Null
            }
        };
        for pod in waiting {
            let _ = writeln!(text, "-- pod {}: {}", pod.name, pod.state);
            for line in pod_status::events(&events, "Pod", &pod.name) {
                let _ = writeln!(text, "   event: {line}");
            }
            for container in &pod.started {
                for previous in [true, false] {
                    let options = format!("tailLines={MAX_LOG_LINES}&previous={previous}");
                    let log = self.namespace(cluster, namespace).log(&pod.name, container, &options).await;
                    // Most containers have no previous log, because they have not restarted.
                    let Ok(lines) = log else { continue };
                    for line in lines.lines() {
                        let _ = writeln!(text, "   {container}: {line}");
                    }
                }
            }
        }
        for line in pod_status::events(&events, "StatefulSet", "") {
            let _ = writeln!(text, "-- event of a StatefulSet: {line}");
        }
        text
    }

    async fn list(&self, cluster: &str, namespace: &str, kind: ObjectKind) -> Result<Value> {
        Ok(json!({"items": self.namespace(cluster, namespace).list(kind, "").await?}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_of_other_workloads_are_not_matched() {
        let agent = |pod| belongs_to(pod, "statefulset/sealane-agent");
        assert_eq!(
            ["sealane-agent-0", "sealane-gateway-0", "sealane-agentx-0"].map(agent),
            [true, false, false]
        );
    }
}
