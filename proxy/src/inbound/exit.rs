//! A gateway as an exit: connects an authorized caller to an outside host.
//!
//! Invariants: nothing is resolved or dialled before the caller is authorized. The caller chooses only among the exit's names, and
//! never an address.

use super::observe::ObservedStream;
use super::relay_and_record;
use crate::authz::peer::PeerCluster;
use crate::config::exit::ExitConfig;
use crate::config::snapshot::Backend;
use crate::connections::{ConnectionGuard, RevocationReason};
use crate::context::ProxyContext;
use crate::dns::ResolveError;
use crate::io::tcp_stream::{BufferedTcpStream, ClientStream, PeerStream};
use crate::outbound::egress::dial::connect_any;
use crate::session::exit_connect::{CONNECT_PREFIX, ExitResponse, ExitTarget};
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::metrics::ConnectionResult;
use crate::timeouts::{EXIT_CONNECT_TIMEOUT, HANDSHAKE_TIMEOUT};
use crate::tls::error_text;
use crate::tls::origination::OriginationError;
use http::StatusCode;
use rustls::pki_types::ServerName;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_route::hostname::HostPattern;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Why an exit does not connect a caller to its target.
#[derive(Debug, thiserror::Error)]
enum ExitError {
    #[error("this exit leads only to {0} on port {1}")]
    OtherTarget(HostPattern, u16),
    #[error(
        "an AccessPolicy's http rule or a rate limit applies to this port, and an exit does not check requests"
    )]
    NeedsRequestChecks,
    #[error("{}", .0.message())]
    Revoked(RevocationReason),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error(
        "it has only loopback, link-local or cluster addresses: add their range to the agent's --allow-external-hosts"
    )]
    InternalAddress,
    #[error("{}", error_text(.0))]
    Connect(io::Error),
    #[error("it did not answer within {} s", EXIT_CONNECT_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Origination(#[from] OriginationError),
    #[error("the TLS handshake failed: {}", error_text(.0))]
    Handshake(io::Error),
}

impl ExitError {
    fn status(&self, exit: &ExitConfig) -> StatusCode {
        match self {
            Self::OtherTarget(..) | Self::NeedsRequestChecks | Self::Revoked(_) => StatusCode::FORBIDDEN,
            // One bad name under a wildcard must not move the other names to the next exit.
            Self::Resolve(_) | Self::InternalAddress | Self::Connect(_) | Self::Handshake(_)
                if exit.only_host().is_none() =>
            {
                StatusCode::BAD_GATEWAY
            }
            _ => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

enum HostStream {
    Plain(TcpStream),
    Tls(Box<ClientStream>),
}

/// One authorized connection to an exit.
pub(super) struct ExitConnection<'a> {
    pub(super) context: &'a ProxyContext,
    pub(super) exit: &'a ExitConfig,
    pub(super) backend: &'a Backend,
    pub(super) peer: &'a PeerCluster,
}

impl ExitConnection<'_> {
    /// Reads the target, connects to it, and relays.
    pub(super) async fn serve(self, caller: &mut impl PeerStream, connection: ConnectionGuard) {
        let named = match timeout(HANDSHAKE_TIMEOUT, read_target(caller)).await {
            Ok(Ok(named)) => named,
            // The client of a protocol in which the server speaks first.
            Err(_) => None,
            // A test call to the import itself sends nothing.
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                drop(close(caller).await);
                return connection.end(ConnectionResult::Closed, "the caller named no host");
            }
            Ok(Err(error)) => {
                caller.abort();
                return connection.end(ConnectionResult::Failed, error_text(&error));
            }
        };
        let expects_response = named.is_some();
        let implied = || Some(ExitTarget { host: self.exit.only_host()?, port: self.backend.app_port });
        let Some(target) = named.or_else(implied) else {
            caller.abort();
            let why = "the exit has a wildcard, and the caller named no host: use it through `via` in an EgressPolicy";
            return connection.fail(
                ConnectionResult::Refused,
                why,
                &[ConnectFailure::new(CallFailureReason::NotAllowed, why)],
            );
        };
        let connected = timeout(EXIT_CONNECT_TIMEOUT, self.connect(&target, &connection)).await;
        let host = match connected.unwrap_or(Err(ExitError::Timeout)) {
            Ok(host) => host,
            Err(error) => {
                let reason = format!("the exit cannot connect to {}: {error}", target.host);
                let response = ExitResponse { status: error.status(self.exit), reason };
                connection.fail(ConnectionResult::Refused, &response.reason, &[response.to_failure()]);
                if !expects_response || response.write(caller).await.is_err() || close(caller).await.is_err()
                {
                    caller.abort();
                }
                return;
            }
        };
        let accepted = ExitResponse { status: StatusCode::OK, reason: "OK".to_owned() };
        if expects_response && let Err(error) = accepted.write(caller).await {
            return connection.end(ConnectionResult::Failed, error_text(&error));
        }
        connection.established();
        let caller = &mut ObservedStream::new(caller, &connection, self.backend.application(), None, None);
        match host {
            HostStream::Plain(mut host) => relay_and_record(&mut host, caller, self.peer, connection).await,
            HostStream::Tls(mut host) => relay_and_record(&mut *host, caller, self.peer, connection).await,
        }
    }

    fn authorize(&self, target: &ExitTarget, connection: &ConnectionGuard) -> Result<(), ExitError> {
        if let Some(reason) = connection.revoked().reason() {
            return Err(ExitError::Revoked(reason));
        }
        let port = self.backend.app_port;
        if target.port != port || !self.exit.hosts.matches(target.host.as_str()) {
            return Err(ExitError::OtherTarget(self.exit.hosts.clone(), port));
        }
        // From here on, a new rule for requests revokes the connection.
        connection.update(|info| info.opaque_to = Some(self.backend.application()));
        let caller = connection.as_open().peer.map(|id| self.peer.caller(&id));
        let rules = self.backend.access.table().request_rules(caller.as_ref(), port);
        if self.backend.rate_limit.is_some() || rules.is_some_and(|rules| rules.restricts_caller()) {
            return Err(ExitError::NeedsRequestChecks);
        }
        Ok(())
    }

    async fn connect(
        &self,
        target: &ExitTarget,
        connection: &ConnectionGuard,
    ) -> Result<HostStream, ExitError> {
        self.authorize(target, connection)?;
        let (context, port) = (self.context, self.exit.port.unwrap_or(target.port));
        connection.update(|info| info.upstream = Some(format!("{}:{port}", target.host)));
        let tls = match &self.exit.tls {
            Some(tls) => Some(tls.config(context.exit_certificates.as_deref()).await?),
            None => None,
        };
        let resolved = context.resolver.resolve(&target.host).await?;
        let addresses: Vec<_> = (resolved.iter().map(|ip| SocketAddr::new(*ip, port)))
            .filter(|address| self.exit.may_dial(address.ip()) && !context.is_own(*address))
            .collect();
        if addresses.is_empty() {
            return Err(ExitError::InternalAddress);
        }
        let stream = connect_any(context, &addresses).await.map_err(ExitError::Connect)?;
        match tls {
            Some(config) => handshake(config, target, stream).await.map_err(ExitError::Handshake),
            None => Ok(HostStream::Plain(stream)),
        }
    }
}

/// Reads the CONNECT request; `None` for a client that has dialled the import itself.
async fn read_target(caller: &mut impl PeerStream) -> io::Result<Option<ExitTarget>> {
    let first_bytes = caller.fill_buf().await?;
    if first_bytes.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if !first_bytes.starts_with(CONNECT_PREFIX.as_bytes()) {
        return Ok(None);
    }
    ExitTarget::read(caller).await.map(Some)
}

async fn handshake(
    config: Arc<rustls::ClientConfig>,
    target: &ExitTarget,
    stream: TcpStream,
) -> io::Result<HostStream> {
    let name = ServerName::try_from(target.host.to_string()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(config).connect(name, BufferedTcpStream::new(stream)).await?;
    Ok(HostStream::Tls(Box::new(stream)))
}

/// Closes gracefully, and waits for the caller's close. Dropping a session's stream earlier could discard a response.
async fn close(caller: &mut impl PeerStream) -> io::Result<()> {
    let closed = async {
        caller.shutdown().await?;
        caller.fill_buf().await.map(|_| ())
    };
    timeout(HANDSHAKE_TIMEOUT, closed).await?
}
