//! Access to federation servers on Kubernetes from outside their cluster. Commands run in a server's pod, which has an
//! administrator's context. So no key leaves the servers' cluster, and anyone who may `kubectl exec` in those pods is an
//! administrator.

use crate::k8s::tools::{KubectlCluster, NAMESPACE, ProgramFailure, ROLLOUT_TIMEOUT, selector};
use anyhow::{Context, Result, anyhow};
use sealane_api::{Cluster as Member, Clusters, Problem, Status, WhatIf};
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::CommandFailure;
use sealane_client::output::print_progress;
use sealane_client::rest::StatusClient;
use serde::Deserialize;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{Instant, sleep};

/// The kubectl arguments that run a command in any server's pod; kubectl prefers a ready one.
pub(crate) const KUBECTL_EXEC_ARGS: [&str; 3] =
    ["exec", "statefulset/sealane-federation", "--container=server"];
pub(crate) const SEALANE_COMMAND_ARGS: [&str; 2] = ["--", "/sealane"];
/// The delay between attempts while the servers start.
const STARTUP_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The error message for when the output of a command run in a server's pod cannot be parsed.
pub(crate) const OTHER_VERSION_MESSAGE: &str =
    "cannot parse the output of the server's pod, which may run a different version than this command";

/// How the servers of a federation are reached.
#[derive(Debug, Clone, Copy)]
pub enum ServerAccess<'a> {
    /// Reach the servers directly, with a local administrator's context.
    Direct(&'a AdminContext),
    /// Reach the servers by `kubectl exec` in their pods.
    Kubernetes(&'a HubCluster),
}

impl ServerAccess<'_> {
    /// The id of the servers' federation.
    pub(crate) async fn federation(self) -> Result<String> {
        match self {
            ServerAccess::Direct(context) => Ok(context.federation().to_owned()),
            ServerAccess::Kubernetes(hub) => Ok(hub.status().await?.federation),
        }
    }

    /// Lists all clusters.
    pub(crate) async fn clusters(self) -> Result<Clusters> {
        match self {
            ServerAccess::Direct(context) => StatusClient::new(context.clone()).clusters().await,
            ServerAccess::Kubernetes(hub) => {
                let output = hub.sealane(&["--output=json", "clusters"].map(str::to_owned), b"").await?;
                serde_json::from_str(&output).context(OTHER_VERSION_MESSAGE)
            }
        }
    }

    /// Simulates a scenario of `sealane what-if`, with every acknowledged write.
    pub(crate) async fn what_if(self, scenario: String) -> Result<WhatIf> {
        match self {
            ServerAccess::Direct(context) => {
                StatusClient::new(context.clone()).consistent(true).what_if("", Some(scenario.into())).await
            }
            ServerAccess::Kubernetes(hub) => {
                let args = ["--output=json", "--consistent", "what-if", "--file=-"].map(str::to_owned);
                serde_json::from_str(&hub.sealane(&args, scenario.as_bytes()).await?)
                    .context(OTHER_VERSION_MESSAGE)
            }
        }
    }

    /// Lists the problems; empty for servers too old to report them.
    pub(crate) async fn problems(self) -> Result<Vec<Problem>> {
        match self {
            ServerAccess::Direct(context) => {
                let found = StatusClient::new(context.clone()).problems().await?;
                Ok(found.map(|found| found.problems).unwrap_or_default())
            }
            ServerAccess::Kubernetes(hub) => Ok(hub.status_json().await?.problems),
        }
    }
}

/// The relevant fields of the JSON output of `sealane status`.
#[derive(Debug, Deserialize)]
struct StatusJson {
    status: Status,
    #[serde(default)]
    problems: Vec<Problem>,
}

/// The cluster where a federation's servers run.
#[derive(Debug, Clone)]
pub struct HubCluster(KubectlCluster);

impl HubCluster {
    /// Selects the cluster by its kubeconfig context.
    #[must_use]
    pub fn new(context: &str) -> Self {
        HubCluster(KubectlCluster::new(context))
    }

    /// The Kubernetes cluster that hosts the servers.
    pub(crate) fn cluster(&self) -> &KubectlCluster {
        &self.0
    }

    /// Runs `sealane` in a server's pod with this input, and returns its output. Waits for servers that are still starting.
    pub(crate) async fn sealane(&self, args: &[String], input: &[u8]) -> Result<String> {
        let mut all = KUBECTL_EXEC_ARGS.to_vec();
        all.extend((!input.is_empty()).then_some("--stdin"));
        all.extend(SEALANE_COMMAND_ARGS);
        all.extend(args.iter().map(String::as_str));
        let started = Instant::now();
        let mut is_announced = false;
        loop {
            let error = match self.0.kubectl(&all, input).await {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };
            // Retry only if the server container has not started: the command then did not run, so a retry is safe.
            let starts =
                error.downcast_ref::<ProgramFailure>().is_some_and(|refused| is_starting(&refused.stderr));
            if !starts || started.elapsed() > ROLLOUT_TIMEOUT {
                return Err(failure(error, self.0.name()));
            }
            if !is_announced {
                print_progress(&format!(
                    "  the federation servers in context {} are still starting: waiting for them",
                    self.0.name()
                ));
                is_announced = true;
            }
            sleep(STARTUP_RETRY_DELAY).await;
        }
    }

    /// Forwards a local port to a server's status API, until the child is dropped.
    pub(crate) fn forward(&self, local: Option<u16>) -> Result<Child> {
        self.0.forward("statefulset/sealane-federation", local, 7444)
    }

    /// The federation's status.
    pub(crate) async fn status(&self) -> Result<Status> {
        Ok(self.status_json().await?.status)
    }

    async fn status_json(&self) -> Result<StatusJson> {
        let output = self.sealane(&["--output=json", "status"].map(str::to_owned), b"").await?;
        serde_json::from_str(&output).context(OTHER_VERSION_MESSAGE)
    }

    /// The kubeconfig context of the servers' cluster; `None` if that cluster is one of these members. If the user may not
    /// read the cluster's UID, it counts as not a member.
    pub(crate) async fn name_unless_member(&self, clusters: &[Member]) -> Option<String> {
        let uid = self.0.uid().await.ok();
        let is_member = uid.is_some() && clusters.iter().any(|cluster| cluster.uid == uid);
        (!is_member).then(|| self.0.name().to_owned())
    }

    /// The program version in each server's pod, by pod name; `None` if the pod is not running.
    pub(crate) async fn versions(&self) -> Result<Vec<(String, Option<String>)>> {
        let pods = self.0.get(&["pods", &selector("federation")]).await?;
        let pods = pods["items"].as_array().into_iter().flatten();
        let mut versions = Vec::new();
        for name in pods.filter_map(|pod| pod["metadata"]["name"].as_str()) {
            let args = ["exec", name, "--container=server", "--", "/sealane", "--version"];
            let output = self.0.kubectl(&args, b"").await.ok();
            let version = output.and_then(|output| output.trim().strip_prefix("sealane ").map(str::to_owned));
            versions.push((name.to_owned(), version));
        }
        Ok(versions)
    }

    /// Rewrites a line of kubectl's standard error. `None` drops kubectl's exit code line, since the command in the pod has
    /// given the reason.
    pub(crate) fn rewrite_stderr(&self, output: &str) -> Option<String> {
        let is_ending = output.starts_with("command terminated with exit code");
        let absent =
            self.0.unknown_context_message(output).or_else(|| no_servers_message(output, self.0.name()));
        let absent = absent.map(|absent| format!("sealane: {absent}"));
        absent.or_else(|| (!is_ending).then(|| output.to_owned()))
    }
}

/// Converts the exit code and error of the command in the pod, as if it had run locally.
fn failure(error: anyhow::Error, context: &str) -> anyhow::Error {
    let Some((code, output)) = error.downcast_ref::<ProgramFailure>().map(|r| (r.code, r.stderr.clone()))
    else {
        return error;
    };
    if let Some(absent) = no_servers_message(&output, context) {
        return anyhow!(absent);
    }
    let output = output.strip_prefix("sealane: ").unwrap_or(&output);
    let bare = |start: &str| output.strip_prefix(start).unwrap_or(output).to_owned();
    match code {
        Some(3) => CommandFailure::NotFound(output.to_owned()).into(),
        Some(4) => CommandFailure::Refused(bare("refused: ")).into(),
        Some(5) => CommandFailure::unreachable(output.to_owned()).into(),
        Some(6) => CommandFailure::Busy(bare("the servers are busy, so try again later: ")).into(),
        Some(7) => CommandFailure::Unhealthy(output.to_owned()).into(),
        _ => error,
    }
}

/// Whether kubectl's error means that the pod's server container has not started yet.
fn is_starting(output: &str) -> bool {
    output.contains("container not found (\"server\")")
}

/// The message for a kubectl error that means that the cluster has no servers, or none yet.
fn no_servers_message(output: &str, context: &str) -> Option<String> {
    if is_starting(output) {
        return Some(format!(
            "the federation servers in context {context} are still starting: try again in a minute"
        ));
    }
    let absent =
        [format!("namespaces \"{NAMESPACE}\" not found"), "\"sealane-federation\" not found".to_owned()];
    let is_so = output.starts_with("Error from server (NotFound)")
        && absent.iter().any(|a| output.contains(a.as_str()));
    is_so.then(|| {
        format!(
            "no federation servers in context {context}; install them with `sealane federation install \
             --kube-context {context}`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_without_servers_is_explained() {
        let absent = "no federation servers in context west; install them with `sealane federation install --kube-context west`";
        for what in ["namespaces \"sealane-system\"", "statefulsets.apps \"sealane-federation\""] {
            let output = format!("Error from server (NotFound): {what} not found");
            assert_eq!(no_servers_message(&output, "west").as_deref(), Some(absent));
        }
        assert_eq!(no_servers_message("Error from server (NotFound): pods \"a\" not found", "west"), None);
        let starting =
            "error: Internal error occurred: unable to upgrade connection: container not found (\"server\")";
        assert!(
            no_servers_message(starting, "west")
                .is_some_and(|output| output.contains("west are still starting"))
        );
        assert_eq!(no_servers_message("no cluster \"sealane-federation\" not found", "west"), None);
    }

    #[test]
    fn a_relayed_command_explains_a_context_that_the_kubeconfig_does_not_have() {
        let rewrite = |output: &str| HubCluster::new("nowhere").rewrite_stderr(output);
        let unknown = rewrite("error: context \"nowhere\" does not exist").unwrap();
        assert!(unknown.starts_with("sealane: the kubeconfig has no context nowhere: "), "{unknown}");
        assert_eq!(rewrite("error: context canceled").as_deref(), Some("error: context canceled"));
        assert_eq!(rewrite("command terminated with exit code 3"), None);
    }
}
