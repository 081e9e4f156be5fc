//! Revocation of open connections. They outlive their export, or their caller's authorization, only for a grace period.
//!
//! The called side decides for both. A connection is revoked only because of its service or its caller's cluster, never
//! because of new roots or certificates. If an access policy denies it, it ends at once: a denial is deliberate, while an
//! export may be missing by mistake.

use crate::authz::audit::{Call, Outcome};
use crate::authz::imports;
use crate::authz::peer::Peer;
use crate::authz::policy::{Judgement, Mtls, Subject, judge};
use crate::config::snapshot::{Place, Snapshot};
use crate::context::Context;
use crate::telemetry::connections::{BARRED, Open, REVOKED};
use crate::telemetry::metrics::Direction;
use imbl::OrdMap;
use sealane_core::identity::SpiffeId;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// Bounds of the check interval. A revocation may be late by one interval.
const SHORTEST: Duration = Duration::from_millis(10);
const LONGEST: Duration = Duration::from_secs(10);

/// Forever terminates connections that have been unauthorized for `grace`, and those that access policies deny.
pub(crate) async fn follow(context: Arc<Context>, grace: Duration) {
    let mut revoked = Revoked::default();
    let mut looks = interval((grace / 20).clamp(SHORTEST, LONGEST));
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut changes = context.current.changes();
    let mut seen = (OrdMap::new(), Mtls::default());
    loop {
        let is_change = tokio::select! {
            _ = looks.tick() => false,
            Ok(()) = changes.changed() => true,
        };
        let snapshot = context.current.load();
        // Most changes affect only imports, and revoke nothing.
        if is_change && snapshot.inbound.ptr_eq(&seen.0) && snapshot.mtls == seen.1 {
            continue;
        }
        seen = (snapshot.inbound.clone(), snapshot.mtls);
        bar(&context, &snapshot);
        if is_change {
            continue;
        }
        let open = context.connections.open();
        let over =
            revoked.follow(&open, |connection| is_entitled(&snapshot, connection), grace, Instant::now());
        for connection in over {
            connection.revoked.tell(REVOKED);
        }
    }
}

/// Terminates the connections that access policies deny.
fn bar(context: &Context, snapshot: &Snapshot) {
    let guarded = guarded(snapshot);
    if guarded.is_empty() && snapshot.mtls != Mtls::Strict {
        return;
    }
    for connection in context.connections.open() {
        let Some(policies) = barred(snapshot, &guarded, &connection) else { continue };
        if connection.revoked.tell(BARRED) {
            let address = connection.from.ip().to_canonical();
            let caller = connection.peer.as_ref().map_or_else(|| address.to_string(), ToString::to_string);
            let (service, outcome) = (connection.service.as_ref(), Outcome::Refused);
            let call = Call { service, caller: &caller, policies: &policies, outcome };
            context.metrics.judged.note(call, clock::now());
        }
    }
}

/// The backends with access policies, by application address.
type Guarded<'a> = BTreeMap<SocketAddr, &'a Place>;

fn guarded(snapshot: &Snapshot) -> Guarded<'_> {
    let places = snapshot.inbound.values().flat_map(|inbound| inbound.ports.values().flatten());
    let guarded = places.filter(|place| !place.access.is_empty());
    guarded.map(|place| (place.application(), &**place)).collect()
}

/// The policies that would deny this connection now. The list is empty if the pod's mTLS mode denies it.
fn barred(snapshot: &Snapshot, guarded: &Guarded<'_>, connection: &Open) -> Option<Vec<String>> {
    if connection.direction == Direction::Plain {
        return (snapshot.mtls == Mtls::Strict).then(Vec::new);
    }
    let (place, id) = (guarded.get(&connection.application?)?, connection.peer.as_ref()?);
    let caller = Subject::new(id, &cluster_of(snapshot, id)?.name);
    match judge(&place.access, &caller, place.app_port) {
        Judgement::Refused(policies) => Some(policies),
        Judgement::Admitted | Judgement::Tried(_) => None,
    }
}

fn cluster_of<'a>(snapshot: &'a Snapshot, id: &SpiffeId) -> Option<&'a Arc<Peer>> {
    snapshot.peers.values().find(|peer| peer.trust_domain == *id.trust_domain())
}

/// Whether the service and the caller's cluster would still authorize this connection.
fn is_entitled(snapshot: &Snapshot, connection: &Open) -> bool {
    let Some(service) = &connection.service else { return true };
    let inbound = snapshot.inbound.get(service);
    match connection.direction {
        Direction::Outbound | Direction::Passthrough | Direction::Plain | Direction::Probe => true,
        // A forwarding gateway cannot see the caller's identity.
        Direction::Gateway => inbound.is_some(),
        Direction::Inbound => inbound.is_some_and(|inbound| {
            let calls = |id: &SpiffeId| {
                cluster_of(snapshot, id).is_some_and(|cluster| imports(cluster, &inbound.importers))
            };
            connection.peer.as_ref().is_none_or(calls)
        }),
    }
}

/// When each open connection lost its authorization, by connection number.
#[derive(Debug, Default)]
struct Revoked(BTreeMap<u64, Instant>);

impl Revoked {
    /// Updates the timers, and returns the connections whose grace period is over.
    fn follow<'a>(
        &mut self,
        open: &'a [Open],
        is_entitled: impl Fn(&Open) -> bool,
        grace: Duration,
        now: Instant,
    ) -> Vec<&'a Open> {
        let before = std::mem::take(&mut self.0);
        let mut over = Vec::new();
        for connection in open.iter().filter(|connection| !is_entitled(connection)) {
            let since = before.get(&connection.number).copied().unwrap_or(now);
            self.0.insert(connection.number, since);
            if now.duration_since(since) >= grace {
                over.push(connection);
            }
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::items::{Item, Key};
    use crate::role::tests::{
        Chain, Cluster, ENDPOINT, LOCALHOST, inbound, listener, nobody, service, target,
    };
    use std::io::ErrorKind;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    fn open(number: u64, direction: Direction, peer: Option<SpiffeId>) -> Open {
        let from = (LOCALHOST, 1).into();
        let revoked = Arc::default();
        Open { number, direction, from, service: Some(service()), peer, application: None, revoked }
    }

    #[tokio::test]
    async fn a_right_ends_with_the_export_or_the_callers_import_and_not_with_a_root() {
        let app = nobody().await;
        let mut chain = Chain::to(app).await;
        let caller = chain.east.id("ns/shop/sa/web");
        let connections = [
            open(1, Direction::Inbound, Some(caller)),
            open(2, Direction::Inbound, None),
            open(3, Direction::Gateway, None),
            open(4, Direction::Outbound, None),
        ];
        let entitled = |chain: &Chain| {
            let snapshot = chain.server.context.current.load();
            connections.each_ref().map(|connection| is_entitled(&snapshot, connection))
        };
        assert_eq!(entitled(&chain), [true; 4]);
        chain.server.tell(vec![Item::Peer(Cluster::new("east").peer(false))]);
        assert_eq!(entitled(&chain), [true; 4], "another root");
        chain.server.tell(vec![inbound(vec![target(ENDPOINT, None, app)], &["west"])]);
        assert_eq!(entitled(&chain), [false, true, true, true], "its cluster does not import it any more");
        chain.server.change(Vec::new(), vec![Key::Inbound(service())]);
        assert_eq!(entitled(&chain), [false, false, false, true], "nobody does");
    }

    #[test]
    fn a_right_that_comes_back_in_time_ends_nothing() {
        let (begun, grace) = (Instant::now(), Duration::from_secs(600));
        let connections = [open(1, Direction::Gateway, None), open(2, Direction::Gateway, None)];
        let mut revoked = Revoked::default();
        let mut over = |after: u64, entitled: &[u64]| -> Vec<u64> {
            let now = begun + Duration::from_secs(after);
            let over = revoked.follow(&connections, |c| entitled.contains(&c.number), grace, now);
            over.into_iter().map(|connection| connection.number).collect()
        };
        assert!(over(0, &[1, 2]).is_empty());
        assert!(over(10, &[]).is_empty());
        assert!(over(609, &[]).is_empty());
        assert!(over(609, &[2]).is_empty());
        assert_eq!(over(610, &[]), [1]);
        assert_eq!(over(1210, &[]), [1, 2]);
    }

    #[tokio::test]
    async fn an_open_connection_goes_on_for_a_while_after_its_export_and_is_then_broken_off() {
        let (listener, app) = listener().await;
        let mut chain = Chain::to(app).await;
        let following = follow(Arc::clone(&chain.server.context), Duration::from_secs(1));
        tokio::spawn(following);
        let mut client = TcpStream::connect(chain.entry).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        chain.server.change(Vec::new(), vec![Key::Inbound(service())]);
        server.write_all(b"still").await.unwrap();
        let mut heard = [0; 5];
        client.read_exact(&mut heard).await.unwrap();
        assert_eq!(&heard, b"still");
        // The client must not mistake the truncated stream for a complete one.
        let ends = timeout(Duration::from_secs(20), client.read_u8()).await.unwrap();
        assert_ne!(ends.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        let ended = &chain.server.connections("inbound", 1).await[0];
        assert_eq!(ended["reason"], crate::telemetry::connections::REVOKED.why);
    }
}
