//! A simulated proxy in cluster `east`. It watches a Service that both clusters export, to detect when the other cluster's
//! endpoint is withdrawn.

use crate::simulated_proxy::{IDENTITY_ARGS, NAMESPACE, PROBE_SERVICE, SimulatedProxy};
use anyhow::{Context, Result, ensure};
use sealane_runtime::file::{self, FileAccess};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::charts;
use sealane_tests::clusters::Environment;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// The agent's port for proxies.
const AGENT_PORT: u16 = 7450;
/// The measured Service's total number of endpoints: one in each cluster.
const TOTAL_ENDPOINTS: u32 = 2;

/// The endpoint count to wait for, and a channel for the time at which it was reached.
type EndpointWaitRequest = (u32, oneshot::Sender<Result<Instant>>);

/// The simulated proxy, stopped on drop.
pub(super) struct WithdrawalObserver(mpsc::Sender<EndpointWaitRequest>);

/// A pending wait until the simulated proxy has a given number of endpoints.
pub(super) struct PendingEndpointCount(oneshot::Receiver<Result<Instant>>);

impl WithdrawalObserver {
    /// Exports a Service from both clusters, and waits until the proxy has both endpoints.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(super) async fn open(environment: &Environment) -> Result<Self> {
        // Create the Service in `east` first, so that its kube-proxy never sees endpoints of the other cluster for it.
        for cluster in ["east", "west"] {
            environment.apply(cluster, &exported().to_string()).await?;
        }
        let token = token(environment).await?;
        let (questions, requests) = mpsc::channel(1);
        let inside = environment.clone();
        // Use a separate thread, because the network namespace is per thread.
        std::thread::spawn(move || {
            let opened = inside
                .enter()
                .and_then(|()| Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?));
            match opened {
                Ok(runtime) => runtime.block_on(listen(&token, requests)),
                Err(error) => eprintln!("no proxy in the clusters' network: {error:#}"),
            }
        });
        let proxy = WithdrawalObserver(questions);
        proxy.expect(TOTAL_ENDPOINTS).await?.wait().await?;
        Ok(proxy)
    }

    /// Starts waiting until the simulated proxy has only the endpoint of its own cluster, `east`.
    pub(super) async fn expect_loss(&self) -> Result<PendingEndpointCount> {
        self.expect(TOTAL_ENDPOINTS - 1).await
    }

    async fn expect(&self, endpoints: u32) -> Result<PendingEndpointCount> {
        let (answer, reply) = oneshot::channel();
        self.0.send((endpoints, answer)).await.context("the proxy ended")?;
        Ok(PendingEndpointCount(reply))
    }
}

impl PendingEndpointCount {
    /// Waits until the proxy has the expected number of endpoints, and returns when that happened.
    pub(super) async fn wait(self) -> Result<Instant> {
        let reply = timeout(WAIT_TIMEOUT, self.0).await.context("the proxy was told nothing")?;
        reply.context("the proxy ended")?
    }
}

/// Runs the simulated proxy. Answers each request with the time at which the proxy had the requested endpoint count, until
/// the channel closes.
async fn listen(token: &Path, mut requests: mpsc::Receiver<EndpointWaitRequest>) {
    let mut listener = SimulatedProxy::open(token).await;
    while let Some((endpoints, answer)) = requests.recv().await {
        let arrived = match &mut listener {
            Ok(listener) => {
                listener.expect(endpoints);
                listener.wait_for_arrival().await
            }
            Err(error) => Err(anyhow::anyhow!("the agent does not serve the proxy: {error:#}")),
        };
        // Ignore a send error: the requester may have timed out.
        let _ = answer.send(arrived);
    }
}

fn exported() -> Value {
    let metadata = json!({"name": PROBE_SERVICE, "namespace": NAMESPACE});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"selector": {"app": "echo"}, "ports": [{"port": 42}]}});
    let export = json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
        "metadata": metadata});
    json!({"apiVersion": "v1", "kind": "List", "items": [service, export]})
}

/// Creates a workload token at east's agent. Puts the agent pod's IP address in the token, because cluster DNS is
/// unavailable outside the cluster.
async fn token(environment: &Environment) -> Result<tempfile::TempPath> {
    let namespace = format!("--namespace={}", charts::NAMESPACE);
    let pod = ["get", "pod", "sealane-agent-0", &namespace, "--output=jsonpath={.status.podIP}"];
    let address = environment.kubectl("east", &pod).await?;
    ensure!(!address.trim().is_empty(), "the agent of east has no address");
    let mut command =
        vec!["exec", "sealane-agent-0", &namespace, "--", "/sealane", "agent", "workload-token"];
    command.extend(["--dir", "/var/lib/sealane", "--out", "-"]);
    command.extend(IDENTITY_ARGS);
    let mut token: Value = serde_json::from_str(&environment.kubectl("east", &command).await?)?;
    token["agent"] = json!([format!("{}:{AGENT_PORT}", address.trim())]);
    let path = tempfile::NamedTempFile::new()?.into_temp_path();
    file::write(&path, token.to_string().as_bytes(), FileAccess::Private)?;
    Ok(path)
}
