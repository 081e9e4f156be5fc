//! Access to federation servers on Kubernetes from outside. The command runs in a server's pod, which has an administrator's
//! context. So no key leaves that cluster, and anyone who may `kubectl exec` there is an administrator.

use crate::k8s::tools::{Cluster, NAMESPACE, PATIENCE, Refused, selector};
use anyhow::{Context, Result, anyhow};
use sealane_api::{Cluster as Member, Clusters, Problem, Status};
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::Failure;
use sealane_client::output::say;
use sealane_client::rest::StatusClient;
use serde::Deserialize;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::{Instant, sleep};

/// Selects any server's pod; kubectl prefers a ready one.
pub(crate) const EXEC: [&str; 3] = ["exec", "statefulset/sealane-federation", "--container=server"];
pub(crate) const PROGRAM: [&str; 2] = ["--", "/sealane"];
/// The delay between attempts while the servers start.
const PAUSE: Duration = Duration::from_secs(2);
/// The error for unparsable output of a server's pod.
pub(crate) const OTHER_VERSION: &str =
    "cannot parse the output of the server's pod, which may run a different version than this command";

/// How the servers of a federation are reached.
#[derive(Debug, Clone, Copy)]
pub enum Servers<'a> {
    /// Directly, with a local administrator's context.
    Dialled(&'a AdminContext),
    /// By `kubectl exec` in their pods.
    Kubernetes(&'a Hub),
}

impl Servers<'_> {
    /// The id of the servers' federation.
    pub(crate) async fn federation(self) -> Result<String> {
        match self {
            Servers::Dialled(context) => Ok(context.federation().to_owned()),
            Servers::Kubernetes(hub) => Ok(hub.status().await?.federation),
        }
    }

    /// Lists all clusters.
    pub(crate) async fn clusters(self) -> Result<Clusters> {
        match self {
            Servers::Dialled(context) => StatusClient::new(context.clone()).clusters().await,
            Servers::Kubernetes(hub) => {
                let said = hub.sealane(&["--output=json", "clusters"].map(str::to_owned), b"").await?;
                serde_json::from_str(&said).context(OTHER_VERSION)
            }
        }
    }

    /// Lists the problems; empty for servers too old to report them.
    pub(crate) async fn problems(self) -> Result<Vec<Problem>> {
        match self {
            Servers::Dialled(context) => {
                let found = StatusClient::new(context.clone()).problems().await?;
                Ok(found.map(|found| found.problems).unwrap_or_default())
            }
            Servers::Kubernetes(hub) => Ok(hub.glance().await?.problems),
        }
    }
}

/// The relevant fields of the JSON output of `sealane status`.
#[derive(Debug, Deserialize)]
struct Glance {
    status: Status,
    #[serde(default)]
    problems: Vec<Problem>,
}

/// The cluster where a federation's servers run.
#[derive(Debug, Clone)]
pub struct Hub(Cluster);

impl Hub {
    /// Selects the cluster by its kubeconfig context.
    #[must_use]
    pub fn new(context: &str) -> Self {
        Hub(Cluster::new(context))
    }

    /// The Kubernetes cluster that hosts the servers.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.0
    }

    /// Runs `sealane` in a server's pod with this input, and returns its output. Waits for servers that are still starting.
    pub(crate) async fn sealane(&self, words: &[String], input: &[u8]) -> Result<String> {
        let mut all = EXEC.to_vec();
        all.push("--stdin");
        all.extend(PROGRAM);
        all.extend(words.iter().map(String::as_str));
        let begun = Instant::now();
        let mut is_told = false;
        loop {
            let error = match self.0.kubectl(&all, input).await {
                Ok(said) => return Ok(said),
                Err(error) => error,
            };
            // Without a container the command did not run, so a retry is safe.
            let starts = error.downcast_ref::<Refused>().is_some_and(|refused| is_starting(&refused.said));
            if !starts || begun.elapsed() > PATIENCE {
                return Err(failure(error, self.0.name()));
            }
            if !is_told {
                say(&format!(
                    "  the federation servers in context {} are still starting: waiting for them",
                    self.0.name()
                ));
                is_told = true;
            }
            sleep(PAUSE).await;
        }
    }

    /// Forwards a local port to a server's status API, until the child is dropped.
    pub(crate) fn forward(&self, local: Option<u16>) -> Result<Child> {
        self.0.forward("statefulset/sealane-federation", local, 7444)
    }

    /// The federation's status.
    pub(crate) async fn status(&self) -> Result<Status> {
        Ok(self.glance().await?.status)
    }

    async fn glance(&self) -> Result<Glance> {
        let said = self.sealane(&["--output=json", "status"].map(str::to_owned), b"").await?;
        serde_json::from_str(&said).context(OTHER_VERSION)
    }

    /// The context's name, unless the servers' cluster is one of these members. Also returns it if the user may not read the
    /// cluster's UID.
    pub(crate) async fn unless_among(&self, clusters: &[Member]) -> Option<String> {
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
            let words = ["exec", name, "--container=server", "--", "/sealane", "--version"];
            let said = self.0.kubectl(&words, b"").await.ok();
            let version = said.and_then(|said| said.trim().strip_prefix("sealane ").map(str::to_owned));
            versions.push((name.to_owned(), version));
        }
        Ok(versions)
    }

    /// Rewrites a line of kubectl's standard error. `None` drops kubectl's exit code line, since the command in the pod has
    /// given the reason.
    pub(crate) fn instead(&self, said: &str) -> Option<String> {
        let is_ending = said.starts_with("command terminated with exit code");
        let absent = self.0.unknown(said).or_else(|| unserved(said, self.0.name()));
        let absent = absent.map(|absent| format!("sealane: {absent}"));
        absent.or_else(|| (!is_ending).then(|| said.to_owned()))
    }
}

/// Converts the exit code and error of the command in the pod, as if it had run locally.
fn failure(error: anyhow::Error, context: &str) -> anyhow::Error {
    let Some((code, said)) = error.downcast_ref::<Refused>().map(|r| (r.code, r.said.clone())) else {
        return error;
    };
    if let Some(absent) = unserved(&said, context) {
        return anyhow!(absent);
    }
    let said = said.strip_prefix("sealane: ").unwrap_or(&said);
    let bare = |start: &str| said.strip_prefix(start).unwrap_or(said).to_owned();
    match code {
        Some(3) => Failure::NotFound(said.to_owned()).into(),
        Some(4) => Failure::Refused(bare("refused: ")).into(),
        Some(5) => Failure::Unreachable(said.to_owned()).into(),
        Some(6) => Failure::Busy(bare("the servers are busy, so try again later: ")).into(),
        Some(7) => Failure::Unwell(said.to_owned()).into(),
        _ => error,
    }
}

/// Whether kubectl's error means that the pod's server container has not started yet.
fn is_starting(said: &str) -> bool {
    said.contains("container not found (\"server\")")
}

/// The message for a kubectl error that means that the cluster has no servers, or none yet.
fn unserved(said: &str, context: &str) -> Option<String> {
    if is_starting(said) {
        return Some(format!(
            "the federation servers in context {context} are still starting: try again in a minute"
        ));
    }
    let absent =
        [format!("namespaces \"{NAMESPACE}\" not found"), "\"sealane-federation\" not found".to_owned()];
    let is_so =
        said.starts_with("Error from server (NotFound)") && absent.iter().any(|a| said.contains(a.as_str()));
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
    fn a_context_without_servers_is_called_that() {
        let absent = "no federation servers in context west; install them with `sealane federation install --kube-context west`";
        for what in ["namespaces \"sealane-system\"", "statefulsets.apps \"sealane-federation\""] {
            let said = format!("Error from server (NotFound): {what} not found");
            assert_eq!(unserved(&said, "west").as_deref(), Some(absent));
        }
        assert_eq!(unserved("Error from server (NotFound): pods \"a\" not found", "west"), None);
        let starting =
            "error: Internal error occurred: unable to upgrade connection: container not found (\"server\")";
        assert!(unserved(starting, "west").is_some_and(|said| said.contains("west still start")));
        assert_eq!(unserved("no cluster \"sealane-federation\" not found", "west"), None);
    }

    #[test]
    fn a_relayed_command_explains_a_context_that_the_kubeconfig_does_not_have() {
        let told = |said: &str| Hub::new("nowhere").instead(said);
        let unknown = told("error: context \"nowhere\" does not exist").unwrap();
        assert!(unknown.starts_with("sealane: the kubeconfig has no context nowhere: "), "{unknown}");
        assert_eq!(told("error: context canceled").as_deref(), Some("error: context canceled"));
        assert_eq!(told("command terminated with exit code 3"), None);
    }
}
