//! Finds out whether the destination of an HTTP/2 client has a server: the dialled service, or any backend of its routes.

use super::HttpClient;
use super::selector::{RequestBackend, ServiceSelector};
use crate::config::snapshot::OutboundPort;
use futures::future::{BoxFuture, select_ok};
use sealane_http::http2::{ClientPools, Reachability};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A destination with more backends is not probed, and counts as reachable.
const MAX_PROBED_BACKENDS: usize = 16;
/// How long a failed call waits to learn whether the other backends are unreachable too.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

impl HttpClient<'_> {
    /// The dialled port and the distinct backends that can get its requests; `None` if there are none, or too many.
    fn backends(&self) -> Option<(Arc<OutboundPort>, Vec<RequestBackend>)> {
        let snapshot = self.context.current.load();
        let dialled = snapshot.resolve(self.destination)?;
        let port = Arc::clone(&dialled.port);
        let Some((routing, matcher)) = port.routing.as_ref().and_then(|to| Some((to, to.matcher.as_ref()?)))
        else {
            return Some((port, vec![RequestBackend::new(dialled)?]));
        };
        let mut backends = Vec::<RequestBackend>::new();
        let weighted =
            matcher.routes().rules.iter().flat_map(|rule| &rule.backends).filter(|to| to.weight > 0);
        for resolved in weighted.filter_map(|to| snapshot.resolve_backend(routing, &to.backend).ok()) {
            if !backends.iter().any(|other| Arc::ptr_eq(&other.port, &resolved.port)) {
                backends.extend(RequestBackend::new(resolved));
            }
            if backends.len() > MAX_PROBED_BACKENDS {
                return None;
            }
        }
        (!backends.is_empty()).then_some((port, backends))
    }

    /// Stores and returns `is_unreachable`, and logs a change.
    fn record_reachability(&self, port: &OutboundPort, is_unreachable: bool) -> bool {
        let (service, destination) = (&self.service, self.destination);
        match (port.health.set_unreachable(is_unreachable), is_unreachable) {
            (false, true) => {
                tracing::warn!(%service, %destination, "no endpoint accepts HTTP/2 connections, so those of gRPC clients are closed; `sealane status` names the cause");
            }
            (true, false) => tracing::info!(%service, %destination, "gRPC clients can connect again"),
            _ => {}
        }
        is_unreachable
    }
}

impl Reachability for HttpClient<'_> {
    fn is_in_doubt(&self) -> bool {
        self.backends().is_some_and(|(port, backends)| {
            port.health.is_unreachable() || backends.iter().all(|backend| backend.port.choices.is_empty())
        })
    }

    fn is_unreachable<'a>(&'a self, pools: &'a ClientPools) -> BoxFuture<'a, bool> {
        let connect = move |backend| {
            let mut selector = ServiceSelector::new(self, None);
            selector.set_backend(Some(backend), Default::default());
            Box::pin(async move {
                // The client learns of a denial or a limit from the response to its request.
                let error = pools.preconnect(selector).await.err();
                error.filter(|error| error.kind().means_no_server()).map_or(Ok(()), Err)
            })
        };
        Box::pin(async move {
            let Some((port, backends)) = self.backends() else { return false };
            let error = select_ok(backends.into_iter().map(connect)).await.err();
            self.record_reachability(&port, error.is_some())
        })
    }

    fn confirm_unreachable<'a>(&'a self, pools: &'a ClientPools) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            match self.backends() {
                Some((port, backends)) if backends.len() == 1 => self.record_reachability(&port, true),
                _ => timeout(CONFIRMATION_TIMEOUT, self.is_unreachable(pools)).await.unwrap_or(false),
            }
        })
    }
}
