//! The JSON form of the connection log.

use super::{ConnectionRecord, lock};
use crate::telemetry::metrics::ConnectionPath;
use serde::Serialize;

/// One record in the response of the admin endpoint `/connections`.
#[derive(Debug, Serialize)]
pub(crate) struct ConnectionDump {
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

impl ConnectionDump {
    pub(super) fn of(entry: &ConnectionRecord) -> Self {
        let info = lock(&entry.info).clone();
        let (bytes_sent, bytes_received) = entry.traffic.totals();
        ConnectionDump {
            number: entry.number,
            direction: entry.direction.as_str(),
            from: entry.from.to_string(),
            service: info.service.map(|s| s.to_string()),
            sni: info.sni,
            local_identity: info.local.map(|s| s.to_string()),
            peer_identity: info.peer.map(|s| s.to_string()),
            peer_cluster: info.cluster.map(|cluster| cluster.to_string()),
            path: info.route.unwrap_or(ConnectionPath::None).as_str(),
            upstream: info.upstream,
            bytes_sent,
            bytes_received,
            started_ms: entry.started.0,
            ended_ms: info.end.as_ref().map(|e| e.2.0),
            result: info.end.as_ref().map_or("active", |e| e.0.as_str()),
            reason: info.end.map(|e| e.1).filter(|r| !r.is_empty()),
        }
    }
}
