//! `sealane check --pre` for this machine: whether its kernel, ports and network meet Sealane's needs.

use super::cluster::apart;
use super::report::{Check, Group};
use rustix::process::{Resource, getrlimit};
use sealane_runtime::egress::{Egress, Target};
use sealane_runtime::error_text::system;
use sealane_runtime::grpc::time_at;
use sealane_trust::clock;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout of one check step.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a reached program may take to report its time. Most programs other than Sealane's never do.
const TIME: Duration = Duration::from_secs(2);
/// The default ports of Sealane's programs, as listed in docs/ports.md.
const USUAL: [(u16, &str); 5] = [
    (7443, "a federation server"),
    (7444, "a server's status API"),
    (7450, "an agent"),
    (15443, "a gateway"),
    (15008, "a sidecar"),
];
/// The open files that a proxy needs for its default connection limit.
const DESCRIPTORS: u64 = 65_536;

/// Runs the preflight checks for this machine. Without listen addresses, it checks the default ports.
pub(super) async fn groups(listen: &[SocketAddr], reach: &[Target], whole: bool) -> Vec<Group> {
    let mut groups = Vec::new();
    if whole {
        groups.push(Group { name: "kernel", checks: vec![redirects(captured().await), descriptors()] });
    }
    let mut ports: Vec<Check> = listen.iter().map(|address| stated(*address, free(*address))).collect();
    if whole && listen.is_empty() {
        let any = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        ports.extend(USUAL.map(|(port, program)| usual(port, program, free(any(port)))));
    }
    if !ports.is_empty() {
        groups.push(Group { name: "ports", checks: ports });
    }
    if !reach.is_empty() {
        let egress = Egress::of_environment();
        let mut checks = Vec::new();
        for target in reach {
            checks.extend(reached(&egress, target).await);
        }
        groups.push(Group { name: "network", checks });
    }
    groups
}

/// Installs a sidecar's rules in a throwaway network namespace, which ends with the child process.
async fn captured() -> io::Result<Output> {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "--"]).arg(std::env::current_exe()?);
    command.args(["capture", "--to-port=15001", "--except-user=1337", "--range=10.0.0.0/8"]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    timeout(PATIENCE, command.output()).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// Turns the result of that attempt into a check.
fn redirects(trial: io::Result<Output>) -> Check {
    const NEEDED: &str = "only sidecars that capture connections need this; other sidecars listen on a separate address for \
         each import";
    let unknown = |why: &str| {
        let found = format!("it is not known whether the kernel redirects connections to a sidecar: {why}");
        Check::warning(found, format!("run the check as root, with `unshare` of util-linux; {NEEDED}"))
    };
    let output = match trial {
        Ok(output) => output,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return unknown("the program unshare is missing");
        }
        Err(error) => return unknown(&system(&error)),
    };
    let said = String::from_utf8_lossy(&output.stderr);
    let said = said.trim();
    if output.status.success() {
        Check::passed("the kernel redirects a pod's connections to its sidecar (nftables)")
    } else if said.starts_with("unshare:") || said.is_empty() {
        unknown(if said.is_empty() { "the test failed without output" } else { said })
    } else {
        let said = said.strip_prefix("sealane: ").unwrap_or(said);
        Check::warning(format!("the kernel redirects no connections to a sidecar: {said}"), NEEDED)
    }
}

fn descriptors() -> Check {
    match getrlimit(Resource::Nofile).maximum {
        Some(most) if most < DESCRIPTORS => Check::warning(
            format!(
                "the open file limit is {most}, and each proxied connection needs at least two file descriptors"
            ),
            format!("raise the limit to {DESCRIPTORS} or more: LimitNOFILE= in systemd, or `ulimit -Hn`"),
        ),
        _ => Check::passed("the open file limit is high enough"),
    }
}

/// Checks that an address can be bound, and frees it again.
fn free(address: SocketAddr) -> io::Result<()> {
    TcpListener::bind(address).map(drop)
}

fn stated(address: SocketAddr, free: io::Result<()>) -> Check {
    match free {
        Ok(()) => Check::passed(format!("{address} is free")),
        Err(error) => Check::failed(
            format!("cannot listen on {address}: {}", system(&error)),
            "choose another address, or stop the program that uses this one (`ss -ltnp` names it)",
        ),
    }
}

fn usual(port: u16, program: &str, free: io::Result<()>) -> Check {
    match free {
        Ok(()) => Check::passed(format!("port {port} is free for {program}")),
        Err(error) => Check::warning(
            format!("port {port}, the default for {program}, is not available: {}", system(&error)),
            "this is expected if Sealane already runs here; otherwise give that program another port",
        ),
    }
}

/// Checks that an address is reachable as agents reach it, also through an HTTP proxy. If a Sealane program responds there,
/// compares its clock with the local one.
async fn reached(egress: &Egress, target: &Target) -> Vec<Check> {
    let mut checks = Vec::new();
    let through = egress.through(target);
    if through.is_empty() && target.host.parse::<std::net::IpAddr>().is_err() {
        let found = timeout(PATIENCE, tokio::net::lookup_host((target.host.as_str(), target.port))).await;
        let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        match found.map(|mut addresses| addresses.next()) {
            Ok(Some(address)) => {
                checks.push(Check::passed(format!("{} resolves to {}", target.host, address.ip())));
            }
            Ok(None) | Err(_) => {
                let hint = "check the name, and /etc/resolv.conf of this machine";
                return vec![Check::failed(format!("DNS has no address for {}", target.host), hint)];
            }
        }
    }
    match egress.connect_within(target, None, PATIENCE).await {
        Ok(stream) => {
            checks.push(Check::passed(format!("{target} is reachable{through}")));
            let time = timeout(TIME, time_at(stream, &target.host)).await;
            let time = time.ok().and_then(Result::ok);
            checks.extend(time.map(|theirs| apart(&target.to_string(), theirs, clock::now())));
        }
        Err(error) => checks.push(Check::failed(
            format!("{target} is unreachable: {}", system(&error)),
            "check that a program listens there, and that firewalls allow the port (docs/ports.md)",
        )),
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::super::report::Outcome;
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    fn trial(code: i32, said: &str) -> io::Result<Output> {
        Ok(Output { status: ExitStatus::from_raw(code << 8), stdout: Vec::new(), stderr: said.into() })
    }

    #[test]
    fn what_a_trial_does_not_tell_is_not_taken_for_the_kernels_word() {
        assert_eq!(redirects(trial(0, "")).result, Outcome::Passed);
        let refused = redirects(trial(1, "sealane: cannot redirect: the kernel has no nftables\n"));
        assert!(
            refused.found.ends_with("sidecar: cannot redirect: the kernel has no nftables"),
            "{refused:?}"
        );
        for unknown in [
            trial(1, "unshare: unshare failed: Operation not permitted"),
            trial(1, ""),
            Err(io::ErrorKind::NotFound.into()),
        ] {
            let check = redirects(unknown);
            assert!(
                check.found.starts_with("it is not known") && check.result == Outcome::Warning,
                "{check:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_port_is_free_or_reached() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let target = Target { host: "127.0.0.1".to_owned(), port: address.port(), tls: true };
        let results = |groups: Vec<Group>| {
            groups.iter().flat_map(|group| &group.checks).map(|check| check.result).collect::<Vec<_>>()
        };
        let door = taken.try_clone().unwrap();
        // The peer reports no time.
        let hangs_up = std::thread::spawn(move || drop(door.accept()));
        let found = groups(&[address], std::slice::from_ref(&target), false).await;
        assert_eq!(results(found), [Outcome::Failed, Outcome::Passed]);
        hangs_up.join().unwrap();
        drop(taken);
        assert_eq!(results(groups(&[address], &[target], false).await), [Outcome::Passed, Outcome::Failed]);
    }
}
