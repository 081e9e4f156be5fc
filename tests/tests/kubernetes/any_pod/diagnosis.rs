//! Collects the facts that tell apart the causes of a failed call between meshed pods.

use super::mesh::{MeshNamespace, PORT};
use anyhow::Result;
use sealane_core::labels::PROXY_CONTAINER;
use sealane_core::net::ports::SIDECAR_ADMIN_PORT;
use sealane_tests::clusters::note;

const POD_JSONPATH: &str = r"{.status.podIP} inject-status=[{.metadata.annotations.sealane\.dev/inject-status}] restarts=[{.status.initContainerStatuses[*].restartCount}/{.status.containerStatuses[*].restartCount}]";
/// Matches the sidecar's metrics whose values indicate a failure.
const FAILURE_METRICS: &str = "(agent_connected 0|(certificate_expired|turned_away|policy_refused|unresolved_calls|service_failures).* [1-9][0-9]*)$";
/// A sidecar logs this warning each time its short-lived certificate expires.
const ROUTINE_WARNING: &str = "no config stream from the agent";

/// Describes the call, the client and the server in one line each: the summary of `./test` keeps three lines of 300 characters.
/// Also prints the logs of both sidecars.
pub(super) async fn describe_failed_call(
    mesh: &MeshNamespace<'_>,
    client: &str,
    host: &str,
    server: &str,
) -> String {
    let script =
        format!("echo \"DNS: [$(dig +short +search +tries=1 {host})]\"; nc -v -d -w 5 {host} {PORT}");
    let call = shell(mesh, client, &script).await;
    format!("{call}\n{}\n{}", describe_pod(mesh, client).await, describe_pod(mesh, server).await)
}

async fn describe_pod(mesh: &MeshNamespace<'_>, pod: &str) -> String {
    let status = one_line(mesh.get(&format!("pod/{pod}"), POD_JSONPATH).await);
    let log = match mesh.kubectl(&["logs", pod, "--container", PROXY_CONTAINER, "--tail=200"]).await {
        Ok(log) => log,
        Err(error) => return format!("{pod}: {status} no sidecar log: {}", one_line(Err(error))),
    };
    note(format!("-- the sidecar of {pod}\n{log}"));
    let mut lines = log.lines().rev().filter(|line| !line.contains(ROUTINE_WARNING));
    let warning = lines.find_map(|line| line.split_once(" WARN ").or_else(|| line.split_once(" ERROR ")));
    let warning = warning.map_or("none", |(_, message)| message);
    let script =
        format!("curl -sS -m 5 127.0.0.1:{SIDECAR_ADMIN_PORT}/metrics | grep -Eo '{FAILURE_METRICS}'");
    format!("{pod}: {status} metrics=[{}] last warning: {warning}", shell(mesh, pod, &script).await)
}

/// Runs a script in a pod, and returns its stdout and stderr whatever its exit status.
async fn shell(mesh: &MeshNamespace<'_>, pod: &str, script: &str) -> String {
    let script = format!("exec 2>&1; {script}; true");
    one_line(mesh.kubectl(&["exec", pod, "--container=client", "--", "sh", "-c", &script]).await)
}

fn one_line(output: Result<String>) -> String {
    let text = output.unwrap_or_else(|error| format!("{error:#}"));
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
