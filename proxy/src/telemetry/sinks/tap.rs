//! Taps: each keeps the matching requests of one service until the agent fetches them.

use super::CompletedRequest;
use sealane_core::diagnostics::summary::{ConnectionSide, truncate_text};
use sealane_core::name::ServiceKey;
use sealane_proto::WireEnum;
use sealane_proto::summary::v1::{Tap, TapEvent, TapEvents};
use sealane_trust::clock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A tap ends unless it is fetched again within this time.
const TAP_TTL: Duration = Duration::from_secs(5);
const MAX_TAPS: usize = 8;
/// The most events between two fetches. They fit into one answer.
const MAX_EVENTS: usize = 25;

#[derive(Debug, thiserror::Error)]
#[error("a proxy serves at most {MAX_TAPS} taps at a time")]
pub(crate) struct TooManyTaps;

#[derive(Debug)]
struct ActiveTap {
    service: ServiceKey,
    filter: Tap,
    expires: Instant,
    seen: TapEvents,
}

#[derive(Debug, Default)]
pub(super) struct TapRegistry {
    is_active: AtomicBool,
    taps: Mutex<Vec<ActiveTap>>,
}

impl TapRegistry {
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// The taps that have not expired.
    fn lock(&self) -> MutexGuard<'_, Vec<ActiveTap>> {
        let (mut taps, now) = (self.taps.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        taps.retain(|tap| tap.expires > now);
        self.is_active.store(!taps.is_empty(), Ordering::Relaxed);
        taps
    }

    pub(super) fn poll(&self, service: ServiceKey, filter: Tap) -> Result<TapEvents, TooManyTaps> {
        let mut taps = self.lock();
        let earlier = taps.iter().position(|tap| tap.filter.id == filter.id).map(|at| taps.swap_remove(at));
        if taps.len() >= MAX_TAPS {
            return Err(TooManyTaps);
        }
        taps.push(ActiveTap {
            service,
            filter,
            expires: Instant::now() + TAP_TTL,
            seen: TapEvents::default(),
        });
        self.is_active.store(true, Ordering::Relaxed);
        Ok(earlier.map(|tap| tap.seen).unwrap_or_default())
    }

    /// Offers a request of a proxy in `cluster` to each tap.
    pub(super) fn record(&self, cluster: &str, request: &CompletedRequest) {
        if !self.is_active() {
            return;
        }
        for tap in self.lock().iter_mut().filter(|tap| tap.matches(cluster, request)) {
            match tap.seen.events.len() {
                MAX_EVENTS.. => tap.seen.dropped += 1,
                _ => tap.seen.events.push(event(cluster, request)),
            }
        }
    }
}

/// The calling cluster, the calling workload and the called cluster. A sidecar leaves its own workload to the agent.
fn ends<'a>(cluster: &'a str, request: &'a CompletedRequest) -> [&'a str; 3] {
    match request.edge.side {
        ConnectionSide::Calling => [cluster, &request.edge.workload, request.peer_cluster()],
        ConnectionSide::Called => [request.peer_cluster(), &request.edge.peer_workload, cluster],
    }
}

impl ActiveTap {
    fn matches(&self, cluster: &str, request: &CompletedRequest) -> bool {
        let (CompletedRequest { detail, edge, status, .. }, filter) = (request, &self.filter);
        let wanted = [&filter.from_cluster, &filter.from_workload, &filter.to_cluster];
        // What a proxy does not know passes. So a failed connection, which has no method, explains the requests beside it.
        let is_among = |(wanted, own): (&String, &str)| wanted.is_empty() || own.is_empty() || wanted == own;
        // A plaintext caller has no identity, so it is never the wanted one.
        let is_anonymous = edge.side == ConnectionSide::Called && !edge.is_encrypted;
        let is_request = || {
            (filter.method.is_empty() || filter.method == detail.method)
                && detail.path.starts_with(&filter.path_prefix)
                && filter.status.is_none_or(|wanted| wanted == u32::from(status.http))
        };
        (edge.service == self.service || edge.backend == self.service)
            && wanted.into_iter().zip(ends(cluster, request)).all(is_among)
            && (!is_anonymous || filter.from_cluster.is_empty() && filter.from_workload.is_empty())
            && (!filter.failures_only || request.is_failure())
            && (filter.outcome == 0 || filter.outcome == status.class().to_number())
            && (!filter.audited_only || !detail.audit.is_empty())
            && (detail.method.is_empty() || is_request())
    }
}

fn event(cluster: &str, request: &CompletedRequest) -> TapEvent {
    let CompletedRequest { detail, edge, address, status, duration } = request;
    let [from_cluster, from_workload, to_cluster] = ends(cluster, request).map(str::to_owned);
    TapEvent {
        at_ms: clock::now().0,
        side: edge.side.to_number(),
        proxy: String::new(),
        from_cluster,
        from_workload,
        to_cluster,
        backend: edge.backend.to_string(),
        route: edge.route.clone(),
        address: address.clone(),
        method: detail.method.clone(),
        path: truncate_text(&detail.path),
        status: status.http.into(),
        grpc_status: status.grpc.map(u32::from),
        duration_us: u64::try_from(duration.as_micros()).unwrap_or(u64::MAX),
        retries: u32::try_from(detail.retried.len()).unwrap_or(u32::MAX),
        reason: truncate_text(&detail.reason),
        encrypted: edge.is_encrypted,
        outcome: status.class().to_number(),
        endpoint: detail.endpoint.clone(),
        audit: truncate_text(&detail.audit),
        client: detail.client(),
        host: detail.host().to_owned(),
    }
}
