//! `sealane check --pre` for this machine: whether its kernel, ports and network meet Sealane's needs.

use super::cluster::check_clock_skew;
use super::report::{CheckGroup, CheckResult};
use rustix::process::{Resource, getrlimit};
use sealane_runtime::egress::{Egress, EgressTarget};
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::grpc::fetch_unverified_time;
use sealane_trust::clock;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout of one check step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the program at a `--reach` address may take to report its time. Most programs other than Sealane's never do.
const CLOCK_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The default ports of Sealane's programs, as listed in docs/reference/ports.md.
const DEFAULT_PORTS: [(u16, &str); 5] = [
    (7443, "a federation server"),
    (7444, "a server's status API"),
    (7450, "an agent"),
    (15443, "a gateway"),
    (15008, "a sidecar"),
];
/// The open files that a proxy needs for its default connection limit.
const MIN_OPEN_FILES: u64 = 65_536;

/// Runs the preflight checks for this machine. Without listen addresses, it checks the default ports.
pub(super) async fn groups(
    listen: &[SocketAddr],
    reach: &[EgressTarget],
    all_checks: bool,
) -> Vec<CheckGroup> {
    let mut groups = Vec::new();
    if all_checks {
        groups.push(CheckGroup { name: "kernel", checks: check_kernel(std::env::consts::OS).await });
    }
    let mut ports: Vec<CheckResult> =
        listen.iter().map(|address| check_listen_address(*address, try_bind(*address))).collect();
    if all_checks && listen.is_empty() {
        let any = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        ports.extend(
            DEFAULT_PORTS.map(|(port, program)| check_default_port(port, program, try_bind(any(port)))),
        );
    }
    if !ports.is_empty() {
        groups.push(CheckGroup { name: "ports", checks: ports });
    }
    if !reach.is_empty() {
        let egress = Egress::from_env();
        let mut checks = Vec::new();
        for target in reach {
            checks.extend(check_reachable(&egress, target).await);
        }
        groups.push(CheckGroup { name: "network", checks });
    }
    groups
}

async fn check_kernel(operating_system: &str) -> Vec<CheckResult> {
    if operating_system != "linux" {
        return vec![CheckResult::warning(
            "this machine cannot run a proxy, which needs Linux",
            "to check a cluster, add --kube-context; to check a host, run the command there",
        )];
    }
    vec![check_capture(try_capture_rules().await), check_open_files()]
}

/// Installs a sidecar's rules in a throwaway network namespace, which ends with the child process.
async fn try_capture_rules() -> io::Result<Output> {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "--"]).arg(std::env::current_exe()?);
    command.args(["capture", "--to-port=15001", "--except-user=1337", "--range=10.0.0.0/8"]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    timeout(STEP_TIMEOUT, command.output()).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Turns the outcome of `try_capture_rules` into a check result.
fn check_capture(result: io::Result<Output>) -> CheckResult {
    const CAPTURE_HINT: &str = "only sidecars that capture connections need this; other sidecars listen on a separate address for \
         each import";
    let unknown = |why: &str| {
        let found = format!("it is not known whether the kernel redirects connections to a sidecar: {why}");
        CheckResult::warning(
            found,
            format!("run the check as root, with `unshare` of util-linux; {CAPTURE_HINT}"),
        )
    };
    let output = match result {
        Ok(output) => output,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return unknown("the program unshare is missing");
        }
        Err(error) => return unknown(&describe_io_error(&error)),
    };
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stderr = stderr.trim();
    if output.status.success() {
        CheckResult::passed("the kernel redirects a pod's connections to its sidecar (nftables)")
    } else if stderr.starts_with("unshare:") || stderr.is_empty() {
        unknown(if stderr.is_empty() { "the test failed without output" } else { stderr })
    } else {
        let stderr = stderr.strip_prefix("sealane: ").unwrap_or(stderr);
        CheckResult::warning(
            format!("the kernel redirects no connections to a sidecar: {stderr}"),
            CAPTURE_HINT,
        )
    }
}

fn check_open_files() -> CheckResult {
    match getrlimit(Resource::Nofile).maximum {
        Some(limit) if limit < MIN_OPEN_FILES => CheckResult::warning(
            format!(
                "the open file limit is {limit}, and each proxied connection needs at least two file descriptors"
            ),
            format!("raise the limit to {MIN_OPEN_FILES} or more: LimitNOFILE= in systemd, or `ulimit -Hn`"),
        ),
        _ => CheckResult::passed("the open file limit is high enough"),
    }
}

/// Checks that an address can be bound, and frees it again.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    TcpListener::bind(address).map(drop)
}

fn check_listen_address(address: SocketAddr, free: io::Result<()>) -> CheckResult {
    match free {
        Ok(()) => CheckResult::passed(format!("{address} is free")),
        Err(error) => CheckResult::failed(
            format!("cannot listen on {address}: {}", describe_io_error(&error)),
            "choose another address, or stop the program that uses this one (`ss -ltnp` or `lsof -i` names it)",
        ),
    }
}

fn check_default_port(port: u16, program: &str, free: io::Result<()>) -> CheckResult {
    match free {
        Ok(()) => CheckResult::passed(format!("port {port} is free for {program}")),
        Err(error) => CheckResult::warning(
            format!(
                "port {port}, the default for {program}, is not available: {}",
                describe_io_error(&error)
            ),
            "this is expected if Sealane already runs here; otherwise give that program another port",
        ),
    }
}

/// Checks that an address is reachable as agents reach it, also through an HTTP proxy. If a Sealane program responds there,
/// compares its clock with the local one.
async fn check_reachable(egress: &Egress, target: &EgressTarget) -> Vec<CheckResult> {
    let mut checks = Vec::new();
    let through = egress.describe_route(target);
    if through.is_empty() && target.host.parse::<std::net::IpAddr>().is_err() {
        match sealane_runtime::egress::resolve_cached(&target.host).await {
            Ok(addresses) => {
                let resolved =
                    addresses.first().map(|first| format!("{} resolves to {}", target.host, first.ip()));
                checks.extend(resolved.map(CheckResult::passed));
            }
            Err(error) => {
                let hint = sealane_runtime::error_text::describe_io_error(&error);
                return vec![CheckResult::failed(format!("cannot resolve {}", target.host), hint)];
            }
        }
    }
    match egress.connect_with_timeout(target, None, STEP_TIMEOUT).await {
        Ok(_) => {
            checks.push(CheckResult::passed(format!("{target} is reachable{through}")));
            let time = timeout(CLOCK_QUERY_TIMEOUT, fetch_unverified_time(egress, target)).await;
            let time = time.ok().and_then(Result::ok);
            checks.extend(time.map(|theirs| check_clock_skew(&target.to_string(), theirs, clock::now())));
        }
        Err(error) => checks.push(CheckResult::failed(
            format!("{target} is unreachable: {}", describe_io_error(&error)),
            "check that a program listens there, and that firewalls allow the port (docs/reference/ports.md)",
        )),
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::super::report::CheckOutcome;
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    fn capture_output(code: i32, stderr: &str) -> io::Result<Output> {
        Ok(Output { status: ExitStatus::from_raw(code << 8), stdout: Vec::new(), stderr: stderr.into() })
    }

    #[test]
    fn inconclusive_capture_test_is_not_blamed_on_kernel() {
        assert_eq!(check_capture(capture_output(0, "")).result, CheckOutcome::Passed);
        let refused =
            check_capture(capture_output(1, "sealane: cannot redirect: the kernel has no nftables\n"));
        assert!(
            refused.found.ends_with("sidecar: cannot redirect: the kernel has no nftables"),
            "{refused:?}"
        );
        for unknown in [
            capture_output(1, "unshare: unshare failed: Operation not permitted"),
            capture_output(1, ""),
            Err(io::ErrorKind::NotFound.into()),
        ] {
            let check = check_capture(unknown);
            assert!(
                check.found.starts_with("it is not known") && check.result == CheckOutcome::Warning,
                "{check:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_port_is_free_or_reached() {
        // This socket does not listen. It keeps other tests from getting the port after the listener has stopped.
        let reservation = tokio::net::TcpSocket::new_v4().unwrap();
        reservation.set_reuseaddr(true).unwrap();
        reservation.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let taken = TcpListener::bind(reservation.local_addr().unwrap()).unwrap();
        let address = taken.local_addr().unwrap();
        let target = EgressTarget { host: "127.0.0.1".to_owned(), port: address.port(), tls: true };
        let results = |groups: Vec<CheckGroup>| {
            groups.iter().flat_map(|group| &group.checks).map(|check| check.result).collect::<Vec<_>>()
        };
        let listener = taken.try_clone().unwrap();
        // The mock peer closes the connection without reporting its clock time.
        let hangs_up = std::thread::spawn(move || drop(listener.accept()));
        let found = groups(&[address], std::slice::from_ref(&target), false).await;
        assert_eq!(results(found), [CheckOutcome::Failed, CheckOutcome::Passed]);
        hangs_up.join().unwrap();
        // Closing is not enough while another test's child process has a copy of the descriptor.
        rustix::net::shutdown(taken, rustix::net::Shutdown::Both).unwrap();
        assert_eq!(
            results(groups(&[address], &[target], false).await),
            [CheckOutcome::Passed, CheckOutcome::Failed]
        );
    }

    #[tokio::test]
    async fn macos_gets_one_warning_instead_of_the_checks_of_linux() {
        let checks = format!("{:?}", check_kernel("macos").await);
        assert!(checks.contains("which needs Linux") && !checks.contains("unshare"), "{checks}");
    }
}
