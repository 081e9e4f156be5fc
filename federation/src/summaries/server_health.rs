//! A server's report on its own health.

use super::refusals;
use crate::identity::pki::ServerPki;
use sealane_core::time::Millis;
use sealane_diagnostics::problem::{ClientRefusal, ServerHealthReport, ServerLoad};
use sealane_federation_consensus::status::RaftStatus;
use sealane_proto::servers::v1 as pb;
use sealane_runtime::disk::DiskSpace;
use sealane_trust::clock;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for reading the disk usage. A hanging disk must not block responses.
const STATVFS_TIMEOUT: Duration = Duration::from_millis(100);

/// How far one clock is ahead of another, in milliseconds.
pub(super) fn clock_offset_ms(clock: Millis, of: Millis) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(clock.since(of)) - signed(of.since(clock))
}

/// Builds this server's health report.
pub(super) fn local_health(
    raft: &RaftStatus,
    pki: &ServerPki,
    clock_ms: Option<i64>,
    disk: DiskSpace,
    ui_error: Option<String>,
    refusals: Vec<ClientRefusal>,
    waiting_agents: usize,
) -> ServerHealthReport {
    ServerHealthReport {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        clock_ms,
        disk_free: disk.free,
        disk_size: disk.size,
        disk_full: raft.disk_full.clone(),
        certificate: pki.identity.current().not_after,
        issuer: pki.issuer.not_after(),
        stalled: raft.is_stalled(),
        certificate_ttl_ms: clock::millis(pki.ttl),
        ui_error,
        rotating_since: pki.lineage.rotating_since(),
        refusals,
        load: ServerLoad { waiting_agents, commit_index: raft.commit, applied_index: Some(raft.applied) },
    }
}

pub(super) fn to_wire(health: ServerHealthReport) -> pb::ServerHealth {
    pb::ServerHealth {
        version: health.version,
        clock_ms: health.clock_ms,
        disk_free: health.disk_free,
        disk_size: health.disk_size,
        disk_full: health.disk_full.unwrap_or_default(),
        certificate_not_after_ms: health.certificate.0,
        issuer_not_after_ms: health.issuer.0,
        stalled: health.stalled,
        certificate_ttl_ms: health.certificate_ttl_ms,
        pages_closed: health.ui_error.unwrap_or_default(),
        rotating_since_ms: health.rotating_since.map(|since| since.0),
        refusals: health.refusals.into_iter().map(refusals::to_wire).collect(),
        waiting_agents: u32::try_from(health.load.waiting_agents).unwrap_or(u32::MAX),
        commit_index: health.load.commit_index,
        applied_index: health.load.applied_index,
    }
}

pub(super) fn from_wire(health: pb::ServerHealth) -> ServerHealthReport {
    ServerHealthReport {
        version: health.version,
        clock_ms: health.clock_ms,
        disk_free: health.disk_free,
        disk_size: health.disk_size,
        disk_full: Some(health.disk_full).filter(|why| !why.is_empty()),
        certificate: Millis(health.certificate_not_after_ms),
        issuer: Millis(health.issuer_not_after_ms),
        stalled: health.stalled,
        certificate_ttl_ms: health.certificate_ttl_ms,
        ui_error: Some(health.pages_closed).filter(|why| !why.is_empty()),
        rotating_since: health.rotating_since_ms.map(Millis),
        refusals: health.refusals.into_iter().filter_map(refusals::from_wire).collect(),
        load: ServerLoad {
            waiting_agents: health.waiting_agents as usize,
            commit_index: health.commit_index,
            applied_index: health.applied_index,
        },
    }
}

/// Polls the usage of the log's disk, on one thread at a time.
#[derive(Debug, Clone)]
pub(super) struct DiskMonitor(Arc<DiskMonitorState>);

#[derive(Debug)]
struct DiskMonitorState {
    path: PathBuf,
    last: Mutex<DiskSpace>,
    polling: AtomicBool,
}

impl DiskMonitor {
    /// Monitors the disk that holds `path`.
    pub(super) fn of(path: PathBuf) -> Self {
        DiskMonitor(Arc::new(DiskMonitorState {
            path,
            last: Mutex::default(),
            polling: AtomicBool::new(false),
        }))
    }

    /// The current disk space, or the last known value if the poll is slow.
    pub(super) async fn space(&self) -> DiskSpace {
        if !self.0.polling.swap(true, Ordering::AcqRel) {
            let disk = self.0.clone();
            let poll = tokio::task::spawn_blocking(move || disk.poll());
            // After a timeout the disk poll continues in the background, and its result serves the next caller.
            let _ = timeout(STATVFS_TIMEOUT, poll).await;
        }
        *self.0.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DiskMonitorState {
    fn poll(&self) {
        match DiskSpace::of(&self.path) {
            Ok(space) => *self.last.lock().unwrap_or_else(PoisonError::into_inner) = space,
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "cannot read the disk usage");
            }
        }
        self.polling.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_of_clocks_has_a_sign() {
        assert_eq!(clock_offset_ms(Millis(5_000), Millis(3_000)), 2_000);
        assert_eq!(clock_offset_ms(Millis(3_000), Millis(5_000)), -2_000);
        assert_eq!(clock_offset_ms(Millis(u64::MAX), Millis(0)), i64::MAX);
    }

    #[test]
    fn server_health_round_trips() {
        let health = ServerHealthReport {
            version: "1.2.3".to_owned(),
            clock_ms: Some(-7),
            disk_free: 1,
            disk_size: 2,
            disk_full: Some("it waits".to_owned()),
            certificate: Millis(3),
            issuer: Millis(4),
            stalled: true,
            certificate_ttl_ms: 5,
            ui_error: Some("no key".to_owned()),
            rotating_since: Some(Millis(6)),
            refusals: Vec::new(),
            load: ServerLoad { waiting_agents: 7, commit_index: 9, applied_index: Some(8) },
        };
        assert_eq!(from_wire(to_wire(health.clone())), health);
        let well = ServerHealthReport { disk_full: None, ui_error: None, ..health };
        assert_eq!(from_wire(to_wire(well.clone())), well);
    }

    #[tokio::test]
    async fn a_disk_has_a_size_and_one_that_is_not_there_has_none() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskMonitor::of(dir.path().to_owned()).space().await;
        assert!(space.size > 0 && space.free <= space.size, "{space:?}");
        assert_eq!(DiskMonitor::of(dir.path().join("none")).space().await, DiskSpace::default());
    }
}
