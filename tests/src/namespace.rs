//! Runs tests as root of their own user and network namespace, where they control nftables.

use crate::{binary, skip};
use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::process::{Command, Stdio};

/// The setup script's exit code when the network namespace cannot be set up.
const UNSUPPORTED_EXIT_CODE: i32 = 77;

/// Runs the ignored test `ignored` of this binary in a new network namespace, set up by the `ip` commands in `prepared`.
/// Skips with a warning if namespaces are unavailable.
///
/// # Panics
/// Panics if the test fails.
pub fn run(test: &str, ignored: &str, prepared: &[&str]) {
    let prepared: String = prepared.iter().map(|command| format!("ip {command} && ")).collect();
    let script = format!(
        "ip link set lo up && {prepared} nft list ruleset || exit {UNSUPPORTED_EXIT_CODE}
         exec \"$EXE\" --exact \"$TEST\" --ignored --nocapture --test-threads 1"
    );
    let output = Command::new("unshare")
        .args(["-rn", "sh", "-c", &script])
        .env("EXE", std::env::current_exe().expect("a test knows its own binary"))
        .env("TEST", ignored)
        .env("SEALANE_BIN", binary::path().expect("sealane is built"))
        .stdin(Stdio::null())
        .output();
    match output {
        Ok(output) if output.status.success() => {
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains("1 passed"), "nothing ran in the namespace: {text}");
        }
        // Tell a failed test from a missing namespace: unshare exits with 1 if the kernel refuses a namespace, and a failed
        // test exits with 101.
        Ok(output) if !matches!(output.status.code(), Some(1 | UNSUPPORTED_EXIT_CODE)) => {
            panic!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        }
        other => skip(test, &format!("needs unshare, ip and nft, and the right to use them: {other:?}")),
    }
}

/// Applies nftables rules.
///
/// # Errors
/// Fails if `nft` rejects them.
pub fn apply_nft_rules(rules: &str) -> Result<()> {
    let mut nft = Command::new("nft").args(["-f", "-"]).stdin(Stdio::piped()).spawn().context("nft")?;
    nft.stdin.take().context("no stdin")?.write_all(rules.as_bytes())?;
    ensure!(nft.wait()?.success(), "nft refuses {rules}");
    Ok(())
}
