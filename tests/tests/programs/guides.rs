//! Runs the commands of the manual that need only this machine, as a user would: in one shell across pages.

use anyhow::{Context, ensure};
use sealane_lab::repository::console::ConsoleEntry;
use sealane_lab::repository::guides::{by_hand, is_server};
use sealane_tests::{WAIT_TIMEOUT, beside_others, binary, skip};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for running all documentation pages.
const GUIDES_TIMEOUT: Duration = Duration::from_secs(420);

/// The exit code if a network namespace is unavailable.
const UNSUPPORTED_EXIT_CODE: i32 = 77;

/// The starts of the commands that change nothing, and fail until an earlier change has propagated. Only these are polled.
const POLLED_COMMANDS: [&str; 5] =
    ["curl ", "sealane check ", "cat east/out/", "cat west/out/", "cat north/out/"];

/// The shell functions that run a command of the manual. `start` runs a component in the background, and waits until it is ready.
const SHELL_FUNCTIONS: &str = r#"
fail() { echo "this does not succeed: $1" >&2; tail -n 5 ~/*.log >&2; exit 3; }
once() { eval "$1" || fail "$1"; }
poll() {
  local deadline=$((SECONDS + WAIT_SECONDS))
  until eval "$1"; do ((SECONDS < deadline)) || fail "$1"; sleep 0.2; done
}
start() {
  local log=~/$((++started)).log
  eval "$1 >'$log' 2>&1 &"
  poll "grep -Eqs 'INFO.* ready( |$)' '$log'"
}
start_server() {
  start "$1"
  servers="$servers $!"
  poll 'sealane --credentials admin clusters --consistent >/dev/null'
}
"#;

/// The shell function that runs a command.
fn shell_function(command: &str) -> &'static str {
    if is_server(command) {
        "start_server"
    } else if command.starts_with("sealane ") && command.ends_with('&') {
        "start"
    } else if command.starts_with("kill ") {
        // The `wait` after it returns the exit code of the killed process.
        "eval"
    } else if POLLED_COMMANDS.iter().any(|start| command.starts_with(start)) {
        "poll"
    } else {
        "once"
    }
}

fn script(all: &[ConsoleEntry]) -> String {
    let mut script = format!(
        "ip link set lo up || exit {UNSUPPORTED_EXIT_CODE}\nWAIT_SECONDS={}{SHELL_FUNCTIONS}",
        WAIT_TIMEOUT.as_secs()
    );
    for ConsoleEntry { text, .. } in all {
        let function = shell_function(text);
        let command = if function.starts_with("start") { text.trim_end_matches('&') } else { text };
        script.push_str(&format!("{function} '{}'\n", command.replace('\'', r"'\''")));
    }
    script + "exit 0\n"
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
