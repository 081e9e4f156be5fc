//! The way to servers that only their Kubernetes cluster reaches: a port of this machine that kubectl forwards to a ready server.

use crate::k8s::hub::Hub;
use anyhow::{Context, Result, bail};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::{sleep, timeout};

/// How long kubectl may take to begin.
const BEGIN: Duration = Duration::from_secs(30);
/// The pause before it is started again: its server's pod may just be replaced.
const PAUSE: Duration = Duration::from_secs(2);

/// A port that is forwarded.
#[derive(Debug)]
pub(super) struct Tunnel<'a> {
    hub: &'a Hub,
    port: u16,
    running: Running,
}

#[derive(Debug)]
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl<'a> Tunnel<'a> {
    pub(super) async fn open(hub: &'a Hub) -> Result<Self> {
        let (running, port) = start(hub, None).await?;
        Ok(Tunnel { hub, port, running })
    }

    /// Where the status API of a server answers.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Starts kubectl again, at the same port, whenever it ends.
    pub(super) async fn keep(self) {
        let Tunnel { hub, port, mut running } = self;
        loop {
            // It says a line for each connection, and would stop if nobody read them.
            while let Ok(Some(_)) = running.lines.next_line().await {}
            let _ = running.child.wait().await;
            tracing::warn!("kubectl no longer forwards to a server; starting it again");
            running = loop {
                sleep(PAUSE).await;
                match start(hub, Some(port)).await {
                    Ok((again, _)) => break again,
                    Err(error) => tracing::warn!(error = format!("{error:#}"), "kubectl does not forward"),
                }
            };
        }
    }
}

async fn start(hub: &Hub, port: Option<u16>) -> Result<(Running, u16)> {
    let mut child = hub.forward(port)?;
    let out = child.stdout.take().context("kubectl has no standard output")?;
    let mut lines = BufReader::new(out).lines();
    let first = timeout(BEGIN, lines.next_line()).await;
    let first = first.with_context(|| format!("kubectl did not forward within {} s", BEGIN.as_secs()))??;
    // What went wrong, kubectl said itself.
    let Some(port) = first.as_deref().and_then(forwarded) else {
        bail!("kubectl does not forward a port to a server")
    };
    Ok((Running { child, lines }, port))
}

/// The local port in kubectl's first line.
fn forwarded(line: &str) -> Option<u16> {
    let (_, rest) = line.split_once("127.0.0.1:")?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_the_one_that_kubectl_names() {
        assert_eq!(forwarded("Forwarding from 127.0.0.1:40123 -> 7444"), Some(40123));
        assert_eq!(forwarded("error: pod is not running"), None);
    }
}
