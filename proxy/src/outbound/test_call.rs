//! A test call for `sealane check`. It takes the steps of an application's call, and reports each one.
//!
//! It picks and dials with the same code as any other call. The called proxy connects to its application before it finishes
//! the handshake, so the test reaches the application without sending data. It is recorded as a probe.

use super::call::{DelegatedCaller, OutboundCall};
use super::connect::{ConnectAttempts, FailedAttempt};
use super::upstream::{OpenedUpstream, Upstream};
use crate::balance::retry::{FailureCause, ReplayState, RetryDecision, decide_retry};
use crate::config::snapshot::{ConfigSnapshot, UpstreamChoice};
use crate::config::workload_index::SourceWorkload;
use crate::context::ProxyContext;
use crate::identity::{DelegatedCertCache, DelegatedCertError, expiry_message};
use crate::io::tcp_stream::PeerStream;
use crate::session::proxy_status::UnacceptedStream;
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::connections::ConnectionGuard;
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::timeouts::HANDSHAKE_TIMEOUT;
use crate::tls::client::DialError;
use crate::tls::{self, alert_of, is_cert_rejection};
use rustls::{AlertDescription, CertificateError};
use sealane_core::diagnostics::summary::{CallFailureReason, truncate_text};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::sni::CLUSTERSET_SUFFIX;
use sealane_http::ProxyStatus;
use sealane_proto::summary::v1::{Hop, Hops, TestCallFailureReason};
use sealane_trust::clock;
use sealane_trust::verify::VerifyError;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long a peer may still refuse a caller after the caller's side of the handshake has finished.
const LATE_REFUSAL_WINDOW: Duration = Duration::from_secs(1);
/// The timeout for the application's response to a test request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Total timeout for all attempts of a test call. A person waits for the result, so a test call gives up on a busy endpoint
/// sooner than an application's call does.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a test call waits for the peer to close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest status line that is read.
const MAX_STATUS_LINE_LEN: usize = 512;
/// How much of a response head is searched for `Proxy-Status`.
const MAX_HEAD_LEN: usize = 32 * 1024;

/// The target of a test call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TestCallRequest {
    /// The imported service to call.
    pub(crate) service: ServiceKey,
    /// The port; optional if the import has only one.
    pub(crate) port: Option<u16>,
    /// The exporting cluster; `None` picks one as for a normal call.
    pub(crate) cluster: Option<ClusterName>,
    /// The path of an HTTP GET; `None` sends no data.
    pub(crate) http_path: Option<String>,
}

/// The steps of a test call so far. A failed step is the last.
#[derive(Debug)]
pub(crate) struct TestCallTrace {
    hops: Vec<Hop>,
    failure_reason: TestCallFailureReason,
    since: Instant,
}

/// The test call failed at its last step.
#[derive(Debug)]
pub(crate) struct TestCallFailed;

/// Why a test call has no candidates.
#[derive(Debug, thiserror::Error)]
enum TestTargetError<'a> {
    #[error(
        "{0} has no port at this gateway, so pods without a proxy cannot call it: `sealane explain` shows why"
    )]
    NoGatewayPort(&'a ServiceKey),
    #[error("the cluster does not import {0}: `sealane explain` shows why")]
    NotImported(&'a ServiceKey),
    #[error("{service} has no port {port}; its ports are {}", join_ports(.ports))]
    UnknownPort { service: &'a ServiceKey, port: u16, ports: Vec<u16> },
    #[error("{0} has no TCP port")]
    NoTcpPort(&'a ServiceKey),
    #[error("{service} has the ports {}: specify which one to call", join_ports(.ports))]
    AmbiguousPort { service: &'a ServiceKey, ports: Vec<u16> },
    #[error("callers have no way to {service} in {cluster}: `sealane explain` shows why")]
    NoCandidate { service: &'a ServiceKey, cluster: &'a ClusterName },
}

fn join_ports(ports: &[u16]) -> String {
    ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Why a gateway has no identity for a test call.
#[derive(Debug, thiserror::Error)]
enum TestCallerError {
    #[error("the gateway knows no pod in this cluster to call on behalf of")]
    NoWorkload,
    #[error("no certificate to call on behalf of {workload}: {cause}")]
    NoCertificate { workload: SourceWorkload, cause: DelegatedCertError },
}

impl TestCallTrace {
    /// Creates an empty trace.
    pub(crate) fn new() -> Self {
        TestCallTrace {
            hops: Vec::new(),
            failure_reason: TestCallFailureReason::Other,
            since: Instant::now(),
        }
    }

    /// The reply of the proxy with this identity.
    pub(crate) fn into_reply(self, proxy: String) -> Hops {
        let has_failed = self.hops.last().is_some_and(|hop| !hop.failed.is_empty());
        let reason = if has_failed { self.failure_reason } else { TestCallFailureReason::Unspecified };
        Hops { proxy, hops: self.hops, failure_reason: reason.into() }
    }

    /// Sets the reason of the step that fails next.
    fn with_reason(&mut self, reason: TestCallFailureReason) -> &mut Self {
        self.failure_reason = reason;
        self
    }

    fn passed(&mut self, name: &str, at: impl ToString) {
        let took = self.since.elapsed();
        self.note(name, at, took);
    }

    /// Records a failed step.
    pub(crate) fn failed(&mut self, name: &str, at: impl ToString, why: impl Into<String>) -> TestCallFailed {
        let took = self.since.elapsed();
        self.add(name, at, took, why.into());
        TestCallFailed
    }

    fn note(&mut self, name: &str, at: impl ToString, took: Duration) {
        self.add(name, at, took, String::new());
    }

    fn add(&mut self, name: &str, at: impl ToString, took: Duration, failed: String) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.hops.push(Hop { name: name.to_owned(), at: at.to_string(), took_us, failed });
        self.since = Instant::now();
    }
}

/// Makes a test call, and records each step. `delegated_certs` is set in a gateway, which calls for workloads.
///
/// # Errors
/// Fails if a step fails. The last step has the reason.
pub(crate) async fn call(
    context: &ProxyContext,
    delegated_certs: Option<&Arc<DelegatedCertCache>>,
    target: &TestCallRequest,
    trace: &mut TestCallTrace,
) -> Result<(), TestCallFailed> {
    if context.current.load().looks_up_imports() {
        let mut changes = context.current.changes();
        let arrived = changes.wait_for(|_| context.current.load().outbound.contains_key(&target.service));
        // The agent sends nothing for a service that is not imported. The next step reports that.
        drop(tokio::time::timeout(super::lookup::LOOKUP_TIMEOUT, arrived).await);
    }
    let snapshot = context.current.load();
    let at = format!("revision {}", snapshot.revision);
    let (port, choices) = resolve_import(&snapshot, target, delegated_certs.is_some())
        .map_err(|error| trace.failed("view", &at, error.to_string()))?;
    drop(snapshot);
    trace.passed("view", at);
    let delegated = delegated_caller(context, delegated_certs, &target.service).await;
    let delegated = delegated.map_err(|error| trace.failed("identity", "", error.to_string()))?;
    let call = OutboundCall { choices: &choices, client: None, delegated };
    let own = call.identity(context).current();
    let caller = own.spiffe_id.to_string();
    if let Some(why) = expiry_message(&own, clock::now()) {
        return Err(trace.failed("identity", caller, why));
    }
    trace.passed("identity", &caller);
    let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let connection = context.connections.begin(TrafficDirection::Probe, Some(&target.service), from);
    let reached = try_candidates(context, &call, target, port, &connection, trace).await;
    match &reached {
        Ok(()) => connection.end(ConnectionResult::Closed, ""),
        Err(TestCallFailed) => {
            let why = trace.hops.last().map(|hop| hop.failed.clone());
            connection.end(ConnectionResult::Failed, why.unwrap_or_default());
        }
    }
    reached
}

/// Resolves the import's port and its candidates.
fn resolve_import<'a>(
    snapshot: &ConfigSnapshot,
    target: &'a TestCallRequest,
    by_gateway: bool,
) -> Result<(u16, Vec<Arc<UpstreamChoice>>), TestTargetError<'a>> {
    let TestCallRequest { service, port, cluster, .. } = target;
    let outbound = snapshot.outbound.get(service).ok_or(match by_gateway {
        true => TestTargetError::NoGatewayPort(service),
        false => TestTargetError::NotImported(service),
    })?;
    let ports: Vec<u16> = outbound.ports.keys().copied().collect();
    let port = match (port, &ports[..]) {
        (Some(port), _) | (None, [port]) => *port,
        (None, []) => return Err(TestTargetError::NoTcpPort(service)),
        (None, _) => return Err(TestTargetError::AmbiguousPort { service, ports }),
    };
    let import_port =
        outbound.ports.get(&port).ok_or(TestTargetError::UnknownPort { service, port, ports })?;
    let all = import_port.choices.iter();
    let choices: Vec<_> =
        all.filter(|choice| cluster.as_ref().is_none_or(|c| *c == choice.cluster)).cloned().collect();
    match cluster {
        Some(cluster) if choices.is_empty() => Err(TestTargetError::NoCandidate { service, cluster }),
        _ => Ok((port, choices)),
    }
}

/// In a gateway, picks a workload with a pod in this cluster and gets its delegated identity.
async fn delegated_caller(
    context: &ProxyContext,
    delegated_certs: Option<&Arc<DelegatedCertCache>>,
    service: &ServiceKey,
) -> Result<Option<DelegatedCaller>, TestCallerError> {
    let Some(delegated_certs) = delegated_certs else { return Ok(None) };
    let workload = context.current.origins.example(&service.namespace);
    let workload = workload.ok_or(TestCallerError::NoWorkload)?;
    let identity = delegated_certs.get(&workload).await;
    let identity = identity.map_err(|cause| TestCallerError::NoCertificate { workload, cause })?;
    Ok(Some(DelegatedCaller { identity, source: None, revoked: CancellationToken::new() }))
}

/// Tries the candidates as an application's call does.
async fn try_candidates(
    context: &ProxyContext,
    call: &OutboundCall<'_>,
    target: &TestCallRequest,
    port: u16,
    connection: &ConnectionGuard,
    trace: &mut TestCallTrace,
) -> Result<(), TestCallFailed> {
    let deadline = tokio::time::Instant::now() + CHECK_TIMEOUT;
    let mut attempts = ConnectAttempts::new(call);
    attempts.deadline = deadline;
    attempts.candidate_timeout = HANDSHAKE_TIMEOUT;

    // The first candidate that finished the handshake and then refused.
    let mut refused = None;
    loop {
        let began = Instant::now();
        let Some((OpenedUpstream { mut upstream, reached, .. }, choice, _)) =
            attempts.next(context, connection).await
        else {
            return Err(match (refused, attempts.first_failure.take()) {
                (Some((at, why, reason)), _) => trace.with_reason(reason).failed("application", at, why),
                (None, Some(first)) => record_failed_step(trace, &first, &attempts.reasons),
                (None, None) => trace.failed("place", "", attempts.reasons),
            });
        };
        let took = began.elapsed();
        let address = reached.address;
        let accepted = timeout(HANDSHAKE_TIMEOUT, upstream.wait_accepted())
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let answered = match (accepted, &target.http_path) {
            (Err(error), _) => Err(error),
            (Ok(()), None) => wait_for_late_refusal(&mut upstream).await.map(|()| None),
            (Ok(()), Some(path)) => get(&mut upstream, &target.service, port, path).await.map(Some),
        };
        let application = format!("{} in {}", target.service, choice.cluster);
        let answer = match answered {
            Ok(answer) => answer,
            Err(error) => {
                // The test's HTTP request, if any, is sent only after the peer has accepted the stream, so before that there
                // is nothing to replay.
                let replay = match &target.http_path {
                    Some(_) if upstream.is_accepted() => ReplayState::Buffered,
                    _ => ReplayState::NothingRead,
                };
                let cause = match UnacceptedStream::of(&error) {
                    Some(ending) => ending.failure_cause(replay),
                    None if is_cert_rejection(&error) => FailureCause::CertRejected,
                    None => FailureCause::Peer,
                };
                let (reason, why) = (tls_failure_reason(&error), tls::error_text(&error));
                let message = match cause {
                    FailureCause::CertRejected => format!("{address} refuses this caller: {why}"),
                    _ => format!("{address} ended the connection after the handshake: {why}"),
                };
                let decision = decide_retry(cause, replay);
                if decision == RetryDecision::RetrySameEndpoint {
                    attempts.allow_retry(choice, &message);
                    continue;
                }
                if decision != RetryDecision::Fail {
                    let failure =
                        ConnectFailure::new(CallFailureReason::PeerRefused, message.as_str()).at(address);
                    attempts.eject_and_record(context, choice, &message, failure);
                }
                if decision == RetryDecision::EjectAndRetry {
                    refused.get_or_insert((application, message, reason));
                    continue;
                }
                return Err(trace.with_reason(reason).failed("application", application, message));
            }
        };
        let others = match attempts.reasons.as_str() {
            "" => String::new(),
            reasons => format!(" (skipped: {reasons})"),
        };
        let peer = reached.peer.map(|id| id.to_string()).unwrap_or_default();
        trace.note("place", format!("{} by {}{others}", choice.cluster, choice.via), Duration::ZERO);
        trace.note("connection", address, attempts.connect_time);
        trace.note("encryption", peer, took.saturating_sub(attempts.connect_time));
        trace.note("application", application, Duration::ZERO);
        close_gracefully(upstream).await;
        return match answer {
            Some((head, took)) => record_response(trace, &head, took),
            None => Ok(()),
        };
    }
}

/// Records the HTTP response as the last step.
fn record_response(trace: &mut TestCallTrace, head: &str, took: Duration) -> Result<(), TestCallFailed> {
    let line = head.lines().next().unwrap_or_default().trim_end();
    let proxy_status = status_code(line).and_then(|status| ProxyStatus::of_http1(status, head.as_bytes()));
    let denial = proxy_status.filter(|error| error.is_denial() && status_code(line) != Some(429));
    if let Some(details) = denial.and_then(ProxyStatus::details) {
        let why = truncate_text(&format!("the called proxy answered {line}: {details}"));
        trace.with_reason(TestCallFailureReason::CallerDenied).add("answer", "", took, why);
        return Err(TestCallFailed);
    }
    if is_bad(line) {
        let why = match line {
            "" => "the connection closed without a response".to_owned(),
            _ => format!("it answered: {line}"),
        };
        let reason = match status_code(line) {
            Some(429) => TestCallFailureReason::RateLimited,
            _ => TestCallFailureReason::Other,
        };
        trace.with_reason(reason).add("answer", "", took, why);
        return Err(TestCallFailed);
    }
    trace.note("answer", line, took);
    Ok(())
}

/// Records the step at which the first candidate failed. `reasons` also lists the other failed candidates.
fn record_failed_step(trace: &mut TestCallTrace, first: &FailedAttempt<'_>, reasons: &str) -> TestCallFailed {
    let FailedAttempt { choice, dial, error, took } = first;
    trace.note("place", format!("{} by {}", choice.cluster, choice.via), Duration::ZERO);
    let (step, at) = match error {
        DialError::Resolve { address, .. } => ("connection", address.clone()),
        DialError::Connect { address, .. } => ("connection", address.to_string()),
        DialError::Handshake { address, source } => {
            trace.note("connection", address, Duration::ZERO);
            match alert_of(source) {
                // The remote proxy was reached, and its TLS alert says why it cannot forward the call to the application.
                Some(AlertDescription::InternalError | AlertDescription::UnrecognisedName) => {
                    let target = dial.mtls.as_ref().map(|mtls| mtls.server_name.to_str()).unwrap_or_default();
                    ("application", format!("{target} in {}", choice.cluster))
                }
                _ => ("encryption", address.to_string()),
            }
        }
    };
    let hint = match error {
        DialError::Handshake { source, .. } if alert_of(source) == Some(AlertDescription::InternalError) => {
            ". The remote proxy cannot reach a ready application: check that the application and its \
             sidecar are running, and on which port"
        }
        DialError::Handshake { source, .. } if source.kind() == io::ErrorKind::TimedOut => {
            ". A proxy on the path is not responding, or the application's listen queue is full"
        }
        _ => "",
    };
    let reason = match error {
        DialError::Handshake { source, .. } if source.kind() == io::ErrorKind::TimedOut => {
            TestCallFailureReason::HandshakeTimeout
        }
        DialError::Handshake { source, .. } => tls_failure_reason(source),
        DialError::Resolve { .. } | DialError::Connect { .. } => TestCallFailureReason::Other,
    };
    trace.with_reason(reason).add(step, at, *took, format!("{reasons}{hint}"));
    TestCallFailed
}

/// Finds out from a TLS error which side rejected the other's identity.
fn tls_failure_reason(error: &io::Error) -> TestCallFailureReason {
    use AlertDescription as A;
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(
            A::AccessDenied | A::BadCertificate | A::CertificateUnknown | A::UnsupportedCertificate,
        )) => TestCallFailureReason::CallerDenied,
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(refusal)))
            if matches!(refusal.0.downcast_ref(), Some(VerifyError::WrongIdentity(_))) =>
        {
            TestCallFailureReason::WrongPeerIdentity
        }
        _ => TestCallFailureReason::Other,
    }
}

/// Waits for a refusal after the handshake. An application that sends first, or closes, counts as reached.
async fn wait_for_late_refusal(stream: &mut Upstream) -> io::Result<()> {
    let mut first = [0u8; 1];
    match timeout(LATE_REFUSAL_WINDOW, stream.read(&mut first)).await {
        Err(_) | Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error),
    }
}

/// Sends an HTTP GET. Returns the response head and the response time.
async fn get(
    stream: &mut Upstream,
    service: &ServiceKey,
    port: u16,
    path: &str,
) -> io::Result<(String, Duration)> {
    let began = Instant::now();
    let request = request(service, port, path);
    let asked = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        read_head(stream).await
    };
    let silent = || io::Error::new(io::ErrorKind::TimedOut, "the application did not respond within 5 s");
    let head = timeout(RESPONSE_TIMEOUT, asked).await.map_err(|_| silent())??;
    Ok((head, began.elapsed()))
}

/// Reads the status line, and the headers too if the response may be a proxy's refusal.
async fn read_head(stream: &mut Upstream) -> io::Result<String> {
    let (mut head, mut byte) = (Vec::new(), [0u8; 1]);
    while head.len() < MAX_STATUS_LINE_LEN && byte != *b"\n" && stream.read(&mut byte).await? > 0 {
        head.extend_from_slice(&byte);
    }
    let status = status_code(String::from_utf8_lossy(&head).trim_end());
    if byte == *b"\n" && status.is_some_and(|status| status >= 300) {
        let is_complete = |head: &[u8]| head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n");
        while head.len() < MAX_HEAD_LEN && !is_complete(&head) && stream.read(&mut byte).await? > 0 {
            head.extend_from_slice(&byte);
        }
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

fn request(service: &ServiceKey, port: u16, path: &str) -> String {
    let port = if port == 80 { String::new() } else { format!(":{port}") };
    let host = format!("{}.{}{CLUSTERSET_SUFFIX}{port}", service.name, service.namespace);
    format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: sealane-check\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    )
}

/// Whether a status line is invalid or reports a failure.
fn is_bad(line: &str) -> bool {
    status_code(line).is_none_or(|status| !(200..400).contains(&status))
}

fn status_code(line: &str) -> Option<u16> {
    line.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()
}

/// Closes gracefully, so that the peer records no broken connection.
async fn close_gracefully(mut stream: Upstream) {
    let closing = async {
        stream.shutdown().await?;
        let mut rest = [0u8; 512];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // Close with a timeout, because the peer may never close its side.
    let _ = timeout(CLOSE_TIMEOUT, closing).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{ProxyChain, TestProxy, closed_address, listener, service};

    fn test_request(http_path: Option<&str>) -> TestCallRequest {
        TestCallRequest {
            service: service(),
            port: None,
            cluster: None,
            http_path: http_path.map(str::to_owned),
        }
    }

    /// Makes a test call. Returns the names of its steps, and why the last one failed.
    async fn steps(proxy: &TestProxy, target: &TestCallRequest) -> (Vec<String>, String) {
        let mut trace = TestCallTrace::new();
        let ended = call(&proxy.context, None, target, &mut trace).await;
        let hops = trace.hops;
        let failed = hops.last().unwrap().failed.clone();
        assert_eq!(ended.is_err(), !failed.is_empty(), "{hops:?}");
        (hops.into_iter().map(|hop| hop.name).collect(), failed)
    }

    #[tokio::test]
    async fn test_call_reaches_application_without_sending_data() {
        let (listener, app) = listener().await;
        let chain = ProxyChain::to(app).await;
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut message = Vec::new();
            stream.read_to_end(&mut message).await.unwrap();
            message
        });
        let (names, failed) = steps(&chain.client, &test_request(None)).await;
        assert_eq!(names, ["view", "identity", "place", "connection", "encryption", "application"]);
        assert_eq!((failed.as_str(), server.await.unwrap()), ("", Vec::new()));
        assert_eq!(chain.client.connections("probe", 1).await[0]["result"], "closed");
    }

    /// Starts an application that responds to one request with `line`.
    async fn answering(line: &'static str) -> SocketAddr {
        let (listener, address) = listener().await;
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0u8; 1024];
            let n = stream.read(&mut request).await.unwrap();
            assert!(request[..n].starts_with(b"GET / HTTP/1.1\r\n"));
            stream.write_all(format!("{line}\r\n\r\n").as_bytes()).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn http_test_call_reports_status_line() {
        let chain = ProxyChain::to(answering("HTTP/1.1 200 OK").await).await;
        let (names, failed) = steps(&chain.client, &test_request(Some("/"))).await;
        assert_eq!((names.last().map(String::as_str), failed.as_str()), (Some("answer"), ""));
        let chain = ProxyChain::to(answering("HTTP/1.1 503 Busy").await).await;
        let (_, failed) = steps(&chain.client, &test_request(Some("/"))).await;
        assert_eq!(failed, "it answered: HTTP/1.1 503 Busy");
    }

    #[tokio::test]
    async fn trace_ends_at_first_failed_step() {
        let chain = ProxyChain::to(closed_address()).await;
        let (names, failed) = steps(&chain.client, &test_request(None)).await;
        assert_eq!(names, ["view", "identity", "place", "connection", "application"]);
        assert!(failed.contains("cannot reach a ready application"), "{failed}");

        let unknown = TestCallRequest { service: "shop/none".parse().unwrap(), ..test_request(None) };
        let (names, failed) = steps(&chain.client, &unknown).await;
        assert_eq!(names, ["view"]);
        assert!(failed.contains("does not import shop/none"), "{failed}");
        let elsewhere = TestCallRequest { cluster: Some("north".parse().unwrap()), ..test_request(None) };
        assert!(steps(&chain.client, &elsewhere).await.1.contains("no way to shop/cart in north"));
        let port = TestCallRequest { port: Some(81), ..test_request(None) };
        assert_eq!(steps(&chain.client, &port).await.1, "shop/cart has no port 81; its ports are 80");
    }

    #[test]
    fn request_has_host_header_and_error_status_fails() {
        assert!(
            request(&service(), 80, "/a")
                .starts_with("GET /a HTTP/1.1\r\nHost: cart.shop.svc.clusterset.local\r\n")
        );
        assert!(request(&service(), 81, "/").contains("local:81\r\n"));
        let good = ["HTTP/1.1 200 OK", "HTTP/1.0 204", "HTTP/1.1 301 Moved"];
        let bad = ["", "SSH-2.0", "HTTP/1.1", "HTTP/1.1 404 Not Found", "HTTP/1.1 500 Oops"];
        assert!(good.iter().all(|line| !is_bad(line)) && bad.iter().all(|line| is_bad(line)));
    }
}
