//! Decides in node mode whether an application's `connect` succeeds, while the supervisor keeps its SYN queued.
//!
//! An accepted SYN only reaches the capture listener, where the connection is routed as any other. So in doubt it is accepted.

use super::capture::{CaptureTarget, capture_target, local_target};
use super::connect::NO_ENDPOINTS_MESSAGE;
use super::egress::decision::EgressCall;
use super::egress::service_endpoint::first_if_all_refused;
use super::passthrough::UnroutedReason;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::{ConfigSnapshot, OutboundPort};
use crate::context::ProxyContext;
use crate::io::preconnect::PreconnectState;
use crate::telemetry::connection_stats::ConnectFailure;
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::tls::client::connect;
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_capture::syn_check::{SynAnswer, SynQuery, SynVerdict};
use sealane_core::diagnostics::summary::CallFailureReason;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A verdict must reach the kernel before the SYN's first retransmission (1 s), which would be accepted without one.
const VERDICT_TIMEOUT: Duration = Duration::from_millis(600);

/// Answers the supervisor until the worker drains. The length of the kernel's queue limits the concurrent checks.
pub(crate) async fn serve(context: Arc<ProxyContext>) {
    let Some(channel) = context.supervisor.as_ref().and_then(|link| link.syn_channel.as_ref()) else {
        return;
    };
    let (context, mut checks) = (&*context, FuturesUnordered::new());
    loop {
        tokio::select! {
            received = channel.receive() => {
                let Some(query) = received.ok().and_then(|(bytes, _)| SynQuery::decode(&bytes)) else { break };
                checks.push(async move {
                    let answer = SynAnswer { id: query.id, verdict: check(context, query).await };
                    channel.send(&answer.encode(), &[]).await
                });
            }
            Some(sent) = checks.next() => if sent.is_err() { break },
            () = context.connections.drain.wait_draining() => break,
        }
    }
    channel.shutdown();
}

async fn check(context: &ProxyContext, query: SynQuery) -> SynVerdict {
    let deadline = Instant::now() + VERDICT_TIMEOUT;
    let (target, _subscription) = match capture_target(context, Some(query.destination)) {
        CaptureTarget::Lookup(to) => match timeout_at(deadline, local_target(context, to)).await {
            Ok(found) => found,
            Err(_) => return SynVerdict::Accept,
        },
        target => (target, None),
    };
    // No packet may leave before the EgressPolicies have decided, and a refused request must get its 403.
    if let CaptureTarget::Unrouted(to, UnroutedReason::OutsideCluster) = target
        && context.current.load().egress.is_enforced()
        && timeout_at(deadline, EgressCall::new(context, to).keeps_destination(context)).await != Ok(true)
    {
        return SynVerdict::Accept;
    }
    match target {
        CaptureTarget::Outbound(destination) => check_endpoints(context, query, &destination),
        CaptureTarget::Unrouted(_, UnroutedReason::OutsideMesh | UnroutedReason::OutsideCluster)
            if !context.is_full(TrafficDirection::Passthrough) =>
        {
            check_passthrough(context, query, deadline).await
        }
        _ => SynVerdict::Accept,
    }
}

fn check_endpoints(context: &ProxyContext, query: SynQuery, destination: &OutboundDestination) -> SynVerdict {
    let snapshot = context.current.load();
    // A call that EgressPolicies refuse must be reported, and a request must get its 403.
    let is_dead = |port: &OutboundPort| !can_serve(&snapshot, port) && first_if_all_refused(port).is_none();
    let Some(to) = snapshot.resolve(destination).filter(|to| is_dead(&to.port)) else {
        return SynVerdict::Accept;
    };
    let unusable = to.port.choices.iter().find_map(|choice| choice.dial.as_ref().err());
    let why = unusable.map_or_else(|| NO_ENDPOINTS_MESSAGE.to_owned(), ToString::to_string);
    let failure = ConnectFailure::new(CallFailureReason::NoHealthyUpstream, &why);
    let connection = context.connections.begin(TrafficDirection::Outbound, to.service, query.source);
    connection.fail(ConnectionResult::Refused, why, &[failure]);
    SynVerdict::Refuse
}

/// Whether a connection to the port can reach an endpoint, or get a response from an HTTP route.
pub(crate) fn can_serve(snapshot: &ConfigSnapshot, port: &OutboundPort) -> bool {
    let has_endpoint = |port: &OutboundPort| port.choices.iter().any(|choice| choice.dial.is_ok());
    let Some(routing) = &port.routing else { return has_endpoint(port) };
    let Some(matcher) = &routing.matcher else { return has_endpoint(port) };
    let mut backends = matcher.routes().rules.iter().flat_map(|rule| &rule.backends);
    matcher.routes().kind.is_http()
        || backends.any(|weighted| {
            snapshot.resolve_backend(&**routing, &weighted.backend).is_ok_and(|to| has_endpoint(&to.port))
        })
}

async fn check_passthrough(context: &ProxyContext, query: SynQuery, deadline: Instant) -> SynVerdict {
    let to = query.destination;
    let Some(mut state) = context.preconnects.open(to, connect(to, context.mark)) else {
        return SynVerdict::Accept;
    };
    // After a timeout, the state is still `Connecting`.
    drop(timeout_at(deadline, state.wait_for(|state| *state != PreconnectState::Connecting)).await);
    let state = *state.borrow();
    match state {
        PreconnectState::Connecting => SynVerdict::Defer,
        PreconnectState::Connected => SynVerdict::Accept,
        PreconnectState::Failed(kind) => {
            let connection = context.connections.begin(TrafficDirection::Passthrough, None, query.source);
            connection.update(|info| info.upstream = Some(to.to_string()));
            connection.end(ConnectionResult::Failed, kind.to_string());
            SynVerdict::Refuse
        }
    }
}
