//! Inbound capture: connections to the application's own ports that the kernel redirected here, with their original
//! destination.
//!
//! Proxies connect to `--inbound`, so every caller here is plaintext, and the pod's mTLS mode and deny rules decide whether it passes. The
//! redirect rule must exclude the proxy's own ports and pod-local traffic. Otherwise the proxy's connections to the
//! application would loop forever.
//!
//! Behind a sidecar, the application sees the pod's own address as the source of forwarded connections. The kubelet's probes are plaintext
//! too, so a sidecar answers them at `--probe-port`, and a worker of the node proxy forwards those that its supervisor confirms.

use crate::authz::audit::{AuditEvent, AuditOutcome};
use crate::authz::mtls::MtlsMode;
use crate::connections::ConnectionGuard;
use crate::context::ProxyContext;
use crate::inbound::app_dialer::AppDialer;
use crate::inbound::http::HttpHandler;
use crate::inbound::observe::tap_refused_plaintext;
use crate::inbound::refusals::RefusedCaller;
use crate::io::linger::reset_on_drop;
use crate::listen::accept;
use crate::listen::conn_limit::ConnectionLimiter;
use crate::listen::original_dst::{forward_plain, forward_plain_with, original_dst};
use crate::supervisor::ProbeProtocol;
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::telemetry::reject_reason::RejectReason;
use sealane_route::access::{AccessDecision, AccessTable, Denial, PortSet};
use sealane_trust::clock;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// The application's ports whose connections are redirected to the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InboundCapture(PortSet);

impl InboundCapture {
    /// All connections to the application's ports bypass the proxy.
    pub(crate) const DISABLED: Self = InboundCapture(PortSet::EMPTY);

    /// Reads `--capture-inbound` and `--capture-inbound-ports`.
    pub(crate) fn new(listener: Option<SocketAddr>, ports: &[u16]) -> Self {
        listener.map_or(Self::DISABLED, |_| InboundCapture(PortSet::from_filter(ports.iter().copied())))
    }

    /// Why plaintext callers escape the pod's mTLS mode, or its deny, token and authorizer rules; `None` if they do not.
    pub(crate) fn enforcement_gap(&self, mtls: MtlsMode, access: &AccessTable) -> Option<String> {
        let (needed, effect) = match mtls {
            MtlsMode::Strict => (PortSet::All, "still reach the application"),
            MtlsMode::Audit => (PortSet::All, "are not reported"),
            MtlsMode::Permissive => {
                (access.capture_ports(), "bypass the rules with deny, token or authorizer")
            }
        };
        let cause = match self.0.is_empty() {
            true => "runs without --capture-inbound",
            false => "captures only the ports of --capture-inbound-ports",
        };
        (!self.0.is_superset(&needed)).then(|| {
            format!(
                "callers without a proxy {effect}, because the proxy {cause}: replace the pod, so that its connections are captured"
            )
        })
    }
}

/// The audit outcome for a plaintext caller; `None` in permissive mode.
fn plaintext_outcome(mtls: MtlsMode) -> Option<AuditOutcome> {
    match mtls {
        MtlsMode::Permissive => None,
        MtlsMode::Audit => Some(AuditOutcome::Passed),
        MtlsMode::Strict => Some(AuditOutcome::Refused),
    }
}

/// Serves captured connections until the proxy drains.
pub(crate) async fn serve(
    context: Arc<ProxyContext>,
    limiter: Arc<ConnectionLimiter>,
    listener: TcpListener,
) {
    accept(listener, context.connections.drain.wait_draining(), |stream, from| {
        context.connections.drain.serve(handle_captured(
            Arc::clone(&context),
            Arc::clone(&limiter),
            stream,
            from,
        ));
    })
    .await;
}

async fn handle_captured(
    context: Arc<ProxyContext>,
    limiter: Arc<ConnectionLimiter>,
    stream: TcpStream,
    from: SocketAddr,
) {
    let permit = match limiter.acquire(from.ip()) {
        Ok(permit) => permit,
        Err(rejection) => {
            context.metrics.refused(rejection.reason(), from.ip());
            return reset_on_drop(&stream);
        }
    };
    // Plaintext has no TLS handshake. Mark it as finished, so that the connection limiter never evicts the connection.
    permit.end_handshake();
    let Some(to) = original_dst(&stream).filter(|to| !context.is_own(*to)) else {
        context.metrics.rejected(RejectReason::NotRedirected);
        return reset_on_drop(&stream);
    };
    if let Some(supervisor) = &context.supervisor
        && let Some(protocol) = supervisor.probe_protocol(from, to).await
    {
        return forward_probe(&context, stream, from, to, protocol).await;
    }
    forward_or_reject(&context, stream, from, to).await;
}

/// Forwards a connection from the node's own network to the port of a probe. No policy applies to it. But a `hostNetwork` pod
/// looks like the kubelet, so the identity header is still removed.
pub(crate) async fn forward_probe(
    context: &Arc<ProxyContext>,
    stream: TcpStream,
    from: SocketAddr,
    to: SocketAddr,
    protocol: ProbeProtocol,
) {
    let connection = context.connections.begin(TrafficDirection::Passthrough, None, from);
    match HttpHandler::for_probe(context, from.ip(), to, protocol) {
        Some(http) => Box::pin(http.serve_plaintext(stream, connection)).await,
        None => forward_opaque(context, stream, to, connection).await,
    }
}

/// Applies the pod's mTLS mode and its deny rules, and reports violations. Returns the text for the connection log if they refuse.
fn check_plaintext(context: &ProxyContext, from: SocketAddr, port: u16) -> Option<String> {
    let snapshot = context.current.load();
    let is_refused = |denials: &[Denial], outcome| {
        let caller = from.ip().to_canonical().to_string();
        context
            .metrics
            .authz_audit
            .record(AuditEvent { service: None, caller: &caller, denials, outcome }, clock::now());
        outcome == AuditOutcome::Refused
    };
    let refuse = |denials: &[Denial], why: String| {
        RefusedCaller::Plaintext { from: from.ip(), port }.record_connection(context, denials, &why);
        why
    };
    if plaintext_outcome(snapshot.mtls).is_some_and(|outcome| is_refused(&[], outcome)) {
        return Some(refuse(&[], "the pod's policy requires mTLS, and the caller has no proxy".to_owned()));
    }
    let (denials, outcome) = match snapshot.own_access.table().decide_plaintext(port) {
        AccessDecision::Allowed => return None,
        AccessDecision::Audited(denials) => (denials, AuditOutcome::Passed),
        AccessDecision::Denied(denials) => (denials, AuditOutcome::Refused),
    };
    is_refused(&denials, outcome).then(|| {
        let policies = Denial::join(&denials);
        refuse(&denials, format!("a caller without an identity is denied by AccessPolicy {policies}"))
    })
}

/// Forwards a plaintext connection to the application, or rejects it.
pub(crate) async fn forward_or_reject(
    context: &Arc<ProxyContext>,
    stream: TcpStream,
    from: SocketAddr,
    to: SocketAddr,
) {
    let connection = context.connections.begin(TrafficDirection::Plain, None, from);
    connection.update(|info| info.plaintext_port = Some(to.port()));
    // Read the policies after the connection is recorded, so that a later change finds and revokes the connection.
    if let Some(why) = check_plaintext(context, from, to.port()) {
        reset_on_drop(&stream);
        tap_refused_plaintext(context, to, &why);
        return connection.end(ConnectionResult::Refused, why);
    }
    connection.established();
    match HttpHandler::of(context, &connection, to, None) {
        // Box the future, so that opaque connections do not need its memory.
        Some(http) => Box::pin(http.serve_plaintext(stream, connection)).await,
        None => forward_opaque(context, stream, to, connection).await,
    }
}

/// Forwards the bytes of a plaintext connection to the application.
async fn forward_opaque(
    context: &ProxyContext,
    stream: TcpStream,
    to: SocketAddr,
    connection: ConnectionGuard,
) {
    if context.supervisor.is_none() {
        return forward_plain(context, stream, to, connection).await;
    }
    let dialer = AppDialer::for_caller(context, connection.source().ip());
    // Box the future, so that an open connection does not keep the memory for its connect attempts.
    forward_plain_with(context, stream, to, connection, || Box::pin(dialer.connect(to))).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::snapshot::ConfigSnapshot;
    use crate::role::tests::{LOCALHOST, context, greeting_app, listener, read_response};
    use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};

    /// Makes a plaintext call under this mTLS mode. Returns whether it got a response, and the counts of denied and audited
    /// calls.
    async fn call_plaintext(mtls: MtlsMode) -> (bool, u64, u64) {
        let (context, app) = (context(Vec::new()), greeting_app("hello").await);
        context.current.store(ConfigSnapshot { mtls, ..ConfigSnapshot::default() });
        let (captured, entry) = listener().await;
        let serving = Arc::clone(&context);
        tokio::spawn(async move {
            let (stream, from) = captured.accept().await.unwrap();
            forward_or_reject(&serving, stream, from, app).await;
        });
        let responded = read_response(entry).await.is_ok_and(|responded| responded == "hello");
        let judged = &context.metrics.authz_audit;
        let callers: Vec<String> = judged.report().into_iter().map(|calls| calls.caller).collect();
        let expected = if mtls == MtlsMode::Permissive { vec![] } else { vec![LOCALHOST.to_string()] };
        assert_eq!(callers, expected, "{mtls:?}");
        (responded, judged.refused.get(), judged.passed.get())
    }

    #[tokio::test]
    async fn callers_without_a_proxy_pass_or_are_reported_or_refused() {
        assert_eq!(call_plaintext(MtlsMode::Permissive).await, (true, 0, 0));
        assert_eq!(call_plaintext(MtlsMode::Audit).await, (true, 0, 1));
        assert_eq!(call_plaintext(MtlsMode::Strict).await, (false, 1, 0));
    }

    #[test]
    fn reports_when_a_policy_needs_ports_that_are_not_captured() {
        let rules = vec![AccessRule { ports: vec![80], ..AccessRule::deny_all() }];
        let deny = AccessTable::from_iter([AccessPolicy::new("", PolicyMode::Enforce, rules)]);
        for (captured, access, expected) in [
            (PortSet::All, &deny, [false; 3]),
            (PortSet::from_filter([80]), &deny, [false, true, true]),
            (PortSet::from_filter([81]), &deny, [true; 3]),
            (PortSet::EMPTY, &deny, [true; 3]),
            (PortSet::EMPTY, &AccessTable::default(), [false, true, true]),
        ] {
            let (capture, modes) =
                (InboundCapture(captured), [MtlsMode::Permissive, MtlsMode::Audit, MtlsMode::Strict]);
            assert_eq!(
                modes.map(|mtls| capture.enforcement_gap(mtls, access).is_some()),
                expected,
                "{capture:?}"
            );
        }
    }
}
