//! Active health check of this cluster's gateways: TCP probes find out which gateway ports they listen on.
//!
//! Invariant: each probe is reset immediately, without sending a byte. That is how a gateway distinguishes it from a call,
//! even before it knows a new agent's address.

use super::probe_schedule::{PortProbe, PortProbeSchedule};
use super::system_pods::ReadyGateways;
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::gateway_ports::{GatewayPortMap, OpenGatewayPorts};
use sealane_runtime::watch_ext;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// The connect timeout of a port probe. It is short, because the gateway is in the same cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit on concurrent port probes: enough to probe a thousand ports quickly without burdening a busy gateway.
const MAX_CONCURRENT_PROBES: usize = 32;

/// The inputs and output of the gateway port prober.
#[derive(Debug)]
pub struct GatewayPortProber {
    /// The gateways that are ready.
    pub ready: watch::Receiver<ReadyGateways>,
    /// The gateway ports to probe.
    pub gateway_ports: watch::Receiver<Arc<GatewayPortMap>>,
    /// This replica's role in the leader election. Only the leader probes.
    pub leadership: Leadership,
    /// Publishes the open ports of each gateway.
    pub listening: watch::Sender<Arc<OpenGatewayPorts>>,
}

/// Probes the gateways until stopped.
pub async fn run_port_prober(mut prober: GatewayPortProber, stop: CancellationToken) {
    let (mut schedule, mut open) = (PortProbeSchedule::default(), FuturesUnordered::new());
    let mut inputs_changed = true;
    loop {
        if inputs_changed {
            let gateway_ports = prober.gateway_ports.borrow_and_update().values().copied().collect();
            schedule.update(Instant::now(), &prober.ready.borrow_and_update(), &gateway_ports);
        }
        let is_leader = prober.leadership.may_write();
        if is_leader {
            open.extend(
                schedule.next(Instant::now(), MAX_CONCURRENT_PROBES - open.len()).into_iter().map(probe_port),
            );
        }
        if let Some(listening) = schedule.take_changes() {
            watch_ext::send_if_changed(&prober.listening, Arc::new(listening));
        }
        let due = schedule.due().filter(|_| is_leader && open.len() < MAX_CONCURRENT_PROBES);
        inputs_changed = tokio::select! {
            () = stop.cancelled() => return,
            Some((probe, listens)) = open.next() => {
                schedule.record_result(Instant::now(), probe, listens);
                false
            }
            changed = prober.ready.changed() => if changed.is_err() { return } else { true },
            changed = prober.gateway_ports.changed() => if changed.is_err() { return } else { true },
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => false,
            () = prober.leadership.writable(), if !is_leader => false,
        };
    }
}

async fn probe_port(probe: PortProbe) -> (PortProbe, bool) {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((probe.gateway, probe.port))).await;
    let Ok(Ok(stream)) = connected else { return (probe, false) };
    // Close the probe with a TCP reset. If that fails, the gateway at worst reports a denied caller.
    let _ = stream.set_zero_linger();
    (probe, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_k8s::leader_election::ReplicaRole;
    use sealane_agent_model::gateway_ports::GatewayPortKey;
    use std::net::IpAddr;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn leader_probes_gateway_ports() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let key = GatewayPortKey { service: "shop/web".parse().unwrap(), endpoint: None, port: 80 };
        let gateway_ports = watch::Sender::new(Arc::new(GatewayPortMap::from([(key, at.port())])));
        let ready: watch::Sender<ReadyGateways> = watch::Sender::new(ReadyGateways::from([(at.ip(), None)]));
        let standing = watch::Sender::new(ReplicaRole::Follower);
        let listening: watch::Sender<Arc<OpenGatewayPorts>> = watch::Sender::default();
        let mut receiver = listening.subscribe();
        let prober = GatewayPortProber {
            ready: ready.subscribe(),
            gateway_ports: gateway_ports.subscribe(),
            leadership: Leadership::new(standing.subscribe()),
            listening,
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(run_port_prober(prober, stop.clone()));
        standing.send_replace(ReplicaRole::Leader { term: 1, until: None, agent: None });
        let expected: (IpAddr, u16) = (at.ip(), at.port());
        let found = |receiver: &Arc<OpenGatewayPorts>| {
            receiver.get(&expected.0).is_some_and(|d| d.contains(&expected.1))
        };
        let waited = timeout(Duration::from_secs(20), receiver.wait_for(found)).await;
        assert!(matches!(waited, Ok(Ok(_))), "the gateway was not discovered");
        let (rung, _) = listener.accept().await.unwrap();
        let end = rung.peek(&mut [0]).await.map_err(|error| error.kind());
        assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset));
        stop.cancel();
        task.await.unwrap();
    }
}
