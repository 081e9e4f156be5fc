//! Commands of the machine: run to their end, with what they said when they fail, and killed with whoever waits.

use anyhow::{Context, Result, ensure};
use std::ffi::OsStr;
use std::fmt::Write;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// What names a proxy to programs.
const PROXIES: [&str; 6] =
    ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy"];

/// How long a command may take that only asks or sets something.
pub const QUICK: Duration = Duration::from_secs(60);

/// Arguments of kubectl for a server-side apply. The API server validates the objects. Client-side validation would download the
/// OpenAPI document, which times out on a busy machine.
pub(super) const APPLY: [&str; 3] = ["apply", "--server-side", "--validate=false"];
/// Keeps Helm from downloading the OpenAPI document, for the same reason.
pub(super) const NO_OPENAPI: &str = "--disable-openapi-validation";

/// Words of a command.
pub(super) fn words<S: AsRef<OsStr>>(program: impl AsRef<OsStr>, arguments: &[S]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// For a command that runs in a network of the clusters: from there is no way to the machine's proxy, which does not know these
/// networks, and programs would ask it for an API server.
pub(super) fn without_proxy(command: &mut std::process::Command) -> &mut std::process::Command {
    PROXIES.iter().fold(command, |command, name| command.env_remove(name))
}

/// Runs it, and gives what it printed.
///
/// # Errors
/// When it fails, with what it said, or does not end in time.
pub async fn run(command: &mut Command, limit: Duration) -> Result<String> {
    let said = shown(command);
    let output = output(command, limit).await?;
    let text = String::from_utf8_lossy(&output.stderr);
    let text = if text.trim().is_empty() { String::from_utf8_lossy(&output.stdout) } else { text };
    ensure!(output.status.success(), "`{said}` failed ({}): {}", output.status, text.trim());
    String::from_utf8(output.stdout).with_context(|| format!("`{said}` did not print text"))
}

/// Runs it, and gives its status and all that it printed.
pub(super) async fn output(command: &mut Command, limit: Duration) -> Result<Output> {
    let said = shown(command);
    command.kill_on_drop(true).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().with_context(|| format!("can not run `{said}`"))?;
    tokio::time::timeout(limit, child.wait_with_output())
        .await
        .with_context(|| format!("`{said}` did not end within {limit:?}"))?
        .with_context(|| format!("`{said}` was not waited for"))
}

fn shown(command: &Command) -> String {
    let command = command.as_std();
    let mut text = command.get_program().to_string_lossy().into_owned();
    for word in command.get_args() {
        let _ = write!(text, " {}", word.to_string_lossy());
    }
    // A script is known by its first words.
    text.chars().take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_runs_in_the_clusters_networks_knows_of_no_proxy() {
        let mut command = std::process::Command::new("env");
        command.env_clear().envs(PROXIES.map(|name| (name, "http://192.0.2.1:3128"))).env("KEPT", "1");
        without_proxy(&mut command);
        assert_eq!(run(&mut command.into(), QUICK).await.unwrap(), "KEPT=1\n");
    }
}
