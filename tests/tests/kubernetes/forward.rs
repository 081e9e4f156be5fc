//! What pods tell only their own host, read as people read it: by `kubectl port-forward`.

use anyhow::{Context, Result, anyhow};
use sealane_demo::harness::http;
use sealane_tests::clusters::Environment;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Stdio};

/// A port of a pod: the cluster, the namespace, the pod and the port.
pub(crate) type Port<'a> = (&'a str, &'a str, &'a str, u16);

/// What a pod answers to a GET that comes from within it, as JSON.
pub(crate) async fn from_within(
    environment: &Environment,
    (cluster, namespace, pod, port): Port<'_>,
    path: &'static str,
) -> Result<Value> {
    let mut forward = environment.command("kubectl")?;
    let (pod, port) = (format!("pod/{pod}"), format!(":{port}"));
    forward.args(["--context", cluster, "--namespace", namespace, "port-forward", &pod, &port]);
    forward.stdin(Stdio::null()).stdout(Stdio::piped());
    let environment = environment.clone();
    let ask = move || {
        let mut forward = forward.spawn().context("kubectl")?;
        let told = forwarded(&environment, &mut forward, path);
        forward.kill().and_then(|()| forward.wait()).context("kubectl does not end")?;
        told
    };
    tokio::task::spawn_blocking(ask).await.context("nobody waited")?
}

/// The answer through what `kubectl port-forward` opened.
fn forwarded(environment: &Environment, forward: &mut Child, path: &str) -> Result<Value> {
    let mut said = String::new();
    BufReader::new(forward.stdout.as_mut().context("no output")?).read_line(&mut said)?;
    let address = said.split(' ').find_map(|word| word.parse::<SocketAddr>().ok());
    let address = address.with_context(|| format!("kubectl says {said:?}"))?;
    std::thread::scope(|scope| {
        // A thread of its own, because it stays in the clusters' network.
        let ask = scope.spawn(|| {
            environment.enter()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(http::get(address, path))?.json()
        });
        ask.join().map_err(|_| anyhow!("it panicked"))?
    })
}
