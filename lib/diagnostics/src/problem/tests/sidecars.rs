//! Tests of problems with missing, bypassed or disconnected sidecars.

use super::*;
use sealane_core::diagnostics::summary::{SidecarFault, SidecarFaultKind};

fn fault(pod: &str, kind: SidecarFaultKind, reason: &str) -> SidecarFault {
    SidecarFault { pod: pod.to_owned(), kind, reason: reason.to_owned() }
}

#[test]
fn each_sidecar_fault_names_its_pod_once() {
    let mut bench = DiagnosisFixture::shop();
    bench.summary("west").sidecar_faults = vec![
        fault("shop/a", SidecarFaultKind::Missing, "quota\nexceeded"),
        fault("shop/b", SidecarFaultKind::Bypassed, "same UID"),
        fault("shop/c", SidecarFaultKind::Disconnected, ""),
        fault("shop/lost", SidecarFaultKind::Disconnected, ""),
    ];
    bench.summary("west").proxies =
        vec![ProxySummary { disconnected_ms: Some(60_000), ..proxy(ProxyRole::Sidecar, "shop/lost") }];
    let pod = |pod: &str| AffectedObject::Pod(name("west"), pod.to_owned());
    let expected = [
        (Code::ProxyOutdated, pod("shop/lost")),
        (Code::SidecarMissing, pod("shop/a")),
        (Code::SidecarBypassed, pod("shop/b")),
        (Code::SidecarDisconnected, pod("shop/c")),
    ];
    assert_eq!(bench.codes(), expected);
    let message = "pod shop/a in west requests a sidecar but has none: quota\\nexceeded";
    assert_eq!(bench.problems()[1].message, message);
}

#[test]
fn a_degraded_worker_is_not_reported_as_missing() {
    let mut bench = DiagnosisFixture::shop();
    bench.summary("west").sidecar_faults =
        vec![fault("shop/*", SidecarFaultKind::WorkerDegraded, "slow probes")];
    assert_eq!(
        bench.codes(),
        [(Code::WorkerDegraded, AffectedObject::Pod(name("west"), "shop/*".to_owned()))]
    );
    assert!(bench.problems()[0].message.ends_with("lack a kernel feature: slow probes"));
}
