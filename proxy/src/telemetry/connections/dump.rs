//! The JSON form of the connection log.

use super::{Entry, lock};
use crate::telemetry::metrics::Route;
use serde::Serialize;

/// One record of `/connections`.
#[derive(Debug, Serialize)]
pub(crate) struct Shown {
    pub(super) number: u64,
    pub(super) direction: &'static str,
    from: String,
    service: Option<String>,
    sni: Option<String>,
    local_identity: Option<String>,
    peer_identity: Option<String>,
    peer_cluster: Option<String>,
    path: &'static str,
    upstream: Option<String>,
    pub(super) bytes_sent: u64,
    bytes_received: u64,
    started_ms: u64,
    ended_ms: Option<u64>,
    pub(super) result: &'static str,
    pub(super) reason: Option<String>,
}

impl Shown {
    pub(super) fn of(entry: &Entry) -> Self {
        let facts = lock(&entry.facts).clone();
        let (bytes_sent, bytes_received) = entry.traffic.so_far();
        Shown {
            number: entry.number,
            direction: entry.direction.as_str(),
            from: entry.from.to_string(),
            service: facts.service.map(|s| s.to_string()),
            sni: facts.sni,
            local_identity: facts.local.map(|s| s.to_string()),
            peer_identity: facts.peer.map(|s| s.to_string()),
            peer_cluster: facts.cluster.map(|cluster| cluster.to_string()),
            path: facts.route.unwrap_or(Route::None).as_str(),
            upstream: facts.upstream,
            bytes_sent,
            bytes_received,
            started_ms: entry.started.0,
            ended_ms: facts.end.as_ref().map(|e| e.2.0),
            result: facts.end.as_ref().map_or("active", |e| e.0.as_str()),
            reason: facts.end.map(|e| e.1).filter(|r| !r.is_empty()),
        }
    }
}
