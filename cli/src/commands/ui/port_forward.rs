//! `kubectl port-forward` to a ready server, for servers that are reachable only inside their Kubernetes cluster.

use crate::k8s::hub::HubCluster;
use anyhow::{Context, Result, bail};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::{sleep, timeout};

/// How long kubectl may take to start forwarding.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before kubectl is restarted. The server's pod may be in the middle of a replacement.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// A forwarded local port.
#[derive(Debug)]
pub(super) struct PortForward<'a> {
    hub: &'a HubCluster,
    port: u16,
    running: KubectlProcess,
}

#[derive(Debug)]
struct KubectlProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl<'a> PortForward<'a> {
    pub(super) async fn open(hub: &'a HubCluster) -> Result<Self> {
        let (running, port) = start(hub, None).await?;
        Ok(PortForward { hub, port, running })
    }

    /// The local address of the server's status API.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Restarts kubectl on the same port whenever it exits.
    pub(super) async fn keep_running(self) {
        let PortForward { hub, port, mut running } = self;
        loop {
            // kubectl prints a line for each connection, and would block if they were not read.
            while let Ok(Some(_)) = running.lines.next_line().await {}
            let _ = running.child.wait().await;
            tracing::warn!("kubectl port-forward exited; restarting it");
            running = loop {
                sleep(RESTART_DELAY).await;
                match start(hub, Some(port)).await {
                    Ok((again, _)) => break again,
                    Err(error) => tracing::warn!(error = format!("{error:#}"), "kubectl port-forward failed"),
                }
            };
        }
    }
}

async fn start(hub: &HubCluster, port: Option<u16>) -> Result<(KubectlProcess, u16)> {
    let mut child = hub.forward(port)?;
    let out = child.stdout.take().context("kubectl has no standard output")?;
    let mut lines = BufReader::new(out).lines();
    let first = timeout(START_TIMEOUT, lines.next_line()).await;
    let first = first.with_context(|| {
        format!("kubectl port-forward was not ready within {} s", START_TIMEOUT.as_secs())
    })??;
    // Give no details if the port-forward failed: kubectl has already printed its own error.
    let Some(port) = first.as_deref().and_then(parse_local_port) else {
        bail!("kubectl port-forward to a server failed")
    };
    Ok((KubectlProcess { child, lines }, port))
}

/// Parses the local port from the first output line of `kubectl port-forward`.
fn parse_local_port(line: &str) -> Option<u16> {
    let (_, rest) = line.split_once("127.0.0.1:")?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_the_one_that_kubectl_names() {
        assert_eq!(parse_local_port("Forwarding from 127.0.0.1:40123 -> 7444"), Some(40123));
        assert_eq!(parse_local_port("error: pod is not running"), None);
    }
}
