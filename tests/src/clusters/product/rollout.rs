//! Waits for a workload's rollout, and diagnoses why it is not ready.

use super::super::Environment;
use super::super::command::{COMMAND_TIMEOUT, run};
use super::pod_status::{self, PodDiagnosis};
use crate::charts::NAMESPACE;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::fmt::Write;
use std::time::{Duration, Instant};

/// The timeout for a workload's rollout on a busy machine.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(240);
/// The wait for a rollout fails once a container has restarted this many times.
const MAX_RESTARTS: u64 = 3;
/// The kubectl flag that limits the log lines shown per container.
const LOG_TAIL_FLAG: &str = "--tail=25";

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
        let begun = Instant::now();
        let mut last_reported = String::new();
        loop {
            let args = ["--namespace", NAMESPACE, "rollout", "status", workload, "--timeout=5s"];
            let Err(refused) = self.kubectl(cluster, &args).await else { return Ok(()) };
            let pods = pod_status::of(&self.json(cluster, &["get", "pods"]).await?);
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
            if crashing || begun.elapsed() > ROLLOUT_TIMEOUT {
                let why = self.diagnosis(cluster, &waiting).await;
                bail!("{workload} of {cluster} does not become ready: {refused:#}\n{why}");
            }
        }
    }

    /// The state, events and log tails of Sealane's pods in every cluster, for debugging a failed test.
    pub async fn diagnose_all(&self) -> String {
        let mut text = String::new();
        for plan in self.plans() {
            let _ = writeln!(text, "==== {}", plan.name);
            match self.json(&plan.name, &["get", "pods"]).await {
                Ok(list) => {
                    let pods = pod_status::of(&list);
                    text.push_str(&self.diagnosis(&plan.name, &pods.iter().collect::<Vec<_>>()).await);
                }
                Err(error) => {
                    let _ = writeln!(text, "its pods can not be read: {error:#}");
                }
            }
        }
        text
    }

    /// Describes pods that are not ready: their waiting reasons, events and last log lines.
    async fn diagnosis(&self, cluster: &str, waiting: &[&PodDiagnosis]) -> String {
        let mut text = String::new();
        let events = match self.json(cluster, &["get", "events"]).await {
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
                for previous in ["--previous=true", "--previous=false"] {
                    let args = [
                        "--namespace",
                        NAMESPACE,
                        "logs",
                        &pod.name,
                        "-c",
                        container,
                        LOG_TAIL_FLAG,
                        previous,
                    ];
                    // Ignore errors: `logs --previous` fails for most containers, because they have not restarted.
                    let Ok(lines) = self.kubectl(cluster, &args).await else { continue };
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

    /// Runs kubectl in Sealane's namespace and parses its JSON output.
    async fn json(&self, cluster: &str, args: &[&str]) -> Result<Value> {
        let mut command = self.command("kubectl")?;
        command.args(["--context", cluster, "--namespace", NAMESPACE, "--output=json"]).args(args);
        command.stdin(std::process::Stdio::null());
        let text = run(&mut command.into(), COMMAND_TIMEOUT).await?;
        serde_json::from_str(&text).context("kubectl writes no JSON")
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
