//! The life of a connection at a door: a pod without a proxy calls an import.
//!
//! Its address says which pod that is, because the agent says whom addresses belong to. The gateway then calls as a sidecar
//! does, under a certificate that names the pod's workload. Whoever is not known calls nobody.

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

/// How long a source that nobody knows may wait: the API server hears of a new pod's address a second or two after the pod has
/// begun, and the pod may call at once.
const NEW: Duration = Duration::from_secs(5);
/// How long a stranger has to show that it only asks whether somebody listens: an agent's reset follows its connection at once.
const RING: Duration = Duration::from_millis(250);
/// How often the log names one source that nobody knows.
const WARNED: Duration = Duration::from_secs(60);
/// The most sources that the log names in that time: more say nothing new.
const MOST_WARNED: usize = 256;

/// What all doors of a gateway share.
pub(crate) struct Porter {
    /// What every stage shares.
    pub(crate) context: Arc<Context>,
    /// The bounds of connections from pods: one of them must not take the place of all.
    pub(crate) gate: Arc<Gate>,
    /// The certificates to call under.
    pub(crate) behalves: Arc<Behalves>,
    warned: Mutex<Warned>,
}

impl Porter {
    /// One that has let nobody in yet.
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
            tracing::warn!(address = %from, why = %why, "turned away a call to an import, because nobody knows which pod \
                                                         it comes from");
        }
    }

    /// Has the agent told of a call that is not led on. Nobody else can tell people why: the caller sees a connection that ends.
    fn tell(&self, door: &Door, caller: String, why: String) {
        self.context.metrics.judged.turned_away(&door.service, caller, why, clock::now());
    }
}

/// When the log named which source.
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

/// Leads a connection that came in at a port, as long as that port still means the same.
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
    // An agent only asks whether somebody listens here.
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
    // It does not dally: nothing is expected of it.
    pass.settle();
    let snapshot = context.current.load();
    let outbound =
        snapshot.outbound.get(&door.service).filter(|_| snapshot.doors.get(&listen) == Some(&door));
    let Some(outbound) = outbound.cloned() else {
        context.metrics.turned_away("closed_door");
        return reset_on_drop(&client);
    };
    drop(snapshot);
    // Apart: an agent and a stranger must not have room for it.
    Box::pin(lead(&porter, client, (source, from), &origin, &door, &outbound)).await;
    drop(pass);
}

/// Waits until a connection is reset before its first byte. So an agent asks whether somebody listens, and one that has just
/// started does so before the gateway knows its address. That is no call, and nobody is told of it.
async fn rang(client: &TcpStream) {
    if !client.peek(&mut [0]).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset) {
        std::future::pending::<()>().await;
    }
}

/// Whom a source belongs to. One that nobody knows may be a new pod's, or a new agent's.
async fn whose(porter: &Porter, source: IpAddr) -> Result<Arc<Origin>, Stranger> {
    let origins = &porter.context.current.origins;
    let known = origins.whose(source);
    if known.is_ok() {
        return known;
    }
    // Whoever waits dallies: many strangers make room for each other, and not for pods.
    let Ok(pass) = porter.gate.enter(source) else { return known };
    if !matches!(known, Err(Stranger::NoPod)) {
        // It stays a stranger, whatever the agent says meanwhile.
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
            let why = format!("no certificate to call for {workload}: {error}");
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

/// Where a door leads. One of a single endpoint never leads to another, not even when that one does not answer.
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
