//! The catalog stream, which publishes this cluster's catalog in successive sessions.

use super::catalog_connection::CatalogConnection;
use super::catalog_diff::CatalogUpload;
use super::catalog_session::CatalogUploadSession;
use super::catalog_status::CatalogStreamPublisher;
use super::{CLUSTER_LEASE_TTL, UplinkError};
use crate::health::gateways::ExternalGatewayAddresses;
use sealane_agent_identity::ca::rotation_plan::BundleHolders;
use sealane_agent_identity::federation_client::FederationClient;
use sealane_agent_identity::removal::RemovalSignal;
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_k8s::leader_election::{self, Leadership};
use sealane_agent_model::catalog::{LocalCatalog, LocalCluster};
use sealane_agent_model::gateway_state::GatewayLiveness;
use sealane_agent_model::lanes::LaneVerdicts;
use sealane_core::command::{OWNERSHIP_VERSION, ROUTES_VERSION};
use sealane_core::identity::{InstanceId, SessionId};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::ClusterUid;
use sealane_core::time::{Millis, Revision};
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::export_reply::Kind as Reply;
use sealane_proto::federation::v1::export_request::Kind as Request;
use sealane_proto::uplink::{INITIAL_RECONNECT_BACKOFF, MAX_RECONNECT_BACKOFF, SERVER_RESPONSE_TIMEOUT};
use sealane_proto::{Wire, compat, hello};
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep_until};
use tokio_util::sync::CancellationToken;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time before a change that exceeded a quota is retried.
const REFUSED_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// While the agent tracks the distribution of its root certificates, one in this many heartbeats asks which clusters have
/// them.
const HEARTBEATS_PER_HOLDER_QUERY: u64 = 2;
/// The bit position of the leader term within a session number.
const TERM_SHIFT_BITS: u32 = 32;
/// The retry delay while a different Kubernetes cluster is a federation member under this cluster's name. Only an operator
/// can resolve that.
const OTHER_CLUSTER_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The inputs and outputs of the catalog stream.
#[derive(Debug, Clone)]
pub struct ExportLoop {
    /// The federation client.
    pub store: Arc<FederationClient>,
    /// The instance id of this agent process.
    pub instance: InstanceId,
    /// The number of the last opened session. Sessions of a later leader election term have higher numbers.
    pub last_session_number: u64,
    /// The leader election state. Only the leader replica publishes the catalog.
    pub leadership: Leadership,
    /// This cluster's identity and settings.
    pub own: Arc<LocalCluster>,
    /// The UID of the Kubernetes cluster.
    pub uid: Option<ClusterUid>,
    /// The catalog; `None` until the initial sync.
    pub catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    /// The health check verdicts (up or down) of the lanes to peer clusters.
    pub lanes: watch::Receiver<Arc<LaneVerdicts>>,
    /// The gateways' external addresses.
    pub external_addresses: watch::Receiver<ExternalGatewayAddresses>,
    /// The gateways' liveness.
    pub gateways: watch::Receiver<GatewayLiveness>,
    /// The cluster's published root certificates.
    pub roots: watch::Receiver<PublishedRoots>,
    /// Publishes the server's responses on the catalog stream to the rest of the agent.
    pub publisher: CatalogStreamPublisher,
    /// Signals to the rest of the agent that this cluster was removed from the federation.
    pub removal: RemovalSignal,
}

/// The last session, which outlives its stream so that the next stream can resume it.
struct LastSession {
    id: SessionId,
    upload: CatalogUploadSession,
}

/// Keeps a session open until stopped. It waits for the complete catalog first, because an incomplete one would make the
/// servers drop exports.
pub async fn run_catalog_stream(mut inner: ExportLoop, stop: CancellationToken) {
    let mut backoff = Backoff::new(INITIAL_RECONNECT_BACKOFF, MAX_RECONNECT_BACKOFF);
    tokio::select! {
        () = stop.cancelled() => return,
        ready = inner.catalog.wait_for(Option::is_some) => if ready.is_err() { return },
    }
    tokio::select! {
        () = stop.cancelled() => return,
        known = inner.external_addresses.wait_for(Option::is_some) => if known.is_err() { return },
    }
    let mut leadership = inner.leadership.clone();
    let mut stale_term = StaleTermDetector::default();
    let mut last_session = None;
    loop {
        let term = tokio::select! {
            () = stop.cancelled() => return,
            term = leadership.wait_for_term() => term,
        };
        // The servers treat all agent replicas as one agent instance, and order its catalog sessions by leader election
        // term.
        inner.instance = leadership.agent().unwrap_or(inner.instance);
        inner.last_session_number = inner.last_session_number.max(u64::from(term) << TERM_SHIFT_BITS);
        let began = Instant::now();
        let ended = tokio::select! {
            () = stop.cancelled() => return,
            () = leadership.wait_term_ended(term) => {
                tracing::info!(term, "another replica is now the leader and publishes the catalog");
                inner.publisher.lost("another replica exports".to_owned());
                last_session = None;
                continue;
            }
            ended = inner.session(&mut last_session) => ended,
        };
        let Err(error) = ended;
        last_session = last_session.filter(|_| error.is_transient());
        let error = error.blame_expiry(&inner.store);
        if began.elapsed() > MAX_RECONNECT_BACKOFF {
            backoff.reset();
        }
        let pause = reconnect_delay(&error, &mut backoff);
        let instance = inner.instance;
        if stale_term.observe(&error, instance, leadership.may_write(), Instant::now()) {
            inner.last_session_number += 1 << TERM_SHIFT_BITS;
        }
        match &error {
            UplinkError::Fenced(by) => {
                tracing::warn!(
                    %instance, reason = by,
                    "another agent of this cluster took over the session with the federation"
                );
            }
            UplinkError::SessionHeld(by) => {
                tracing::warn!(
                    %instance, reason = by, retry_in_ms = pause.as_millis(),
                    "another agent of this cluster has the session with the federation"
                );
            }
            UplinkError::OtherCluster(reason) => {
                tracing::error!(
                    reason,
                    retry_in_ms = pause.as_millis(),
                    "another Kubernetes cluster is a member of the federation under this name"
                );
            }
            UplinkError::Removed { message, .. } => {
                inner.removal.set_removed(&inner.store.membership().cluster, message)
            }
            _ => {
                tracing::info!(
                    error = %error, retry_in_ms = pause.as_millis(),
                    "the export stream to the federation ended: retrying"
                )
            }
        }
        inner.publisher.lost(error.to_string());
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Detects a stale leader election term. Holds since when the servers have refused this leader's catalog session in favor of
/// a higher-numbered one of the same agent instance.
#[derive(Debug, Default)]
struct StaleTermDetector(Option<Instant>);

impl StaleTermDetector {
    /// Whether the servers have rejected this leader for longer than another replica could have held the Kubernetes Lease.
    /// If so, the Lease's terms went backwards because the cluster was restored from a backup.
    fn observe(&mut self, error: &UplinkError, own: InstanceId, may_write: bool, now: Instant) -> bool {
        let stale_term =
            may_write && matches!(error, UplinkError::SessionHeld(by) if by.contains(&own.to_string()));
        self.0 = stale_term.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now.duration_since(since) > leader_election::LEASE_TTL)
    }
}

/// The delay before reconnecting. A fenced agent waits a whole lease TTL. `SessionHeld` gets the normal backoff: the session
/// may belong to this agent's previous process and end soon.
fn reconnect_delay(error: &UplinkError, backoff: &mut Backoff) -> Duration {
    match error {
        UplinkError::Fenced(_) => CLUSTER_LEASE_TTL + backoff.next_delay(),
        UplinkError::OtherCluster(_) => OTHER_CLUSTER_RETRY_DELAY,
        _ => backoff.next_delay(),
    }
}

impl ExportLoop {
    fn desired_upload(&mut self, server: &wire::Hello) -> CatalogUpload {
        let catalog = self.catalog.borrow_and_update().clone().unwrap_or_default();
        let lanes = self.lanes.borrow_and_update().clone();
        let outside = self.external_addresses.borrow_and_update().clone().unwrap_or_default();
        self.own = self.own.with_roots(&self.roots.borrow_and_update().bundle).with_gateways(&outside);
        let mut liveness = self.gateways.borrow_and_update().clone();
        if !hello::has_feature(server, hello::FEATURE_DRAINING_GATEWAYS) {
            liveness = liveness.with_draining_as_ready();
        }
        let gateways = self.own.gateway_records(&liveness);
        let versions =
            [(hello::FEATURE_OWNERSHIP, OWNERSHIP_VERSION), (hello::FEATURE_ROUTES, ROUTES_VERSION)];
        let newest = versions.into_iter().find(|(feature, _)| hello::has_feature(server, feature));
        let command_version = newest.map_or(1, |(_, version)| version);
        CatalogUpload { own: self.own.clone(), catalog, lanes, gateways, command_version }
    }

    async fn session(
        &mut self,
        last: &mut Option<LastSession>,
    ) -> Result<std::convert::Infallible, UplinkError> {
        self.last_session_number += 1;
        let resume = last.as_ref().and_then(|last| Some((last.id, last.upload.acknowledged_sequence()?)));
        let id = match resume {
            Some((id, _)) => id.renumbered(self.last_session_number),
            None => SessionId::numbered(self.last_session_number, sealane_trust::random()?),
        };
        let mut hello = hello::hello(Some(self.store.membership().federation));
        hello.features.extend(
            [hello::FEATURE_ROUTES, hello::FEATURE_OWNERSHIP, hello::FEATURE_ADMISSION_QUEUE]
                .map(str::to_owned),
        );
        let open = wire::Open {
            hello: Some(hello),
            session: id.0.to_vec(),
            instance: self.instance.0.to_vec(),
            uid: self.uid.as_ref().map(ToString::to_string),
            resume: resume.map(|(_, sequence)| sequence),
        };
        let mut connection = CatalogConnection::open(&self.store, open).await?;
        let mut upload = match last.take().filter(|_| connection.resumed) {
            Some(last) => last.upload.resume(),
            None => {
                let digested = self.desired_upload(&connection.server);
                let want = connection.compare(digested.digests()).await?;
                CatalogUploadSession::begin(digested, want)?
            }
        };
        self.publisher.opened(id, hello::has_feature(&connection.server, hello::FEATURE_ROUTES));
        self.removal.clear();
        tracing::info!(session = %id, resumed = connection.resumed, "the session with the federation is open");
        let is_resumable = hello::has_feature(&connection.server, hello::FEATURE_SESSION_RESUME);
        let ended = self.run_session(&mut upload, connection).await;
        *last = is_resumable.then_some(LastSession { id, upload });
        ended
    }

    async fn run_session(
        &mut self,
        session: &mut CatalogUploadSession,
        mut connection: CatalogConnection,
    ) -> Result<std::convert::Infallible, UplinkError> {
        let mut heartbeat = interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut retry_timer = interval_at(Instant::now() + REFUSED_RETRY_INTERVAL, REFUSED_RETRY_INTERVAL);
        let mut beats = 0;
        let mut stored = StoredBundle::default();
        let mut last_received = Instant::now();
        loop {
            let desired = self.desired_upload(&connection.server);
            // Publish which exports the servers have acknowledged both before and after building the next write: a catalog
            // change may turn out to need no write at all.
            self.acknowledge(session);
            stored.update(session, &desired.own.bundle);
            if let Some(mut write) = session.next_write(&desired) {
                if !hello::has_feature(&connection.server, hello::FEATURE_LONG_NAMES) {
                    compat::downgrade_catalog_write(&mut write);
                }
                connection.send(Request::Write(write)).await?;
            }
            self.acknowledge(session);
            tokio::select! {
                // Handle replies before the timeout, in case this process was paused. Heartbeats precede changes, so
                // constant changes cannot starve heartbeats.
                biased;
                reply = connection.next() => {
                    last_received = Instant::now();
                    let reply = reply?;
                    if let Some(holders) = stored.holders(&reply) {
                        self.publisher.set_bundle_holders(holders);
                    }
                    self.on_reply(session, reply)?;
                }
                () = sleep_until(last_received + SERVER_RESPONSE_TIMEOUT) => return Err(UplinkError::Timeout(SERVER_RESPONSE_TIMEOUT)),
                _ = heartbeat.tick() => {
                    beats += 1;
                    let query_holders = self.roots.borrow().track_holders && beats % HEARTBEATS_PER_HOLDER_QUERY == 1;
                    let published = stored.0.filter(|_| query_holders).map(|(_, revision)| revision.to_wire());
                    connection.send(Request::Heartbeat(wire::Heartbeat { number: beats, published })).await?;
                }
                _ = retry_timer.tick() => session.retry_due(),
                changed = self.catalog.changed() => changed.map_err(|_| UplinkError::Ended)?,
                changed = self.lanes.changed() => changed.map_err(|_| UplinkError::Ended)?,
                () = watch_ext::next_change(&mut self.external_addresses) => {}
                () = watch_ext::next_change(&mut self.gateways) => {}
                () = watch_ext::next_change(&mut self.roots) => {}
            }
        }
    }

    fn acknowledge(&self, session: &mut CatalogUploadSession) {
        if let Some((catalog, revision)) = session.take_acknowledged() {
            self.publisher.on_acknowledged(&catalog.shards, revision);
        }
    }

    fn on_reply(&self, session: &mut CatalogUploadSession, reply: Reply) -> Result<(), UplinkError> {
        match reply {
            Reply::Written(written) => {
                let done = session.on_written(written)?;
                for (service, refusal) in done.services.iter().filter_map(|(s, r)| Some((s, r.as_ref()?))) {
                    tracing::warn!(%service, reason = refusal.message, "the federation rejected an export");
                }
                for refusal in done.parts.values().flatten() {
                    tracing::warn!(reason = refusal.message, "the federation rejected a change");
                }
                self.publisher.on_write_ack(done);
                Ok(())
            }
            Reply::Heartbeat(ack) => {
                self.publisher.on_heartbeat();
                if let Some(expiring) = ack.expiring {
                    self.publisher.set_expiry_warnings(expiring.sentences);
                }
                Ok(())
            }
            Reply::Opened(_) | Reply::Want(_) | Reply::Queued(_) => {
                Err(UplinkError::Protocol("duplicate opening message".to_owned()))
            }
        }
    }
}

/// The sequence number of the trust bundle that the servers have, and a revision at which they had it.
#[derive(Debug, Default)]
struct StoredBundle(Option<(u64, Revision)>);

impl StoredBundle {
    fn update(&mut self, session: &CatalogUploadSession, bundle: &Bundle) {
        if self.0.is_none_or(|(sequence, _)| sequence != bundle.sequence) {
            self.0 = session.stored_revision(bundle).map(|revision| (bundle.sequence, revision));
        }
    }

    /// The server's report of which clusters lack this trust bundle.
    fn holders(&self, reply: &Reply) -> Option<BundleHolders> {
        let Reply::Heartbeat(wire::HeartbeatAck { holders: Some(holders), .. }) = reply else { return None };
        let (sequence, revision) = self.0?;
        (holders.published == Some(revision.to_wire())).then(|| BundleHolders {
            sequence,
            missing: holders.missing.clone(),
            server_time: holders.now_ms.map(Millis),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::reply::SessionError;

    #[test]
    fn fenced_agent_waits_for_one_lease() {
        let status = |code, text: &str| UplinkError::from(tonic::Status::new(code, text));
        let pauses = |error: UplinkError| {
            reconnect_delay(&error, &mut Backoff::new(INITIAL_RECONNECT_BACKOFF, MAX_RECONNECT_BACKOFF))
                >= CLUSTER_LEASE_TTL
        };
        assert!(pauses(status(
            tonic::Code::FailedPrecondition,
            "fenced: a newer session writes this catalog"
        )));
        let message = "held: agent instance 01 holds the session of this cluster";
        assert!(!pauses(status(tonic::Code::FailedPrecondition, message)));
        assert!(!pauses(status(tonic::Code::FailedPrecondition, "expected write 2, got 3")));
        assert!(!pauses(status(tonic::Code::Unavailable, "no leader")));
    }

    #[test]
    fn agent_overtakes_its_own_later_session_after_lease_ttl() {
        let (own, other) = (InstanceId([1; 16]), InstanceId([2; 16]));
        let fenced = |by: InstanceId| {
            let error = SessionError::Fenced { by, since_ms: 9 };
            UplinkError::from(tonic::Status::failed_precondition(format!("held: {error}")))
        };
        let begun = Instant::now();
        let after = |duration| begun + duration;
        let mut stale_term = StaleTermDetector::default();
        assert!(!stale_term.observe(&fenced(own), own, true, begun));
        assert!(!stale_term.observe(&fenced(own), own, true, after(leader_election::LEASE_TTL)));
        assert!(stale_term.observe(
            &fenced(own),
            own,
            true,
            after(leader_election::LEASE_TTL + INITIAL_RECONNECT_BACKOFF)
        ));
        // The leader election term does not count as stale if this replica may not write (it may have been replaced), or if
        // a different agent instance holds the catalog session.
        assert!(!stale_term.observe(&fenced(own), own, false, after(2 * leader_election::LEASE_TTL)));
        assert!(!stale_term.observe(&fenced(other), own, true, after(3 * leader_election::LEASE_TTL)));
        assert!(!stale_term.observe(&fenced(other), own, true, after(5 * leader_election::LEASE_TTL)));
    }
}
