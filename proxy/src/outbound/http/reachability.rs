//! Finds out whether the destination of an HTTP/2 client has a server: the dialled service, or any backend of its routes.

use super::HttpClient;
use super::selector::{RequestBackend, ServiceSelector};
use crate::config::snapshot::OutboundPort;
use futures::future::{BoxFuture, select_ok};
use sealane_balance::{Outage, PortHealth};
use sealane_http::http2::{ClientPools, Reachability};
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A destination with more backends is not probed, and counts as reachable.
const MAX_PROBED_BACKENDS: usize = 16;
/// How long a failed call waits to learn whether the other backends are unreachable too.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval of the probes that keep an outage in the proxy's failure reports while its clients back off.
const OUTAGE_PROBE_INTERVAL: Duration = Duration::from_secs(8);
/// An outage is forgotten after this time without a client. It exceeds gRPC's longest backoff.
const OUTAGE_TTL_MS: u64 = 180_000;

impl HttpClient<'_> {
    /// The dialled port and the distinct backends that can get its requests; `None` if there are none, or too many.
    fn backends(&self) -> Option<(Arc<OutboundPort>, Vec<RequestBackend>)> {
        let snapshot = self.context.current.load();
        let dialled = snapshot.resolve(self.destination?)?;
        let port = Arc::clone(&dialled.port);
        let Some((routing, matcher)) = port.routing.as_ref().and_then(|to| Some((to, to.matcher.as_ref()?)))
        else {
            return Some((port, vec![RequestBackend::new(dialled)?]));
        };
        let mut backends = Vec::<RequestBackend>::new();
        let weighted =
            matcher.routes().rules.iter().flat_map(|rule| &rule.backends).filter(|to| to.weight > 0);
        for resolved in weighted.filter_map(|to| snapshot.resolve_backend(&**routing, &to.backend).ok()) {
            if !backends.iter().any(|other| Arc::ptr_eq(&other.port, &resolved.port)) {
                backends.extend(RequestBackend::new(resolved));
            }
            if backends.len() > MAX_PROBED_BACKENDS {
                return None;
            }
        }
        (!backends.is_empty()).then_some((port, backends))
    }

    /// Whether no backend accepts a connection.
    async fn all_refuse(&self, backends: Vec<RequestBackend>, pools: &ClientPools) -> bool {
        let connect = move |backend| {
            let mut selector = ServiceSelector::new(self, None);
            selector.set_backend(Some(backend), Default::default());
            Box::pin(async move {
                // The client learns of a denial or a limit from the response to its request.
                let error = pools.preconnect(selector).await.err();
                error.filter(|error| error.kind().means_no_server()).map_or(Ok(()), Err)
            })
        };
        select_ok(backends.into_iter().map(connect)).await.is_err()
    }

    /// Records that this client finds no server. The first such client starts the outage's probes.
    fn record_outage(&self, health: &Arc<PortHealth>) {
        let (mut outage, now) = (health.outage(), now_ms());
        if let Some(outage) = &mut *outage {
            return outage.last_client_ms = now;
        }
        *outage = Some(Outage { began_ms: now, last_client_ms: now });
        tracing::warn!(service = %self.service, "no endpoint accepts HTTP/2 connections, so those of gRPC clients are closed; `sealane status` names the cause");
        let HttpClient { context, from, destination, service, metrics, delegated, test } = self.clone();
        let (context, destination, health) = (Arc::clone(context), destination.cloned(), Arc::clone(health));
        tokio::spawn(async move {
            let client = HttpClient {
                context: &context,
                from,
                destination: destination.as_ref(),
                service,
                metrics,
                delegated,
                test,
            };
            client.probe_during_outage(&health, now).await;
        });
    }

    fn end_outage(&self, health: &PortHealth) {
        if health.outage().take().is_some() {
            tracing::info!(service = %self.service, "gRPC clients can connect again");
        }
    }

    async fn probe_during_outage(&self, health: &PortHealth, began_ms: u64) {
        loop {
            sleep(OUTAGE_PROBE_INTERVAL).await;
            health.outage().take_if(|outage| now_ms() > outage.last_client_ms + OUTAGE_TTL_MS);
            if health.outage().is_none_or(|outage| outage.began_ms != began_ms) {
                return;
            }
            if let Some((_, backends)) = self.backends()
                && !self.all_refuse(backends, &ClientPools::isolated(self.limits())).await
            {
                return self.end_outage(health);
            }
        }
    }
}

impl Reachability for HttpClient<'_> {
    fn is_in_doubt(&self) -> bool {
        self.backends().is_some_and(|(port, backends)| {
            port.health.outage().is_some() || backends.iter().all(|backend| backend.port.choices.is_empty())
        })
    }

    fn is_unreachable<'a>(&'a self, pools: &'a ClientPools) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some((port, backends)) = self.backends() else { return false };
            let is_unreachable = self.all_refuse(backends, pools).await;
            match is_unreachable {
                true => self.record_outage(&port.health),
                false => self.end_outage(&port.health),
            }
            is_unreachable
        })
    }

    fn confirm_unreachable<'a>(&'a self, pools: &'a ClientPools) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            if let Some((port, _)) = self.backends().filter(|(_, backends)| backends.len() == 1) {
                self.record_outage(&port.health);
                return true;
            }
            timeout(CONFIRMATION_TIMEOUT, self.is_unreachable(pools)).await.unwrap_or(false)
        })
    }
}
