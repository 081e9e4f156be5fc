//! Checks the machine's requirements for test clusters, and installs missing packages.

use super::command::{command_with_args, run};
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::time::Duration;

/// The timeout for a package installation.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(900);

/// The required programs and their Debian packages.
const REQUIRED_PROGRAMS: [(&str, &str); 13] = [
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("nft", "nftables"),
    ("iptables", "iptables"),
    ("conntrack", "conntrack"),
    ("tini", "tini"),
    ("mmdebstrap", "mmdebstrap"),
    ("ip", "iproute2"),
    ("sysctl", "procps"),
    ("nsenter", "util-linux"),
    ("unshare", "util-linux"),
    ("mount", "mount"),
];
/// The directory of Debian's CNI plugins.
pub(super) const CNI_PLUGIN_DIR: &str = "/usr/lib/cni";

/// Checks all requirements, installing missing packages.
pub(super) async fn ensure_all(progress: &dyn Fn(&str)) -> Result<()> {
    ensure!(cfg!(target_os = "linux"), "clusters need Linux: their nodes are made of its namespaces");
    ensure!(
        rustix::process::geteuid().is_root(),
        "clusters need root, for namespaces and cgroups: run this with sudo"
    );
    install(progress).await?;
    ensure_br_netfilter(progress).await
}

/// Installs the programs that are missing.
pub(super) async fn install(progress: &dyn Fn(&str)) -> Result<()> {
    let missing = missing();
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.join(" ");
    let can = is_installed("apt-get");
    ensure!(can, "these are missing: {list} (names of Debian's packages; install them, then try again)");
    progress(&format!("installing {list}"));
    let get = |words_: &[&str]| {
        let mut command = command_with_args("apt-get", words_);
        command.env("DEBIAN_FRONTEND", "noninteractive");
        command
    };
    let mut arguments = vec!["install", "--yes", "--no-install-recommends"];
    arguments.extend(missing.iter().copied());
    if run(&mut get(&arguments), INSTALL_TIMEOUT).await.is_err() {
        // apt's package lists may be missing or stale, so update them and retry.
        run(&mut get(&["update"]), INSTALL_TIMEOUT).await?;
        run(&mut get(&arguments), INSTALL_TIMEOUT).await?;
    }
    let left = self::missing();
    ensure!(left.is_empty(), "apt-get installed {list}, and yet {} is not there", left.join(" "));
    Ok(())
}

fn missing() -> Vec<&'static str> {
    let mut missing: Vec<&str> = REQUIRED_PROGRAMS
        .iter()
        .filter(|(program, _)| !is_installed(program))
        .map(|(_, package)| *package)
        .collect();
    if !Path::new(CNI_PLUGIN_DIR).join("bridge").exists() {
        missing.push("containernetworking-plugins");
    }
    missing.sort_unstable();
    missing.dedup();
    missing
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Also search root's program directories, which may be missing from a user's PATH.
    let more = ["/usr/sbin", "/sbin"].map(Into::into);
    std::env::split_paths(&path).chain(more).any(|folder| folder.join(program).is_file())
}

/// Loads `br_netfilter`, without which bridged traffic between pods of one node bypasses the packet filter.
async fn ensure_br_netfilter(progress: &dyn Fn(&str)) -> Result<()> {
    let switch = Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables");
    if !switch.exists() {
        let loaded =
            run(&mut command_with_args("modprobe", &["br_netfilter"]), super::command::COMMAND_TIMEOUT).await;
        loaded.context("this kernel has no br_netfilter, without which Services do not work")?;
    }
    if !switch.exists() {
        bail!("this kernel has no bridge-nf-call-iptables, without which Services do not work");
    }
    let instances = std::fs::read_to_string("/proc/sys/fs/inotify/max_user_instances").unwrap_or_default();
    if instances.trim().parse().is_ok_and(|n: u32| n < 128) {
        progress(
            "fs.inotify.max_user_instances is below 128: programs may fail with \"too many open files\"",
        );
    }
    Ok(())
}
