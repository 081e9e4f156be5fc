//! Reads pods' loopback-only endpoints through `kubectl port-forward`, as users do.

use anyhow::{Context, Result, anyhow};
use sealane_demo::harness::http;
use sealane_tests::clusters::Environment;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Stdio};

/// A port of a pod: the cluster, the namespace, the pod and the port.
pub(crate) type PodPort<'a> = (&'a str, &'a str, &'a str, u16);

/// The JSON response to a GET on a pod's loopback port.
pub(crate) async fn get_via_port_forward(
    environment: &Environment,
    (cluster, namespace, pod, port): PodPort<'_>,
    path: &'static str,
) -> Result<Value> {
    let mut forward = environment.command("kubectl")?;
    let (pod, port) = (format!("pod/{pod}"), format!(":{port}"));
    forward.args(["--context", cluster, "--namespace", namespace, "port-forward", &pod, &port]);
    forward.stdin(Stdio::null()).stdout(Stdio::piped());
    let environment = environment.clone();
    let ask = move || {
        let mut forward = forward.spawn().context("kubectl")?;
        let result = forwarded(&environment, &mut forward, path);
        forward.kill().and_then(|()| forward.wait()).context("kubectl does not end")?;
        result
    };
    tokio::task::spawn_blocking(ask).await.context("nobody waited")?
}

/// Sends the request through a running `kubectl port-forward`.
fn forwarded(environment: &Environment, forward: &mut Child, path: &str) -> Result<Value> {
    let mut line = String::new();
    BufReader::new(forward.stdout.as_mut().context("no output")?).read_line(&mut line)?;
    let address = line.split(' ').find_map(|word| word.parse::<SocketAddr>().ok());
    let address = address.with_context(|| format!("kubectl says {line:?}"))?;
    std::thread::scope(|scope| {
        // Use a separate thread, because a thread that enters the clusters' network namespace stays there.
        let ask = scope.spawn(|| {
            environment.enter()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(http::get(address, path))?.json()
        });
        ask.join().map_err(|_| anyhow!("it panicked"))?
    })
}
