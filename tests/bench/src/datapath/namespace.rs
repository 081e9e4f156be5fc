//! A private network namespace for the run, with no other traffic and one congestion control for all sockets, including the
//! proxies'.

use anyhow::{Context, Result, anyhow, ensure};
use std::convert::Infallible;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// The environment variable that marks the process that runs inside the network namespace.
const INSIDE_ENV_VAR: &str = "SEALANE_BENCH_NAMESPACE";

/// Sets up the namespace. Uses Reno because every kernel allows it, and because a pacing algorithm (BBR) would add its own
/// pauses to the measurement.
const SETUP_SCRIPT: &str = "ip link set lo up \
    && echo reno > /proc/sys/net/ipv4/tcp_congestion_control \
    && echo '10000 65535' > /proc/sys/net/ipv4/ip_local_port_range \
    && exec \"$@\"";

/// The sysctl for a namespace's congestion control.
const CONGESTION_CONTROL: &str = "/proc/sys/net/ipv4/tcp_congestion_control";

/// Whether this process runs inside the namespace.
pub(crate) fn inside() -> bool {
    std::env::var_os(INSIDE_ENV_VAR).is_some()
}

/// Re-executes this program with the same arguments inside a new namespace.
///
/// # Errors
/// Returns only if the namespace cannot be created.
pub(crate) fn enter() -> Result<Infallible> {
    let tried = unshare().arg("true").stdin(Stdio::null()).stdout(Stdio::null()).output();
    let tried = tried.context("can not run unshare")?;
    if !tried.status.success() {
        return Err(anyhow!("{}", String::from_utf8_lossy(&tried.stderr).trim()));
    }
    Err(own_program()?.args(std::env::args_os().skip(1)).exec().into())
}

/// The command that runs this program inside a new namespace.
pub(crate) fn own_program() -> Result<Command> {
    let own = std::env::current_exe().context("no path of the benchmark itself")?;
    let mut command = unshare();
    command.arg(own).env(INSIDE_ENV_VAR, "1");
    Ok(command)
}

/// The command that runs its further arguments inside a new namespace.
fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "sh", "-c", SETUP_SCRIPT, "sh"]);
    command
}

/// Like [`enter`], but stays in the machine's namespace if none can be created. Returns a note for the report that says
/// where the benchmark runs.
pub(crate) fn enter_if_possible() -> String {
    let location = if inside() {
        "In a network namespace of the run's own".to_owned()
    } else {
        let Err(why) = enter();
        format!("In the machine's own network namespace, because none could be made ({why:#})")
    };
    format!("{location}; congestion control of every socket: {}.", congestion_control())
}

/// The TCP congestion control algorithm of this process and its children.
pub(crate) fn congestion_control() -> String {
    std::fs::read_to_string(CONGESTION_CONTROL)
        .map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}

/// Sets the congestion control for new sockets.
///
/// # Errors
/// Fails if the kernel does not allow that algorithm in a namespace.
pub(crate) fn set_congestion_control(name: &str) -> Result<()> {
    std::fs::write(CONGESTION_CONTROL, name).with_context(|| {
        format!("{name} can not be used: choose one of /proc/sys/net/ipv4/tcp_allowed_congestion_control")
    })
}

/// Checks that this process may redirect traffic.
///
/// # Errors
/// Fails outside the benchmark's network namespace, or if `nft` does not work.
pub(super) fn check_can_redirect() -> Result<()> {
    ensure!(inside(), "the redirect to a sidecar needs a network namespace");
    run("nft", "list ruleset")
}

/// Makes all addresses of a range local.
pub(super) fn route_to_loopback(range: &str) -> Result<()> {
    run("ip", &format!("route replace local {range} dev lo src 127.0.0.1"))
}

/// Redirects the connections to one port of a range to a capture listener, except those of the proxies.
pub(super) fn redirect(range: &str, port: u16, capture_port: u16) -> Result<()> {
    sealane_tests::namespace::apply_nft_rules(&format!(
        "table ip capture {{
           chain output {{
             type nat hook output priority -100;
             meta mark != 0x5ea1 ip daddr {range} tcp dport {port} redirect to :{capture_port}
           }}
         }}"
    ))
}

/// Runs a program with arguments that are separated by spaces.
pub(super) fn run(program: &str, arguments: &str) -> Result<()> {
    let output = Command::new(program).args(arguments.split(' ')).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
