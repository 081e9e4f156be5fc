//! The health endpoint of an ingress. It has its own listener, because load balancers reach it from outside the cluster.

use super::{ProxyAdminState, ProxyHeader, serve_routes, text};
use crate::ingress::health::{self, Unhealthy};
use crate::outbound::probe;
use bytes::Bytes;
use http::{Method, Response, StatusCode, Uri};
use http_body_util::Full;
use sealane_ingress::hostname::HostPattern;
use sealane_runtime::monotonic_clock::now_ms;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Serves `/healthz` forever, also while the proxy starts and drains.
pub(crate) async fn serve(state: Arc<ProxyAdminState>, listener: TcpListener) {
    serve_routes(state, listener, ProxyHeader::Optional, |state, _, method, uri| answer(state, method, uri))
        .await;
}

fn answer(state: &ProxyAdminState, method: &Method, uri: &Uri) -> Response<Full<Bytes>> {
    if uri.path() != "/healthz" {
        return text(StatusCode::NOT_FOUND, "not found; the only route is /healthz\n");
    }
    if !matches!(*method, Method::GET | Method::HEAD) {
        return text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed\n");
    }
    let host = uri.query().and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("host=")));
    match host.map(HostPattern::parse).transpose().map(|host| check(state, host.as_ref())) {
        Ok(Ok(())) => text(StatusCode::OK, "ok\n"),
        Ok(Err(why)) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        Err(invalid) => text(StatusCode::BAD_REQUEST, format!("host {invalid}\n")),
    }
}

fn check(state: &ProxyAdminState, host: Option<&HostPattern>) -> Result<(), Unhealthy> {
    let context = state.context.get().filter(|_| state.ready().is_ok()).ok_or(Unhealthy::NotReady)?;
    let unbound_ports = context.current.bind_status.borrow().unbound.clone();
    let mut result = health::check(&context.current.load(), &unbound_ports, host, now_ms());
    // A withdrawn Gateway gets no request that could show a recovery.
    if let Err(Unhealthy::NoEndpoint { half_open }) = &mut result {
        probe::start_sample(context, half_open);
    }
    result
}
