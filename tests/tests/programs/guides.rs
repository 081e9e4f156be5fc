//! Runs the commands of the manual that need only this machine, as a user would: in one shell across pages.

use anyhow::{Context, ensure};
use sealane_lab::repository::console::ConsoleEntry;
use sealane_lab::repository::guides::{by_hand, is_server};
use sealane_tests::{beside_others, binary, skip};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for running all documentation pages.
const GUIDES_TIMEOUT: Duration = Duration::from_secs(420);

/// The exit code if a network namespace is unavailable.
const UNSUPPORTED_EXIT_CODE: i32 = 77;

/// Builds a script that retries commands that ran too early, as a user would.
fn script(all: &[ConsoleEntry]) -> String {
    let mut script = format!(
        r#"ip link set lo up || exit {UNSUPPORTED_EXIT_CODE}
try() {{
  for _ in $(seq 150); do eval "$1" && return; sleep 0.2; done
  echo "this does not succeed: $1" >&2
  exit 3
}}
"#
    );
    for ConsoleEntry { text, .. } in all {
        // Do not retry a command that contains `wait`: it returns a failure code for a killed process.
        let how = if text.contains("wait") { "eval" } else { "try" };
        // Run servers in the background, where a user would open another shell.
        let text = if is_server(text) {
            format!("{} & servers=\"$servers $!\"", text.trim_end_matches('&'))
        } else {
            text.clone()
        };
        script.push_str(&format!("{how} '{}'\n", text.replace('\'', r"'\''")));
    }
    script.push_str("exit 0\n");
    script
}

#[test]
fn the_guides_for_one_machine_work_from_the_first_command_to_the_last() {
    beside_others(async || {
        let mut all = by_hand()?;
        if Command::new("jq").arg("--version").output().await.is_err() {
            skip("the commands of the guides that read JSON", "needs jq");
            all.retain(|entry| !entry.text.starts_with("jq "));
        }
        ensure!(all.len() > 30, "only {} commands can run here", all.len());
        let home = tempfile::tempdir()?;
        std::os::unix::fs::symlink(binary::path()?, home.path().join("sealane"))?;
        let path = std::env::var("PATH").unwrap_or_default();
        // Run the guides in a private network namespace, where the addresses that they use are free. Every process that the
        // shell starts ends with it.
        let mut command = Command::new("unshare");
        command.args(["-rn", "--pid", "--fork", "--kill-child", "bash", "-c", &script(&all)]);
        command.env("HOME", home.path()).env("PATH", format!("{}:{path}", home.path().display()));
        command
            .current_dir(home.path())
            .env_remove("SEALANE_CREDENTIALS")
            .env_remove("SEALANE_CONTEXT")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = timeout(GUIDES_TIMEOUT, command.output())
            .await
            .context("the guides do not come to their end")??;
        let stderr = String::from_utf8_lossy(&output.stderr);
        // unshare exits with 1 if the kernel refuses the namespace.
        if matches!(output.status.code(), Some(1 | UNSUPPORTED_EXIT_CODE)) {
            let reason = format!("needs unshare and ip, and the right to use them: {stderr}");
            skip("the_guides_for_one_machine_work_from_the_first_command_to_the_last", &reason);
            return Ok(());
        }
        let printed = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{}:\n{printed}\n{stderr}", output.status);
        let mut lines = printed.lines();
        for expected in all.iter().flat_map(|entry| &entry.prints) {
            ensure!(
                lines.any(|line| line == expected),
                "{expected:?} is not printed where it should be:\n{printed}"
            );
        }
        ensure!(!home.path().join("sealane-try").exists(), "the last command leaves files behind");
        Ok(())
    });
}
