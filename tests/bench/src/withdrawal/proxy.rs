//! A proxy of `east` in the clusters' network, that knows a Service of both clusters: so it tells when one of them is gone.

use crate::listener::{Listener, NAMESPACE, PROBE, WHOM};
use anyhow::{Context, Result, ensure};
use sealane_runtime::file::{self, Access};
use sealane_tests::PATIENCE;
use sealane_tests::charts;
use sealane_tests::clusters::Environment;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// The proxy's port of an agent.
const PORT: u16 = 7450;
/// One endpoint in each cluster.
const BOTH: u32 = 2;

/// So many endpoints are waited for; when they were all that it had.
type Question = (u32, oneshot::Sender<Result<Instant>>);

/// The proxy. It ends with this value.
pub(super) struct Proxy(mpsc::Sender<Question>);

/// A number of endpoints that is waited for.
pub(super) struct Expected(oneshot::Receiver<Result<Instant>>);

impl Proxy {
    /// Exports a Service of both clusters, and waits until the proxy has it of both.
    ///
    /// # Errors
    /// When it does not in time.
    pub(super) async fn open(environment: &Environment) -> Result<Self> {
        // The cluster's own endpoints come first, so that kube-proxy is never shown those of the other.
        for cluster in ["east", "west"] {
            environment.apply(cluster, &exported().to_string()).await?;
        }
        let token = token(environment).await?;
        let (questions, asked) = mpsc::channel(1);
        let inside = environment.clone();
        // A thread of its own, because a thread is in one network.
        std::thread::spawn(move || {
            let opened = inside
                .enter()
                .and_then(|()| Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?));
            match opened {
                Ok(runtime) => runtime.block_on(listen(&token, asked)),
                Err(error) => eprintln!("no proxy in the clusters' network: {error:#}"),
            }
        });
        let proxy = Proxy(questions);
        proxy.expect(BOTH).await?.came().await?;
        Ok(proxy)
    }

    /// From now on it is waited until east alone has endpoints.
    pub(super) async fn expect_loss(&self) -> Result<Expected> {
        self.expect(BOTH - 1).await
    }

    async fn expect(&self, endpoints: u32) -> Result<Expected> {
        let (answer, told) = oneshot::channel();
        self.0.send((endpoints, answer)).await.context("the proxy ended")?;
        Ok(Expected(told))
    }
}

impl Expected {
    /// When it was so.
    pub(super) async fn came(self) -> Result<Instant> {
        let told = timeout(PATIENCE, self.0).await.context("the proxy was told nothing")?;
        told.context("the proxy ended")?
    }
}

/// Answers questions until nobody can ask any more.
async fn listen(token: &Path, mut asked: mpsc::Receiver<Question>) {
    let mut listener = Listener::open(token).await;
    while let Some((endpoints, answer)) = asked.recv().await {
        let came = match &mut listener {
            Ok(listener) => {
                listener.expect(endpoints);
                listener.came().await
            }
            Err(error) => Err(anyhow::anyhow!("the agent does not serve the proxy: {error:#}")),
        };
        // Who asked may have given up.
        let _ = answer.send(came);
    }
}

fn exported() -> Value {
    let metadata = json!({"name": PROBE, "namespace": NAMESPACE});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"selector": {"app": "echo"}, "ports": [{"port": 42}]}});
    let export = json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
        "metadata": metadata});
    json!({"apiVersion": "v1", "kind": "List", "items": [service, export]})
}

/// A workload token of east's agent, by the address of its pod: there is no cluster DNS out here.
async fn token(environment: &Environment) -> Result<tempfile::TempPath> {
    let namespace = format!("--namespace={}", charts::NAMESPACE);
    let pod = ["get", "pod", "sealane-agent-0", &namespace, "--output=jsonpath={.status.podIP}"];
    let address = environment.kubectl("east", &pod).await?;
    ensure!(!address.trim().is_empty(), "the agent of east has no address");
    let mut words = vec!["exec", "sealane-agent-0", &namespace, "--", "/sealane", "agent", "workload-token"];
    words.extend(["--dir", "/var/lib/sealane", "--out", "-"]);
    words.extend(WHOM);
    let mut token: Value = serde_json::from_str(&environment.kubectl("east", &words).await?)?;
    token["agent"] = json!([format!("{}:{PORT}", address.trim())]);
    let path = tempfile::NamedTempFile::new()?.into_temp_path();
    file::write(&path, token.to_string().as_bytes(), Access::Private)?;
    Ok(path)
}
