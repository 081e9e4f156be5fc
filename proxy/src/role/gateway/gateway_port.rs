//! Handles a connection at a gateway port, where a pod without a proxy calls an import.
//!
//! The source address identifies the pod, by the agent's address mapping. The gateway then calls as a sidecar does, with a
//! delegated certificate for the pod's workload. Unknown sources are rejected.

use crate::balance::picker;
use crate::config::snapshot::{Choice, Door, Outbound};
use crate::config::workload_index::{Origin, Stranger};
use crate::context::Context;
use crate::identity::Behalves;
use crate::io::linger::reset_on_drop;
use crate::listen::conn_limit::Gate;
use crate::outbound::{self, Behalf, Call};
use crate::telemetry::connection_stats::Failure;
use crate::telemetry::metrics::{Direction, Verdict};
use sealane_core::diagnostics::summary::Reason;
use sealane_core::model::service::SessionAffinity;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a connection from an unknown source waits to be identified. The API server learns a new pod's address a second
/// or two after the pod starts, and the pod may call at once.
const NEW: Duration = Duration::from_secs(5);
/// How long to wait for an unknown source's reset, which marks an agent's port check. An agent resets right after it
/// connects.
const RING: Duration = Duration::from_millis(250);
/// The minimum interval between warnings about one unknown source.
const WARNED: Duration = Duration::from_secs(60);
/// The maximum number of sources warned about per interval.
const MOST_WARNED: usize = 256;

/// The state that all gateway ports share.
pub(crate) struct Porter {
    /// The shared proxy state.
    pub(crate) context: Arc<Context>,
    /// Limits connections from pods, so that one pod cannot starve the others.
    pub(crate) gate: Arc<Gate>,
    /// The delegated certificates for outbound calls.
    pub(crate) behalves: Arc<Behalves>,
    warned: Mutex<Warned>,
}

impl Porter {
    /// Creates the shared state.
    pub(crate) fn new(context: Arc<Context>, gate: Arc<Gate>, behalves: Arc<Behalves>) -> Arc<Self> {
        Arc::new(Porter { context, gate, behalves, warned: Mutex::default() })
    }

    fn turn_away(&self, client: &TcpStream, from: IpAddr, door: &Door, why: Stranger) {
        reset_on_drop(client);
        self.context.metrics.turned_away("unknown_origin");
        self.tell(door, from.to_string(), why.to_string());
        let failure = Failure::new(Reason::NotAllowed, why.to_string());
        self.context.connections.failed(Direction::Outbound, &door.service, failure);
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_due(from, Instant::now()) {
            tracing::warn!(address = %from, why = %why, "rejected a call to an import, because its source address belongs to no known pod");
        }
    }

    /// Reports a rejected call to the agent. This is the only way for users to learn the reason: the caller just sees a
    /// reset.
    fn tell(&self, door: &Door, caller: String, why: String) {
        self.context.metrics.judged.turned_away(&door.service, caller, why, clock::now());
    }
}

/// Rate-limits warnings by source address.
#[derive(Debug, Default)]
struct Warned(BTreeMap<IpAddr, Instant>);

impl Warned {
    fn is_due(&mut self, source: IpAddr, now: Instant) -> bool {
        self.0.retain(|_, at| now.saturating_duration_since(*at) < WARNED);
        let is_due = !self.0.contains_key(&source) && self.0.len() < MOST_WARNED;
        if is_due {
            self.0.insert(source, now);
        }
        is_due
    }
}

/// Handles a connection at a gateway port, if the port still has the same target.
pub(crate) async fn connection(
    porter: Arc<Porter>,
    client: TcpStream,
    from: SocketAddr,
    (listen, door): (u16, Arc<Door>),
) {
    let context = &porter.context;
    let source = from.ip().to_canonical();
    let origin = tokio::select! {
        biased;
        found = whose(&porter, source) => match found {
            Ok(origin) => origin,
            Err(stranger) => return porter.turn_away(&client, source, &door, stranger),
        },
        () = rang(&client) => return,
    };
    // An agent only checks that the port is open.
    if origin.workload.is_none() {
        return;
    }
    let pass = match porter.gate.enter(source) {
        Ok(pass) => pass,
        Err(closed) => {
            context.metrics.turned_away(closed.reason());
            return reset_on_drop(&client);
        }
    };
    // There is no handshake, so the connection is never evicted.
    pass.settle();
    let snapshot = context.current.load();
    let outbound =
        snapshot.outbound.get(&door.service).filter(|_| snapshot.doors.get(&listen) == Some(&door));
    let Some(outbound) = outbound.cloned() else {
        context.metrics.turned_away("closed_door");
        return reset_on_drop(&client);
    };
    drop(snapshot);
    // Boxed, so that port checks and unknown sources do not pay for this future's memory.
    Box::pin(lead(&porter, client, (source, from), &origin, &door, &outbound)).await;
    drop(pass);
}

/// Waits until a connection is reset before its first byte. That is an agent's port check, which a new agent makes before
/// the gateway knows its address. It is not a call, and is not reported.
async fn rang(client: &TcpStream) {
    if !client.peek(&mut [0]).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset) {
        std::future::pending::<()>().await;
    }
}

/// Looks up the owner of a source address. An unknown one may belong to a new pod or a new agent.
async fn whose(porter: &Porter, source: IpAddr) -> Result<Arc<Origin>, Stranger> {
    let origins = &porter.context.current.origins;
    let known = origins.whose(source);
    if known.is_ok() {
        return known;
    }
    // A waiting connection counts as a pending handshake, so unknown sources evict each other, never known pods.
    let Ok(pass) = porter.gate.enter(source) else { return known };
    if !matches!(known, Err(Stranger::NoPod)) {
        // The source stays rejected, whatever the agent reports meanwhile.
        let _ = timeout(RING, pass.evicted()).await;
        return known;
    }
    tokio::select! {
        found = origins.whose_soon(source, NEW) => found,
        () = pass.evicted() => known,
    }
}

async fn lead(
    porter: &Porter,
    client: TcpStream,
    (source, from): (IpAddr, SocketAddr),
    origin: &Origin,
    door: &Door,
    outbound: &Outbound,
) {
    let Porter { context, behalves, .. } = porter;
    let connection = context.connections.begin(Direction::Outbound, Some(&door.service), from);
    let (Some(choices), Some(workload)) = (choices(outbound, door), &origin.workload) else {
        reset_on_drop(&client);
        let Door { service, port, .. } = door;
        let why = format!("port {port} of {service} is not imported here");
        let failure = Failure::new(Reason::NowhereToGo, &why);
        return connection.fail(Verdict::Refused, why, &[failure]);
    };
    let identity = match behalves.of(workload).await {
        Ok(identity) => identity,
        Err(error) => {
            reset_on_drop(&client);
            let why = format!("no certificate to call on behalf of {workload}: {error}");
            porter.tell(door, format!("{source} ({workload})"), why.clone());
            let failure = Failure::new(Reason::Certificate, &why);
            return connection.fail(Verdict::Failed, why, &[failure]);
        }
    };
    let keeps = outbound.affinity == SessionAffinity::ClientIp;
    let call = Call {
        choices,
        client: keeps.then(|| picker::mark(source.to_string().as_bytes())),
        behalf: Some(Behalf { identity, source: Some(source), over: origin.over.clone() }),
    };
    outbound::opaque(context, client, &call, connection).await;
}

/// The choices for a gateway port. A port for a single endpoint never fails over to another.
fn choices<'a>(outbound: &'a Outbound, door: &Door) -> Option<&'a [Arc<Choice>]> {
    let port = outbound.ports.get(&door.port)?;
    match &door.endpoint {
        None => Some(&port.choices),
        Some(endpoint) => port.endpoints.get(endpoint).map(Vec::as_slice),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_source_is_named_once_a_minute_and_few_of_many() {
        let (mut warned, start) = (Warned::default(), Instant::now());
        let ip = |n: u16| IpAddr::from([10, 0, n.to_be_bytes()[0], n.to_be_bytes()[1]]);
        assert!(warned.is_due(ip(0), start));
        assert!(!warned.is_due(ip(0), start + WARNED / 2) && warned.is_due(ip(1), start + WARNED / 2));
        assert!(warned.is_due(ip(0), start + WARNED));
        let due = (0..1000).filter(|n| warned.is_due(ip(*n), start + 3 * WARNED)).count();
        assert_eq!(due, MOST_WARNED);
    }
}
