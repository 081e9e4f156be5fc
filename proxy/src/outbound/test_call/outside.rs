//! A test connection to an outside host. The proxy acts as a client that resolves the host, and names it in TLS or HTTP.
//!
//! Invariants: it obeys the pod's EgressPolicies, sends no data, and is no observed call. It never dials a host-local or cluster
//! address, so it gives an administrator of the federation no way into the cluster.

use super::trace::TestCallTrace;
use crate::context::ProxyContext;
use crate::outbound::call::OutboundCall;
use crate::outbound::connect::ConnectAttempts;
use crate::outbound::egress::decision::{EgressCall, OutsideRoute, is_outside};
use crate::outbound::egress::dial::{connect_any, exit_port};
use crate::outbound::exit::ExitTarget;
use crate::outbound::test_observer::{StepFailure, TestCallObserver, TestStep};
use crate::telemetry::metrics::{ConnectionResult, TrafficDirection};
use crate::tls::error_text;
use sealane_route::egress::{HostName, Via};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// The most addresses of a name that are tested.
const MAX_ADDRESSES: usize = 8;

/// The host of a test connection.
#[derive(Debug)]
pub(crate) enum TestHost {
    Name(HostName),
    Address(IpAddr),
}

pub(super) async fn run(
    context: &ProxyContext,
    host: TestHost,
    port: u16,
    trace: &mut TestCallTrace,
) -> Result<(), StepFailure> {
    let (addresses, name) = match host {
        TestHost::Name(name) => (resolve(context, &name, trace).await?, Some(name)),
        TestHost::Address(address) => (vec![address], None),
    };
    let (mut direct, mut exit, mut refusal) = (Vec::new(), None, None);
    for address in addresses {
        let mut call = EgressCall::new(context, SocketAddr::new(address.to_canonical(), port));
        call.claimed_name.clone_from(&name);
        call.resolve_tcp_hosts(context).await;
        match call.route(context).await {
            Ok(OutsideRoute::Direct(allowed)) => direct.extend(allowed),
            Ok(OutsideRoute::Exit { via, target }) => exit = Some((via, target)),
            Err(error) => refusal = Some(error),
        }
    }
    let began = Instant::now();
    let reached = match (exit, refusal) {
        (Some((via, target)), _) => {
            trace.add(TestStep::Policy, format!("the proxy uses the exit {}", via.service), Duration::ZERO);
            connect_through_exit(context, &via, &target).await?
        }
        (None, Some(error)) if direct.is_empty() => return Err(StepFailure::new(TestStep::Policy, error)),
        (None, _) => {
            trace.add(TestStep::Policy, "the proxy allows a direct connection", Duration::ZERO);
            connect_directly(context, direct).await?
        }
    };
    trace.add(TestStep::Connection, reached, began.elapsed());
    Ok(())
}

async fn resolve(
    context: &ProxyContext,
    name: &HostName,
    trace: &mut TestCallTrace,
) -> Result<Vec<IpAddr>, StepFailure> {
    let began = Instant::now();
    let resolved = context.resolver.resolve(name).await;
    let resolved = resolved
        .map_err(|cause| StepFailure::new(TestStep::Dns, format!("cannot resolve {name}: {cause}")))?;
    let addresses = Vec::from_iter(resolved.iter().copied().take(MAX_ADDRESSES));
    let listed = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
    trace.add(TestStep::Dns, format!("{name} is {listed}"), began.elapsed());
    Ok(addresses)
}

fn connection_failure(message: impl ToString) -> StepFailure {
    StepFailure::new(TestStep::Connection, message)
}

async fn connect_directly(context: &ProxyContext, addresses: Vec<SocketAddr>) -> Result<String, StepFailure> {
    for to in &addresses {
        if !is_outside(context, *to).await {
            return Err(connection_failure(format!(
                "not tested, because {} is a loopback, link-local or cluster address",
                to.ip()
            )));
        }
    }
    let reached = connect_any(context, &addresses).await.and_then(|stream| stream.peer_addr());
    reached
        .map(|address| format!("{address} accepted it"))
        .map_err(|error| connection_failure(error_text(&error)))
}

async fn connect_through_exit(
    context: &ProxyContext,
    via: &Via,
    target: &ExitTarget,
) -> Result<String, StepFailure> {
    let (port, observer) =
        (exit_port(context, via, target.port).map_err(connection_failure)?, TestCallObserver::default());
    let call = OutboundCall { test: Some(&observer), exit: Some(target), ..OutboundCall::new(&port.choices) };
    let connection = context.connections.begin(
        TrafficDirection::Probe,
        Some(&via.service),
        (Ipv4Addr::LOCALHOST, 0).into(),
    );
    let mut attempts = ConnectAttempts::new(&call);
    let Some((mut opened, choice, _)) = attempts.next(context, &connection).await else {
        connection.end(ConnectionResult::Refused, attempts.reasons.as_str());
        return Err(connection_failure(attempts.reasons));
    };
    // The host has accepted, so the test has passed even if the exit closes first.
    drop(opened.upstream.shutdown().await);
    connection.end(ConnectionResult::Closed, "");
    let skipped =
        if attempts.reasons.is_empty() { String::new() } else { format!(" (skipped: {})", attempts.reasons) };
    Ok(format!("the exit in {} reached the host{skipped}", choice.cluster))
}
