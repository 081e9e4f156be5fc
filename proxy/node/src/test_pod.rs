//! Runs a test again in a new network namespace, which has the addresses and routes of a pod but no way out.

use std::io::Write;
use std::process::Command;
use std::time::Duration;
use tokio::time::timeout;

const IN_NAMESPACE: &str = "SEALANE_TEST_IN_NAMESPACE";
const SETUP: &str =
    "ip link set lo up; ip link add pod type veth peer name node; ip link set pod up; ip link set node up
    ip address add 192.0.2.1/24 dev pod; ip address add 2001:db8::1/64 dev pod nodad
    ip route add default dev pod; ip -6 route add default dev pod; exec \"$@\"";

pub(crate) async fn in_pod(test: impl Future<Output = ()>) {
    in_namespaces("-rn", test).await;
}

/// Like [`in_pod`], without a user namespace, in which the kernel forbids rules that rewrite packets. It needs root.
pub(crate) async fn in_pod_of_host_user(test: impl Future<Output = ()>) {
    if rustix::process::geteuid().is_root() {
        return in_namespaces("-n", test).await;
    }
    assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "this test needs root, and CI skips nothing");
    writeln!(std::io::stderr(), "!!!! SKIPPED {}: it needs root", std::thread::current().name().unwrap())
        .unwrap();
}

async fn in_namespaces(unshare_flags: &str, test: impl Future<Output = ()>) {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        return timeout(Duration::from_secs(20), test).await.expect("every packet arrives");
    }
    let output = Command::new("unshare")
        .args([unshare_flags, "sh", "-ec", SETUP, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(IN_NAMESPACE, "1")
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains(" 1 passed"), "{text}");
}
