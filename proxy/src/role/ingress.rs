//! The ingress role: accepts clients from outside the mesh at the listeners of a Gateway.
//!
//! The stages are: PROXY header, limits, ClientHello, listener, handshake, and then HTTP or a relay. Each stage reads the
//! latest snapshot, and none holds one while it waits for a client.

use crate::config::snapshot::ConfigSnapshot;
use crate::config::snapshot::ingress::{IngressSnapshot, PortProtocol};
use crate::context::ProxyContext;
use crate::ingress::http::{self, ClientTls, IngressClient};
use crate::ingress::tcp::TcpRelay;
use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::until;
use crate::io::tcp_stream::ServerStream;
use crate::listen::conn_limit::{
    ConnectionLimiter, ConnectionPermit, ConnectionQuota, LimitRejection, ListenerLimits,
};
use crate::listen::port_listeners::PortServer;
use crate::listen::proxy_protocol;
use crate::telemetry::reject_reason::RejectReason;
use crate::tls::client_hello::TlsAlert;
use crate::tls::public::ListenerTls;
use crate::tls::{self, read_hello};
use imbl::OrdMap;
use sealane_core::diagnostics::data_path::PeerRefusalReason;
use sealane_ingress::config::{ClientValidation, ListenerProtocol};
use sealane_runtime::mutex::lock;
use sealane_runtime::rate_limit::TokenBucket;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// `TCP_NOTSENT_LOWAT`. Without it, the kernel queues megabytes for each client that does not read, and charges them to the pod.
const NOTSENT_LOWAT_BYTES: u32 = 64 * 1024;
/// The rate of warnings about client certificates. Anyone can cause them.
const WARNINGS_PER_SECOND: f64 = 0.1;
const MAX_WARNING_BURST: f64 = 5.0;

/// Serves all ports of a Gateway, which share their limits.
pub(crate) struct IngressServer {
    context: Arc<ProxyContext>,
    limiter: Arc<ConnectionLimiter>,
    certificate_warnings: Mutex<TokenBucket>,
}

/// What the listener does with a connection.
enum Handler {
    /// The names are empty without TLS, where each request selects its listener.
    Http {
        server_name: String,
        listener: String,
        validation: Option<Arc<ClientValidation>>,
    },
    Relay(Box<TcpRelay>),
}

/// How a connection is served.
struct ListenerChoice {
    handler: Handler,
    tls: TlsMode,
}

enum TlsMode {
    /// The listener does not decrypt.
    Passthrough,
    Terminate(Arc<ListenerTls>),
    /// The listener terminates TLS, but has no usable certificate.
    NoCertificate,
}

/// A connection that is ready to be served.
struct Accepted {
    stream: AcceptedStream,
    handler: Handler,
}

enum AcceptedStream {
    /// A socket, with the bytes that were read from it.
    Socket(TcpStream, Vec<u8>),
    Tls(Box<ServerStream>),
}

impl PortServer for IngressServer {
    type Target = PortProtocol;

    const BIND_ERROR: &'static str = "cannot listen on a port of the Gateway; retrying every second";

    fn context(&self) -> &ProxyContext {
        &self.context
    }

    fn ports(snapshot: &ConfigSnapshot) -> OrdMap<u16, PortProtocol> {
        snapshot.ingress.as_ref().map(|ingress| ingress.ports.clone()).unwrap_or_default()
    }

    fn accept(self: Arc<Self>, stream: TcpStream, from: SocketAddr, port: u16, protocol: PortProtocol) {
        let server = Arc::clone(&self);
        self.context.connections.drain.serve(async move {
            let mut peer = SocketAddr::new(from.ip().to_canonical(), from.port());
            if let Err(reason) = server.handle_connection(stream, &mut peer, port, protocol).await {
                tracing::debug!(%peer, port, reason = reason.label(), "refused a client connection");
                server.context.metrics.refused_at_ingress(reason, peer.ip());
            }
        });
    }
}

impl IngressServer {
    pub(crate) fn new(context: Arc<ProxyContext>) -> Arc<Self> {
        let warnings = TokenBucket::new(MAX_WARNING_BURST, WARNINGS_PER_SECOND, Instant::now().into_std());
        let limiter = ConnectionLimiter::new(ListenerLimits::default());
        Arc::new(IngressServer { context, limiter, certificate_warnings: Mutex::new(warnings) })
    }

    fn gateway(&self) -> Result<Arc<IngressSnapshot>, RejectReason> {
        self.context.current.load().ingress.clone().ok_or(RejectReason::NoListener)
    }

    /// Serves a connection. `peer` becomes the address in its PROXY header, if one is expected.
    async fn handle_connection(
        &self,
        mut stream: TcpStream,
        peer: &mut SocketAddr,
        port: u16,
        protocol: PortProtocol,
    ) -> Result<(), RejectReason> {
        if self.gateway().is_ok_and(|gateway| gateway.trust.proxy_protocol.contains(peer.ip())) {
            let header = Box::pin(proxy_protocol::read_client_address(&self.limiter, &mut stream, *peer));
            let Some(client) = header.await? else { return Ok(()) };
            *peer = SocketAddr::new(client.ip().to_canonical(), client.port());
        }
        let peer = *peer;
        // Every refusal is a reset. Only a TLS alert or a clean end closes gracefully.
        reset_on_drop(&stream);
        let permit = self.admit(peer.ip(), protocol)?;
        // Ignore a failure: the socket then only buffers more.
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(NOTSENT_LOWAT_BYTES);
        let _active = self.context.metrics.ingress.connection(port);
        // Box the future, so that an open connection does not keep the memory of its handshake.
        let opening = Box::pin(until(self.open(stream, peer, port, protocol), permit.evicted()));
        let Accepted { mut stream, handler } = opening.await.map_err(|()| RejectReason::Evicted)??;
        permit.end_handshake();
        let context = &self.context;
        let client = |tls| IngressClient { peer, port, tls };
        // Box each future, so that a connection needs only the memory of its own protocol.
        let serving: Pin<Box<dyn Future<Output = ()> + Send>> = match (&mut stream, handler) {
            (AcceptedStream::Socket(stream, _), Handler::Http { .. }) => {
                Box::pin(http::serve(context, stream, client(None)))
            }
            (AcceptedStream::Tls(stream), Handler::Http { server_name, listener, validation }) => {
                let is_http2 = stream.get_ref().1.alpn_protocol() == Some(tls::ALPN_H2);
                let handshake = ClientTls { server_name, listener, validation, is_http2 };
                Box::pin(http::serve(context, &mut **stream, client(Some(handshake))))
            }
            (AcceptedStream::Socket(stream, first_bytes), Handler::Relay(relay)) => {
                Box::pin(relay.serve(context, stream, std::mem::take(first_bytes)))
            }
            (AcceptedStream::Tls(stream), Handler::Relay(relay)) => {
                Box::pin(relay.serve(context, &mut **stream, Vec::new()))
            }
        };
        serving.await;
        Ok(())
    }

    fn admit(&self, source: IpAddr, protocol: PortProtocol) -> Result<ConnectionPermit, RejectReason> {
        let gateway = self.gateway()?;
        // Such a peer carries the connections of many clients.
        let (settings, is_one_client) = (&gateway.settings, !gateway.trust.unlimited.contains(source));
        let quota = ConnectionQuota {
            total: settings.max_connections as usize,
            per_source: if is_one_client { settings.max_connections_per_source as usize } else { usize::MAX },
            rate: (is_one_client && protocol == PortProtocol::Tls)
                .then_some(settings.max_handshakes_per_second_per_source),
            has_fair_share: is_one_client,
        };
        self.limiter.acquire_within(source, quota, std::time::Instant::now()).map_err(LimitRejection::reason)
    }

    /// Finds the listener, and completes the TLS handshake if it terminates TLS.
    async fn open(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        port: u16,
        protocol: PortProtocol,
    ) -> Result<Accepted, RejectReason> {
        let handler = match protocol {
            PortProtocol::Tls => return self.open_tls(stream, peer, port).await,
            PortProtocol::Tcp => self.choose(peer, port, protocol, "")?.handler,
            PortProtocol::Http => {
                Handler::Http { server_name: String::new(), listener: String::new(), validation: None }
            }
        };
        Ok(Accepted { stream: AcceptedStream::Socket(stream, Vec::new()), handler })
    }

    async fn open_tls(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        port: u16,
    ) -> Result<Accepted, RejectReason> {
        let deadline =
            Instant::now() + Duration::from_secs(self.gateway()?.settings.head_timeout_seconds.into());
        let hello = read_hello::hello_by(&mut stream, deadline).await;
        let hello = hello.map_err(|error| RejectReason::from(&error))?;
        let server_name =
            hello.parsed.server_name.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let choice = self.choose(peer, port, PortProtocol::Tls, &server_name)?;
        let stream = match choice.tls {
            TlsMode::Passthrough => AcceptedStream::Socket(stream, hello.bytes.rest().to_vec()),
            TlsMode::Terminate(listener) => {
                let config = listener.config(hello.parsed.prefers_p384);
                let finished = tls::server::finish_by(stream, hello.bytes, config, deadline).await;
                let stream =
                    finished.map_err(|error| self.report_failed_handshake(&error, peer, &server_name))?;
                self.context.metrics.ingress.record_handshake(stream.get_ref().1.handshake_kind());
                AcceptedStream::Tls(Box::new(stream))
            }
            TlsMode::NoCertificate => {
                drop(hello.bytes);
                read_hello::refuse(stream, TlsAlert::InternalError).await;
                return Err(RejectReason::NoCertificate);
            }
        };
        Ok(Accepted { stream, handler: choice.handler })
    }

    fn report_failed_handshake(
        &self,
        error: &io::Error,
        peer: SocketAddr,
        server_name: &str,
    ) -> RejectReason {
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        let is_due = || lock(&self.certificate_warnings).try_acquire(Instant::now().into_std());
        if matches!(cause, Some(rustls::Error::InvalidCertificate(_))) && is_due() {
            tracing::warn!(%peer, server_name, error = tls::error_text(error), "refused a client's certificate");
        }
        tracing::debug!(%peer, server_name, error = tls::error_text(error), "a client's TLS handshake failed");
        if tls::is_cert_rejection(error) {
            let refusals = &self.context.metrics.data_path.refusals;
            refusals.record(PeerRefusalReason::CertificateRejected, peer.ip().to_canonical());
        }
        RejectReason::HandshakeFailed
    }

    fn choose(
        &self,
        peer: SocketAddr,
        port: u16,
        protocol: PortProtocol,
        server_name: &str,
    ) -> Result<ListenerChoice, RejectReason> {
        let gateway = self.gateway()?;
        // The port may have got another protocol since the accept.
        let routes = gateway
            .handshake_listener(port, server_name, peer.ip())
            .filter(|routes| PortProtocol::of(routes.listener.protocol) == protocol);
        let routes = routes.ok_or(RejectReason::NoListener)?;
        let listener = &routes.listener;
        let handler = match listener.protocol {
            ListenerProtocol::Http | ListenerProtocol::Https => {
                let validation = gateway.client_validations.get(&listener.name).cloned();
                Handler::Http {
                    server_name: server_name.to_owned(),
                    listener: listener.name.clone(),
                    validation,
                }
            }
            ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate | ListenerProtocol::Tcp => {
                Handler::Relay(Box::new(TcpRelay::admit(&self.context, routes, peer, server_name)?))
            }
        };
        let tls = if listener.protocol.terminates_tls() {
            let found = gateway.tls.get(&listener.name);
            found.map_or(TlsMode::NoCertificate, |tls| TlsMode::Terminate(Arc::clone(tls)))
        } else {
            TlsMode::Passthrough
        };
        Ok(ListenerChoice { handler, tls })
    }
}
