//! `sealane check --pre` for this machine: whether its kernel, its ports and its network do what the programs of Sealane need.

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

/// How long one step may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a program that was reached may take to tell its time. Most programs that are not Sealane's never do.
const TIME: Duration = Duration::from_secs(2);
/// The usual ports of programs on a machine, as docs/ports.md has them.
const USUAL: [(u16, &str); 5] = [
    (7443, "a federation server"),
    (7444, "a server's status API"),
    (7450, "an agent"),
    (15443, "a gateway"),
    (15008, "a sidecar"),
];
/// What a proxy needs for as many connections as it takes by default.
const DESCRIPTORS: u64 = 65_536;

/// Looks at this machine. Without addresses to listen at, the usual ports are tried.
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

/// Writes the rules of a sidecar where nobody is: in a network of its own, which ends with the program that writes them.
async fn captured() -> io::Result<Output> {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "--"]).arg(std::env::current_exe()?);
    command.args(["capture", "--to-port=15001", "--except-user=1337", "--range=10.0.0.0/8"]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    timeout(PATIENCE, command.output()).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

/// What the trial says of the kernel.
fn redirects(trial: io::Result<Output>) -> Check {
    const NEEDED: &str =
        "only sidecars that capture connections need this; others serve each import at its own address";
    let unknown = |why: &str| {
        let found = format!("it is not known whether the kernel leads connections to a sidecar: {why}");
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
        Check::passed("the kernel leads a pod's connections to its sidecar (nftables)")
    } else if said.starts_with("unshare:") || said.is_empty() {
        unknown(if said.is_empty() { "the trial ended without a word" } else { said })
    } else {
        let said = said.strip_prefix("sealane: ").unwrap_or(said);
        Check::warning(format!("the kernel leads no connections to a sidecar: {said}"), NEEDED)
    }
}

fn descriptors() -> Check {
    match getrlimit(Resource::Nofile).maximum {
        Some(most) if most < DESCRIPTORS => Check::warning(
            format!(
                "a program may have {most} open files, and each connection of a proxy takes at least two"
            ),
            format!("allow {DESCRIPTORS} or more: LimitNOFILE= of systemd, or `ulimit -Hn`"),
        ),
        _ => Check::passed("a program may have enough open files"),
    }
}

/// Whether a program could listen there now. The port is free again after this.
fn free(address: SocketAddr) -> io::Result<()> {
    TcpListener::bind(address).map(drop)
}

fn stated(address: SocketAddr, free: io::Result<()>) -> Check {
    match free {
        Ok(()) => Check::passed(format!("{address} is free")),
        Err(error) => Check::failed(
            format!("no program can listen at {address}: {}", system(&error)),
            "choose another address, or end the program that has this one (`ss -ltnp` names it)",
        ),
    }
}

fn usual(port: u16, program: &str, free: io::Result<()>) -> Check {
    match free {
        Ok(()) => Check::passed(format!("port {port} is free for {program}")),
        Err(error) => Check::warning(
            format!("port {port}, which {program} usually has, cannot be used: {}", system(&error)),
            "if Sealane runs here already, this is as it should be; else give that program another port",
        ),
    }
}

/// Whether a program here reaches an address, as agents do: also through an HTTP proxy. If a program of Sealane answers there, its
/// clock is compared with the one here.
async fn reached(egress: &Egress, target: &Target) -> Vec<Check> {
    let mut checks = Vec::new();
    let through = egress.through(target);
    if through.is_empty() && target.host.parse::<std::net::IpAddr>().is_err() {
        let found = timeout(PATIENCE, tokio::net::lookup_host((target.host.as_str(), target.port))).await;
        let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        match found.map(|mut addresses| addresses.next()) {
            Ok(Some(address)) => {
                checks.push(Check::passed(format!("{} is {}", target.host, address.ip())));
            }
            Ok(None) | Err(_) => {
                let hint = "see the name, and /etc/resolv.conf of this machine";
                return vec![Check::failed(format!("DNS has no address for {}", target.host), hint)];
            }
        }
    }
    match egress.connect_within(target, None, PATIENCE).await {
        Ok(stream) => {
            checks.push(Check::passed(format!("{target} is reached{through}")));
            let time = timeout(TIME, time_at(stream, &target.host)).await;
            let time = time.ok().and_then(Result::ok);
            checks.extend(time.map(|theirs| apart(&target.to_string(), theirs, clock::now())));
        }
        Err(error) => checks.push(Check::failed(
            format!("{target} is not reached: {}", system(&error)),
            "see whether a program listens there, and whether firewalls let the port through (docs/ports.md)",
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
        // It tells no time.
        let hangs_up = std::thread::spawn(move || drop(door.accept()));
        let found = groups(&[address], std::slice::from_ref(&target), false).await;
        assert_eq!(results(found), [Outcome::Failed, Outcome::Passed]);
        hangs_up.join().unwrap();
        drop(taken);
        assert_eq!(results(groups(&[address], &[target], false).await), [Outcome::Passed, Outcome::Failed]);
    }
}
