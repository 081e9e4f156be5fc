//! HTTP handling at the called proxy, on the application ports with the identity header, an access rule with methods or
//! paths, or a rate limit.
//!
//! Callers never share a connection to the application. An HTTP/1 caller has exactly one, and ends with it, so the calling
//! proxy sees the application's close as on any other port. The connection log and the byte counts record the caller's
//! connection, as on any other port.
//!
//! Invariant: on these ports the application gets only parsed requests, and the data that follows an upgrade that it accepted.
//! The exceptions are a port that only an audit policy names, and the TLS connection of an HTTPS probe.

mod caller;
mod dispatch;
mod enforcer;
mod filters;
mod selector;
mod upstream;

use super::audited_requests::AuditedRequests;
use super::observe::ObservedStream;
use super::port_policy::{PolicyScope, PortPolicy, service_of_port};
use crate::config::snapshot::Backend;
use crate::connections::{ConnectionGuard, RevocationReason};
use crate::context::ProxyContext;
use crate::io::linger::reset_on_drop;
use crate::io::plaintext::PlaintextStream;
use crate::io::poll_on_wake::until;
use crate::io::relay::final_flush::CloseKind;
use crate::io::relay::wait_client_reset;
use crate::io::tcp_stream::PeerStream;
use crate::listen::plaintext_upstream::PlaintextUpstream;
use crate::supervisor::ProbeProtocol;
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::metrics::{ConnectionPath, ConnectionResult};
use crate::telemetry::reject_reason::RejectReason;
use crate::tls::error_text;
use caller::CallerStream;
use dispatch::{InboundClient, InboundDispatch};
use enforcer::PolicyEnforcer;
use filters::inbound_filters;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_http::http1::ConnectionEnd;
use sealane_http::{ClientProtocol, UpstreamStream, http1, http2, read_protocol};
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// A draining proxy closes a connection that has been idle for this long. It exceeds the idle timeout of the callers' HTTP/1
/// pools, so that the close meets no request.
const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason in the connection log for a caller that does not speak HTTP.
const NOT_HTTP_MESSAGE: &str = "the port accepts only HTTP, because of the identity header, an access rule or a rate \
     limit, but the caller sent other bytes";

/// Serves one caller connection as HTTP.
pub(super) struct HttpHandler {
    context: Arc<ProxyContext>,
    application: SocketAddr,
    client: InboundClient,
}

/// How the requests of a connection ended.
enum RequestsEnd {
    Close,
    /// The connection is reset for this reason.
    Reset(ResetReason),
    NotHttp,
    Upgrade(Box<dyn UpstreamStream>),
}

/// Why a caller's connection is reset.
#[derive(Debug, thiserror::Error)]
enum ResetReason {
    #[error("no request arrived: {}", error_text(.0))]
    NoRequest(io::Error),
    #[error("the connection to the caller broke: {}", error_text(.0))]
    CallerBroken(io::Error),
    #[error("the caller's HTTP/2 connection broke: {0}")]
    Http2Broken(h2::Error),
    #[error("the application's connection broke: {}", error_text(.0))]
    ApplicationBroken(io::Error),
    #[error("an HTTP exchange was cut short")]
    ExchangeAborted,
    #[error("the upgraded connection broke: {}", error_text(.0))]
    TunnelBroken(io::Error),
    #[error("{}", RevocationReason::AccessDenied.message())]
    TunnelDenied,
}

impl HttpHandler {
    /// The handler for a connection to this application; `None` if its port is opaque TCP. `backend` is `None` for a
    /// plaintext caller. Other callers must be in the connection's record.
    pub(super) fn of(
        context: &Arc<ProxyContext>,
        connection: &ConnectionGuard,
        application: SocketAddr,
        backend: Option<&Backend>,
    ) -> Option<Box<Self>> {
        let mut enforcer = None;
        // Decide under the record's lock: a later change of the configuration then finds the opaque connection.
        connection.update(|info| {
            let (snapshot, port) = (context.current.load(), application.port());
            let scope = PolicyScope::of(info.is_local, info.service.as_ref());
            let access = info.access.get_or_insert_with(|| Arc::clone(&snapshot.own_access)).table();
            let last_known = backend.and_then(|backend| backend.rate_limit.as_ref());
            let policy =
                PortPolicy { access, rate_limit: scope.rate_limit(&snapshot, application, last_known) };
            if policy.needs_http(port) || context.identity_header_ports.contains(&port) {
                enforcer =
                    Some(PolicyEnforcer::new(context, info, connection.source().ip(), application, policy));
            } else {
                info.opaque_to = Some(application);
            }
        });
        let client = InboundClient::new(context, connection.source().ip(), application, enforcer?);
        Some(Box::new(HttpHandler { context: Arc::clone(context), application, client }))
    }

    /// The handler for a probe, which only removes the identity header; `None` if the port does not have that header.
    pub(super) fn for_probe(
        context: &Arc<ProxyContext>,
        from: IpAddr,
        application: SocketAddr,
        protocol: ProbeProtocol,
    ) -> Option<Box<Self>> {
        context.identity_header_ports.contains(&application.port()).then(|| {
            let enforcer = PolicyEnforcer::for_probe(context, from, application, protocol);
            let client = InboundClient::new(context, from, application, enforcer);
            Box::new(HttpHandler { context: Arc::clone(context), application, client })
        })
    }

    /// The requests of this connection that audit policies would refuse.
    pub(super) fn audited_requests(&self) -> Arc<AuditedRequests> {
        Arc::clone(&self.client.enforcer.audited)
    }

    /// Serves a captured plaintext caller.
    pub(super) async fn serve_plaintext(&self, stream: TcpStream, connection: ConnectionGuard) {
        connection.update(|info| {
            info.upstream = Some(self.application.to_string());
            info.route = Some(ConnectionPath::Direct);
        });
        // Make a close send a reset until the connection ends cleanly. This also covers the end of a drain.
        reset_on_drop(&stream);
        match until(self.client.connector.dialer.connect(self.application), wait_client_reset(&stream)).await
        {
            Ok(Ok(dialled)) => {
                let no_cluster = CancellationToken::new();
                let service = service_of_port(&self.context.current.load(), self.application.port());
                let service = service.filter(|_| self.client.enforcer.probe.is_none());
                let mut stream = PlaintextStream::new(stream);
                let stream = &mut ObservedStream::new(
                    &mut stream,
                    &connection,
                    self.application,
                    service.as_ref(),
                    Some(self.audited_requests()),
                );
                self.serve(stream, dialled, &no_cluster, connection).await;
            }
            Ok(Err(error)) => connection.end(ConnectionResult::Failed, error_text(&error)),
            Err(why) => connection.end(ConnectionResult::Failed, why),
        }
    }

    /// Serves an authorized caller, and records the end of its connection. The first request uses the `dialled` connection to
    /// the application.
    pub(super) async fn serve(
        &self,
        stream: &mut impl PeerStream,
        dialled: TcpStream,
        cluster_removed: &CancellationToken,
        connection: ConnectionGuard,
    ) {
        let client = &self.client;
        let caller = CallerStream::new(stream, connection.traffic(), client.enforcer.identity().is_none());
        let serving = async {
            let end = caller.supervise(self.forward(&caller, client, dialled)).await;
            let end = end.unwrap_or_else(|error| RequestsEnd::Reset(ResetReason::CallerBroken(error)));
            let is_complete = matches!(end, RequestsEnd::Close);
            caller.close(if is_complete { CloseKind::Graceful } else { CloseKind::Aborted }).await;
            end
        };
        let ended = until(serving, connection.wait_revoked(cluster_removed)).await;
        match (ended, client.connector.failure()) {
            (Err(revocation), _) => {
                let (why, reason) = (revocation.message(), revocation.failure_reason());
                stream.abort();
                connection.fail(ConnectionResult::Failed, why, &[ConnectFailure::new(reason, why)]);
            }
            (Ok(RequestsEnd::NotHttp), _) => {
                self.context.metrics.rejected(RejectReason::NotHttp);
                let failure = ConnectFailure::new(CallFailureReason::NotAllowed, NOT_HTTP_MESSAGE);
                connection.fail(ConnectionResult::Refused, NOT_HTTP_MESSAGE, &[failure]);
            }
            (Ok(_), Some(failure)) => {
                connection.fail(ConnectionResult::Failed, &failure.message, std::slice::from_ref(failure));
            }
            (Ok(RequestsEnd::Reset(why)), None) => connection.end(ConnectionResult::Failed, why.to_string()),
            (Ok(_), None) => connection.end(ConnectionResult::Closed, ""),
        }
    }

    /// Forwards the requests, and then the data of an upgraded connection.
    async fn forward<S: PeerStream>(
        &self,
        mut caller: &CallerStream<'_, S>,
        client: &InboundClient,
        dialled: TcpStream,
    ) -> RequestsEnd {
        let requests = self.forward_requests(caller, client, dialled);
        match until(requests, self.wait_drained(caller, client)).await.unwrap_or(RequestsEnd::Close) {
            RequestsEnd::Upgrade(mut upstream) => {
                let denied = client.enforcer.wait_tunnel_denied(client.enforcer.take_upgrade());
                match until(copy_bidirectional(&mut upstream, &mut caller), denied).await {
                    Ok(Ok(_)) => RequestsEnd::Close,
                    Err(()) => RequestsEnd::Reset(ResetReason::TunnelDenied),
                    Ok(Err(error)) => RequestsEnd::Reset(ResetReason::TunnelBroken(error)),
                }
            }
            end => end,
        }
    }

    async fn forward_requests<S: PeerStream>(
        &self,
        mut caller: &CallerStream<'_, S>,
        client: &InboundClient,
        dialled: TcpStream,
    ) -> RequestsEnd {
        let (protocol, first_bytes) = match until(read_protocol(&mut caller), wait_closed(&dialled)).await {
            Ok(Ok(detected)) => detected,
            Ok(Err(error)) => {
                return RequestsEnd::Reset(ResetReason::NoRequest(error));
            }
            // The application's timeout for a silent client applies to the caller too.
            Err(()) => return RequestsEnd::Close,
        };
        let (limits, dispatch) = (client.limits(), || InboundDispatch::new(client));
        let filters = || inbound_filters(&client.enforcer);
        match protocol {
            ClientProtocol::Opaque if first_bytes.is_empty() => RequestsEnd::Close,
            ClientProtocol::Opaque if !client.allows_opaque(&first_bytes) => RequestsEnd::NotHttp,
            ClientProtocol::Opaque => {
                let mut application = Box::new(PlaintextUpstream::new(dialled, None));
                match application.write_all(&first_bytes).await {
                    Ok(()) => RequestsEnd::Upgrade(application),
                    Err(error) => RequestsEnd::Reset(ResetReason::ApplicationBroken(error)),
                }
            }
            ClientProtocol::Http1 => {
                let application = Box::new(PlaintextUpstream::new(dialled, None));
                match http1::serve_pinned(&mut caller, first_bytes, limits, application, filters, dispatch)
                    .await
                {
                    ConnectionEnd::Close => RequestsEnd::Close,
                    ConnectionEnd::Reset => RequestsEnd::Reset(ResetReason::ExchangeAborted),
                    ConnectionEnd::Upgrade(upstream) => RequestsEnd::Upgrade(upstream),
                }
            }
            ClientProtocol::Http2 => {
                client.connector.set_dialled(dialled);
                match Box::pin(http2::serve(&mut caller, first_bytes, limits, filters, dispatch)).await {
                    Err(error) if error.is_io() => RequestsEnd::Reset(ResetReason::Http2Broken(error)),
                    // After a protocol error, a reset could destroy the GOAWAY frame that explains it.
                    Ok(()) | Err(_) => RequestsEnd::Close,
                }
            }
        }
    }

    /// Waits until the proxy drains and the connection is idle.
    async fn wait_drained<S: PeerStream>(&self, caller: &CallerStream<'_, S>, client: &InboundClient) {
        self.context.connections.drain.wait_draining().await;
        loop {
            let transferred = caller.transferred();
            sleep(DRAIN_IDLE_TIMEOUT).await;
            if client.is_idle() && caller.transferred() == transferred {
                return;
            }
        }
    }
}

/// Waits until the application closes an unused connection. Data is no close: an HTTP/2 server sends its settings first.
async fn wait_closed(application: &TcpStream) {
    if let Ok(1..) = application.peek(&mut [0]).await {
        pending::<()>().await;
    }
}
