//! Revokes open connections whose export was removed, or whose caller is no longer authorized, after a grace period.
//!
//! The proxy on the server side decides for both sides. A connection is revoked only because of its service or its caller's
//! cluster, never because of new roots or certificates. A connection that an access policy denies ends at once: a denial is
//! deliberate, while an export may be missing by mistake. So does one whose export lacks its required policy, or whose caller is
//! outside an identity grant.
//!
//! A session whose backend is no longer ready, or whose service has left the configuration, gets GOAWAY. Its streams go on,
//! but callers stop pooling them for new requests.

mod opaque;

use crate::authz::audit::{AuditEvent, AuditOutcome};
use crate::authz::imports;
use crate::authz::mtls::MtlsMode;
use crate::authz::peer::PeerCluster;
use crate::config::snapshot::local::MeshConfig;
use crate::config::snapshot::{ConfigSnapshot, InboundConfig};
use crate::connections::{OpenConnection, PolicyKind, RevocationReason};
use crate::context::ProxyContext;
use crate::telemetry::metrics::TrafficDirection;
use imbl::OrdMap;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_route::access::{AccessDecision, Denial};
use sealane_runtime::aligned_timer;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Bounds of the interval between revocation checks. A revocation may be late by one interval.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long an opaque connection may stay open once its port has a rate limit, so that requests in flight can finish.
const RATE_LIMIT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The delay of the GOAWAY after a service has left the configuration. The gateways get the same change at about the same
/// time. A caller that reconnected before that would be routed here again, and refused.
const REMOVED_SERVICE_GOAWAY_DELAY: Duration = Duration::from_millis(100);

/// Forever terminates connections that have been unauthorized for `grace`, and those that access policies deny.
pub(crate) async fn run_revocation(context: Arc<ProxyContext>, grace: Duration) {
    let (mut revoked, mut unlimited) = (RevocationTimers::default(), RevocationTimers::default());
    let mut ticks = aligned_timer::interval((grace / 20).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL));
    let mut changes = context.connections.watch(PolicyKind::Access);
    let mut last_checked = CheckedConfig::of(&context.current.load());
    loop {
        let is_change = tokio::select! {
            _ = ticks.tick() => false,
            () = changes.changed() => true,
        };
        let snapshot = context.current.load();
        let before = std::mem::replace(&mut last_checked, CheckedConfig::of(&snapshot));
        retire_sessions(&context, &before.inbound, &snapshot.inbound);
        if is_change && !before.may_revoke(&snapshot) {
            continue;
        }
        let open = context.connections.open();
        open.iter().for_each(|connection| revoke_if_denied(&context, &snapshot, connection));
        let opaque = opaque::retire(&open, &snapshot);
        for connection in unlimited.expired(
            &open,
            |connection| !opaque.contains(&connection.number),
            grace.min(RATE_LIMIT_GRACE_PERIOD),
            Instant::now(),
        ) {
            connection.revoked.revoke(RevocationReason::NeedsRequestChecks);
        }
        if is_change {
            continue;
        }
        let expired =
            revoked.expired(&open, |connection| is_authorized(&snapshot, connection), grace, Instant::now());
        for connection in expired {
            connection.revoked.revoke(if connection.is_local {
                RevocationReason::PodLeftMesh
            } else {
                RevocationReason::ExportRemoved
            });
        }
    }
}

type InboundServices = OrdMap<ServiceKey, Arc<InboundConfig>>;

/// The parts of a snapshot that decide about open connections.
struct CheckedConfig {
    inbound: InboundServices,
    mesh: Option<Arc<MeshConfig>>,
    mtls: MtlsMode,
    access_version: u64,
    peers: OrdMap<ClusterName, Arc<PeerCluster>>,
}

impl CheckedConfig {
    fn of(snapshot: &ConfigSnapshot) -> Self {
        let ConfigSnapshot { mtls, access_version, .. } = *snapshot;
        CheckedConfig {
            inbound: snapshot.inbound.clone(),
            mesh: snapshot.mesh.clone(),
            mtls,
            access_version,
            peers: snapshot.peers.clone(),
        }
    }

    /// Whether policies, identity grants or rate limits may have changed. Most changes affect only imports or endpoints.
    fn may_revoke(&self, now: &ConfigSnapshot) -> bool {
        (self.mtls, self.access_version) != (now.mtls, now.access_version)
            || self.mesh.as_ref().map(Arc::as_ptr) != now.mesh.as_ref().map(Arc::as_ptr)
            || !self.peers.ptr_eq(&now.peers) && now.peers.values().any(|peer| !peer.identities.is_all())
            || !self.inbound.ptr_eq(&now.inbound) && opaque::limited_exports(now).next().is_some()
    }
}

/// Sends GOAWAY on the sessions that have a stream to a backend that was ready `before`, and is not `now`.
fn retire_sessions(context: &ProxyContext, before: &InboundServices, now: &InboundServices) {
    if before.ptr_eq(now) {
        return;
    }
    let ready = |service: &InboundConfig| -> BTreeSet<SocketAddr> {
        service.ports.values().flatten().filter(|backend| backend.ready).map(|b| b.application()).collect()
    };
    let mut unready = BTreeSet::new();
    for (key, old) in before {
        if let Some(new) = now.get(key).filter(|new| !Arc::ptr_eq(old, new)) {
            unready.extend(ready(old).difference(&ready(new)).map(|application| (key, *application)));
        }
    }
    let removed: BTreeSet<&ServiceKey> = before.keys().filter(|key| !now.contains_key(*key)).collect();
    if unready.is_empty() && removed.is_empty() {
        return;
    }
    let mut delayed = Vec::new();
    for OpenConnection { service, application, session_goaway, is_local, .. } in context.connections.open() {
        if service.as_ref().zip(application).is_some_and(|backend| unready.contains(&backend)) {
            session_goaway.inspect(CancellationToken::cancel);
        } else if !is_local && service.is_some_and(|service| removed.contains(&service)) {
            delayed.extend(session_goaway);
        }
    }
    if !delayed.is_empty() {
        tokio::spawn(async move {
            tokio::time::sleep(REMOVED_SERVICE_GOAWAY_DELAY).await;
            delayed.iter().for_each(CancellationToken::cancel);
        });
    }
}

/// Terminates a connection if the policies of its pod deny it, its export lacks a required one, or an identity grant excludes it.
pub(super) fn revoke_if_denied(
    context: &ProxyContext,
    snapshot: &ConfigSnapshot,
    connection: &OpenConnection,
) {
    if let Some(reason) = refusal(snapshot, connection) {
        connection.revoked.revoke(reason);
        return;
    }
    let Some(denials) = denials(snapshot, connection) else { return };
    if connection.revoked.revoke(RevocationReason::AccessDenied) {
        let address = connection.from.ip().to_canonical();
        let caller = connection.peer.as_ref().map_or_else(|| address.to_string(), ToString::to_string);
        let (service, outcome) = (connection.service.as_ref(), AuditOutcome::Refused);
        let call = AuditEvent { service, caller: &caller, denials: &denials, outcome };
        context.metrics.authz_audit.record(call, clock::now());
    }
}

/// Why a call to an export would be refused now, whatever the pod's policies say.
fn refusal(snapshot: &ConfigSnapshot, connection: &OpenConnection) -> Option<RevocationReason> {
    if connection.is_local
        || !matches!(connection.direction, TrafficDirection::Inbound | TrafficDirection::Gateway)
    {
        return None;
    }
    let export = connection.service.as_ref().and_then(|service| snapshot.inbound.get(service));
    if export.is_some_and(|export| export.missing_policy.is_some()) {
        return Some(RevocationReason::MissingPolicy);
    }
    let caller = connection.peer.as_ref()?;
    snapshot.peer_of(caller)?.exceeds_grant(caller).then_some(RevocationReason::OutsideGrant)
}

/// Why this connection would be denied now. The list is empty if the pod's mTLS mode denies it.
fn denials(snapshot: &ConfigSnapshot, connection: &OpenConnection) -> Option<Vec<Denial>> {
    let decision = match connection.direction {
        TrafficDirection::Plain if snapshot.mtls == MtlsMode::Strict => return Some(Vec::new()),
        TrafficDirection::Plain => snapshot.own_access.table().decide_plaintext(connection.plaintext_port?),
        _ => {
            let (application, id) = (connection.application?, connection.peer.as_ref()?);
            let policies = Some(connection.access.as_ref()?.table()).filter(|table| !table.is_empty())?;
            policies.decide(&snapshot.peer_of(id)?.caller(id), application.port())
        }
    };
    match decision {
        AccessDecision::Denied(denials) => Some(denials),
        AccessDecision::Allowed | AccessDecision::Audited(_) => None,
    }
}

/// Whether the service and the caller's cluster would still authorize this connection.
fn is_authorized(snapshot: &ConfigSnapshot, connection: &OpenConnection) -> bool {
    if connection.is_local {
        return snapshot.mesh.as_ref().is_some_and(|mesh| !mesh.addresses.is_empty());
    }
    let Some(service) = &connection.service else { return true };
    let inbound = snapshot.inbound.get(service);
    match connection.direction {
        TrafficDirection::Outbound
        | TrafficDirection::Passthrough
        | TrafficDirection::Plain
        | TrafficDirection::Probe => true,
        // A gateway that forwards without decrypting cannot see the caller's identity, so it checks only that the service is
        // still exported.
        TrafficDirection::Gateway => inbound.is_some(),
        TrafficDirection::Inbound => inbound.is_some_and(|inbound| {
            let calls = |id: &SpiffeId| {
                snapshot.peer_of(id).is_some_and(|cluster| imports(cluster, &inbound.importers))
                    || inbound.foreign.as_ref().is_some_and(|foreign| foreign.verifier.admits(id))
            };
            connection.peer.as_ref().is_none_or(calls)
        }),
    }
}

/// When each open connection lost its authorization, by connection number.
#[derive(Debug, Default)]
struct RevocationTimers(BTreeMap<u64, Instant>);

impl RevocationTimers {
    /// Tracks since when each connection has been unauthorized, and returns the connections whose grace period is over.
    fn expired<'a>(
        &mut self,
        open: &'a [OpenConnection],
        is_authorized: impl Fn(&OpenConnection) -> bool,
        grace: Duration,
        now: Instant,
    ) -> Vec<&'a OpenConnection> {
        let before = std::mem::take(&mut self.0);
        let mut expired = Vec::new();
        for connection in open.iter().filter(|connection| !is_authorized(connection)) {
            let since = before.get(&connection.number).copied().unwrap_or(now);
            self.0.insert(connection.number, since);
            if now.duration_since(since) >= grace {
                expired.push(connection);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::items::{ConfigItem, ConfigKey};
    use crate::role::tests::{
        ENDPOINT, LOCALHOST, ProxyChain, TestCluster, closed_address, inbound, listener, service, target,
    };
    use std::io::ErrorKind;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    fn open(number: u64, direction: TrafficDirection, peer: Option<SpiffeId>) -> OpenConnection {
        let from = (LOCALHOST, 1).into();
        let revoked = Arc::default();
        OpenConnection {
            session_goaway: None,
            number,
            direction,
            from,
            service: Some(service()),
            peer,
            application: None,
            opaque_to: None,
            plaintext_port: None,
            access: None,
            is_local: false,
            revoked,
        }
    }

    #[tokio::test]
    async fn authorization_ends_with_export_or_import_but_not_with_a_root() {
        let app = closed_address();
        let mut chain = ProxyChain::to(app).await;
        let caller = chain.east.id("ns/shop/sa/web");
        let connections = [
            open(1, TrafficDirection::Inbound, Some(caller)),
            open(2, TrafficDirection::Inbound, None),
            open(3, TrafficDirection::Gateway, None),
            open(4, TrafficDirection::Outbound, None),
        ];
        let entitled = |chain: &ProxyChain| {
            let snapshot = chain.server.context.current.load();
            connections.each_ref().map(|connection| is_authorized(&snapshot, connection))
        };
        assert_eq!(entitled(&chain), [true; 4]);
        chain.server.apply(vec![ConfigItem::Peer(TestCluster::new("east").peer(false))]);
        assert_eq!(entitled(&chain), [true; 4], "another root");
        chain.server.apply(vec![inbound(vec![target(ENDPOINT, None, app)], &["west"])]);
        assert_eq!(entitled(&chain), [false, true, true, true], "its cluster does not import it any more");
        chain.server.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
        assert_eq!(entitled(&chain), [false, false, false, true], "nobody does");
    }

    #[test]
    fn authorization_restored_in_time_revokes_nothing() {
        let (begun, grace) = (Instant::now(), Duration::from_secs(600));
        let connections =
            [open(1, TrafficDirection::Gateway, None), open(2, TrafficDirection::Gateway, None)];
        let mut revoked = RevocationTimers::default();
        let mut expired = |after: u64, entitled: &[u64]| -> Vec<u64> {
            let now = begun + Duration::from_secs(after);
            let expired = revoked.expired(&connections, |c| entitled.contains(&c.number), grace, now);
            expired.into_iter().map(|connection| connection.number).collect()
        };
        assert!(expired(0, &[1, 2]).is_empty());
        assert!(expired(10, &[]).is_empty());
        assert!(expired(609, &[]).is_empty());
        assert!(expired(609, &[2]).is_empty());
        assert_eq!(expired(610, &[]), [1]);
        assert_eq!(expired(1210, &[]), [1, 2]);
    }

    #[tokio::test]
    async fn connection_is_reset_after_grace_period_once_export_is_removed() {
        let (listener, app) = listener().await;
        let mut chain = ProxyChain::to(app).await;
        let following = run_revocation(Arc::clone(&chain.server.context), Duration::from_secs(1));
        tokio::spawn(following);
        let mut client = TcpStream::connect(chain.entry).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        chain.server.change(Vec::new(), vec![ConfigKey::Inbound(service())]);
        server.write_all(b"still").await.unwrap();
        let mut received = [0; 5];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"still");
        // The client must not mistake the truncated stream for a complete one.
        let ends = timeout(Duration::from_secs(20), client.read_u8()).await.unwrap();
        assert_ne!(ends.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        let ended = &chain.server.connections("inbound", 1).await[0];
        assert_eq!(ended["reason"], RevocationReason::ExportRemoved.message());
    }
}
