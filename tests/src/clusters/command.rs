//! Runs external commands to completion. Errors include their output, and a dropped future kills the process.

use anyhow::{Context, Result, ensure};
use std::ffi::OsStr;
use std::fmt::Write;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// The HTTP proxy environment variables.
const PROXY_ENV_VARS: [&str; 6] =
    ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "http_proxy", "https_proxy", "all_proxy"];

/// The timeout for short commands.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of kubectl for a server-side apply. The API server validates the objects. Client-side validation would download the
/// OpenAPI document, which times out on a busy machine.
pub(super) const APPLY: [&str; 3] = ["apply", "--server-side", "--validate=false"];
/// Keeps Helm from downloading the OpenAPI document, which times out on a busy machine.
pub(super) const NO_OPENAPI: &str = "--disable-openapi-validation";

/// Builds a command with arguments and no stdin.
pub(super) fn command_with_args<S: AsRef<OsStr>>(program: impl AsRef<OsStr>, arguments: &[S]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Removes the proxy variables, for commands in the clusters' networks. The machine's HTTP proxy is unreachable from there,
/// but programs would use it for API servers.
pub(super) fn without_proxy(command: &mut std::process::Command) -> &mut std::process::Command {
    PROXY_ENV_VARS.iter().fold(command, |command, name| command.env_remove(name))
}

/// Runs a command and returns its stdout.
///
/// # Errors
/// Fails on timeout, or with the command's error output.
pub async fn run(command: &mut Command, limit: Duration) -> Result<String> {
    let command_text = command_line(command);
    let output = output(command, limit).await?;
    let text = String::from_utf8_lossy(&output.stderr);
    // That line is all that `kubectl exec` adds to the output of a failed command.
    let is_silent =
        text.lines().all(|line| line.trim().is_empty() || line.starts_with("command terminated with"));
    let text = if is_silent { String::from_utf8_lossy(&output.stdout) + text } else { text };
    ensure!(output.status.success(), "`{command_text}` failed ({}): {}", output.status, text.trim());
    String::from_utf8(output.stdout).with_context(|| format!("`{command_text}` did not print text"))
}

/// Runs a command and returns its status and all output.
pub(super) async fn output(command: &mut Command, limit: Duration) -> Result<Output> {
    let command_text = command_line(command);
    command.kill_on_drop(true).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().with_context(|| format!("can not run `{command_text}`"))?;
    tokio::time::timeout(limit, child.wait_with_output())
        .await
        .with_context(|| format!("`{command_text}` did not end within {limit:?}"))?
        .with_context(|| format!("`{command_text}` was not waited for"))
}

fn command_line(command: &Command) -> String {
    let command = command.as_std();
    let mut text = command.get_program().to_string_lossy().into_owned();
    for arg in command.get_args() {
        let _ = write!(text, " {}", arg.to_string_lossy());
    }
    // Truncate the command line: its beginning is enough to identify a script in an error message.
    text.chars().take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn commands_in_cluster_networks_get_no_proxy_variables() {
        let mut command = std::process::Command::new("env");
        command.env_clear().envs(PROXY_ENV_VARS.map(|name| (name, "http://192.0.2.1:3128"))).env("KEPT", "1");
        without_proxy(&mut command);
        assert_eq!(run(&mut command.into(), COMMAND_TIMEOUT).await.unwrap(), "KEPT=1\n");
    }
}
