//! Inbound capture: connections to the application's own ports that the kernel redirected here, with their original
//! destination.
//!
//! Proxies connect to `--inbound`, so every caller here is plaintext, and the pod's mTLS mode decides whether it passes. The
//! redirect rule must exclude the proxy's own ports and pod-local traffic. Otherwise the proxy's connections to the
//! application would loop forever.
//!
//! The application sees the pod's own address as the source of forwarded connections. The kubelet's probes are plaintext
//! too, so the proxy answers them at `--probe-port`.

use crate::authz::audit::{Call, Outcome};
use crate::authz::policy::Mtls;
use crate::context::Context;
use crate::io::linger::reset_on_drop;
use crate::listen::accept;
use crate::listen::conn_limit::Gate;
use crate::listen::original_dst::{original, pass_on};
use crate::telemetry::metrics::{Direction, Verdict};
use sealane_trust::clock;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// Whether connections to the application's own ports are redirected to the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppPorts {
    /// They are redirected to the proxy.
    Captured,
    /// Connections to the application's ports bypass the proxy.
    Open,
}

impl AppPorts {
    /// Enabled if `--capture-inbound` has an address.
    pub(crate) fn taken_at(listener: Option<SocketAddr>) -> Self {
        if listener.is_some() { AppPorts::Captured } else { AppPorts::Open }
    }

    /// Why the proxy cannot enforce the pod's mTLS mode; empty if it can.
    pub(crate) fn gap(self, mtls: Mtls) -> &'static str {
        match (self, mtls) {
            (AppPorts::Captured, _) | (AppPorts::Open, Mtls::Permissive) => "",
            (AppPorts::Open, Mtls::Audit) => {
                "callers without a proxy are not reported, because the proxy runs without --capture-inbound: replace the pod, so \
                 that its connections are captured"
            }
            (AppPorts::Open, Mtls::Strict) => {
                "callers without a proxy still reach the application, because the proxy runs without --capture-inbound: replace \
                 the pod, so that its connections are captured"
            }
        }
    }
}

/// The audit outcome for a plaintext caller; `None` in permissive mode.
fn answer(mtls: Mtls) -> Option<Outcome> {
    match mtls {
        Mtls::Permissive => None,
        Mtls::Audit => Some(Outcome::Passed),
        Mtls::Strict => Some(Outcome::Refused),
    }
}

/// Serves captured connections until the proxy drains.
pub(crate) async fn serve(context: Arc<Context>, gate: Arc<Gate>, listener: TcpListener) {
    accept(listener, context.drain.began(), |stream, from| {
        context.drain.serve(captured(Arc::clone(&context), Arc::clone(&gate), stream, from));
    })
    .await;
}

async fn captured(context: Arc<Context>, gate: Arc<Gate>, stream: TcpStream, from: SocketAddr) {
    let pass = match gate.enter(from.ip()) {
        Ok(pass) => pass,
        Err(closed) => {
            context.metrics.turned_away(closed.reason());
            return reset_on_drop(&stream);
        }
    };
    // There is no handshake, so the connection is never evicted.
    pass.settle();
    let Some(to) = original(&stream).filter(|to| !context.is_own(*to)) else {
        context.metrics.turned_away("made_to_the_capture_listener");
        return reset_on_drop(&stream);
    };
    lead(&context, stream, from, to).await;
}

/// Forwards a plaintext connection to the application, or rejects it.
async fn lead(context: &Context, stream: TcpStream, from: SocketAddr, to: SocketAddr) {
    let connection = context.connections.begin(Direction::Plain, None, from);
    // Read the mode after the connection is recorded, so that a later change revokes it.
    let answer = answer(context.current.load().mtls);
    if let Some(outcome) = answer {
        let caller = from.ip().to_canonical().to_string();
        let call = Call { service: None, caller: &caller, policies: &[], outcome };
        context.metrics.judged.note(call, clock::now());
    }
    if answer == Some(Outcome::Refused) {
        reset_on_drop(&stream);
        return connection
            .end(Verdict::Refused, "the pod's policy requires mTLS, and the caller has no proxy");
    }
    pass_on(context, stream, to, connection).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::snapshot::Snapshot;
    use crate::role::tests::{LOCALHOST, context, hear, listener, says};

    /// Whether a plaintext caller gets a response, and the counts of denied and audited calls.
    async fn called(mtls: Mtls) -> (bool, u64, u64) {
        let (context, app) = (context(Vec::new()), says("hello").await);
        context.current.store(Snapshot { mtls, ..Snapshot::default() });
        let (captured, entry) = listener().await;
        let serving = Arc::clone(&context);
        tokio::spawn(async move {
            let (stream, from) = captured.accept().await.unwrap();
            lead(&serving, stream, from, app).await;
        });
        let heard = hear(entry).await.is_ok_and(|heard| heard == "hello");
        let judged = &context.metrics.judged;
        let callers: Vec<String> = judged.report().into_iter().map(|calls| calls.caller).collect();
        let expected = if mtls == Mtls::Permissive { vec![] } else { vec![LOCALHOST.to_string()] };
        assert_eq!(callers, expected, "{mtls:?}");
        (heard, judged.refused.get(), judged.passed.get())
    }

    #[tokio::test]
    async fn callers_without_a_proxy_pass_or_are_reported_or_refused() {
        assert_eq!(called(Mtls::Permissive).await, (true, 0, 0));
        assert_eq!(called(Mtls::Audit).await, (true, 0, 1));
        assert_eq!(called(Mtls::Strict).await, (false, 1, 0));
    }

    #[test]
    fn a_proxy_says_when_it_can_not_do_what_the_policy_asks_for() {
        let says_so = |ports: AppPorts| {
            [Mtls::Permissive, Mtls::Audit, Mtls::Strict].map(|mtls| !ports.gap(mtls).is_empty())
        };
        assert_eq!(says_so(AppPorts::Captured), [false; 3]);
        assert_eq!(says_so(AppPorts::Open), [false, true, true]);
    }
}
