//! Tests that other processes cannot read a key from the memory of a proxy.

use anyhow::Context;
use sealane_demo::harness::wait::until_true;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Detects a non-dumpable process by its files in /proc/PID, which belong to root:root.
#[test]
fn a_process_that_holds_keys_is_not_dumpable() {
    sealane_lab::in_lab(async |lab| {
        let directory = lab.directory("proxy")?;
        let mut command = Command::new(lab.launcher().binary());
        command
            .args(["proxy", "--role=gateway", "--wait-for-token", "--token-file"])
            .arg(directory.join("token"));
        command.arg("--dir").arg(&directory);
        command.arg(format!("--inbound={}", lab.socket(1, 1, 15443)));
        command.arg(format!("--admin={}", lab.socket(1, 1, 15100)));
        if rustix::process::getegid().is_root() {
            command.gid(65_534);
        }
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut proxy = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        let status = format!("/proc/{}/status", proxy.id().context("the proxy has ended")?);
        until_true("the proxy is not dumpable", sealane_lab::WAIT_TIMEOUT, async || {
            let runs = std::fs::read_to_string(&status)?.contains("VmRSS:");
            Ok(runs && std::fs::metadata(&status)?.gid() == 0 && proxy.try_wait()?.is_none())
        })
        .await?;
        Ok(())
    });
}
