//! Collects summaries and health from all servers, and serves the peers' collect requests.

use super::merge::{ReplicaSummary, merge};
use super::peer_cache::{self, PeerSummaryCache};
use super::server_health::{self, clock_offset_ms};
use super::{COLLECT_CACHE_TTL, COLLECT_TIMEOUT, CollectedObservations, SummaryService};
use crate::lease::LastAgentContact;
use crate::replication::writer::clock::median_time;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt};
use sealane_core::diagnostics::summary::ClusterHealthSummary;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::time::Millis;
use sealane_diagnostics::problem::{ClusterObservation, ServerHealthReport, ServerObservation};
use sealane_federation_consensus::status::RaftStatus;
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::collected::Kind;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::{Wire, service_errors};
use sealane_runtime::disk::DiskSpace;
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;
use tonic::{Code, Status};

/// Maximum summaries accepted from one server: 2,000 clusters with the maximum number of replicas.
const MAX_SUMMARIES_PER_SERVER: usize = 16_000;

/// The agent summaries and health reports collected from all servers, and which server supplied each summary.
#[derive(Debug, Default)]
pub(super) struct CollectionResult {
    /// The agent summaries and server health reports of all servers, merged.
    pub(super) collected: Arc<CollectedObservations>,
    /// For each cluster: the servers that its agent is connected to, each with the health summary that the agent sent to
    /// that server.
    pub(super) holders: BTreeMap<ClusterId, Vec<(ServerId, Arc<ClusterHealthSummary>)>>,
    /// The summaries cached from each peer server, which that server need not resend.
    cached: BTreeMap<ServerId, PeerSummaryCache>,
}

/// One server's reply to a collect request, which asks for its health report and agent summaries.
#[derive(Debug, Default)]
struct ServerCollectReply {
    ended: CollectStatus,
    health: Option<ServerHealthReport>,
    summaries: Vec<(ClusterId, ReplicaSummary)>,
    /// For how many milliseconds each agent has lagged behind the view that this server sent.
    behind: Vec<(ClusterId, u64)>,
    /// The peer server's clock reading, fetched only if the collect request failed.
    time: Option<Millis>,
    /// Whether the collect request failed because the peer server is still starting.
    starting: bool,
    /// The summaries cached from the same peer server's earlier replies.
    before: PeerSummaryCache,
    /// The agent summaries that the peer server's reply confirmed as current.
    known: PeerSummaryCache,
}

/// How a collect request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum CollectStatus {
    /// The server's reply, with its health report and agent summaries, arrived completely.
    Complete,
    /// The server is of an older version and lacks the RPC.
    Unsupported,
    /// The server did not reply completely in time.
    #[default]
    Unresponsive,
}

/// When a peer server last responded or, if it is failing to respond, when it first failed. Its downtime counts from that
/// first failure, because one late reply does not mean that the server is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastResponse {
    at: Instant,
    missed: bool,
}

impl LastResponse {
    /// Updates a server's last response time after a request for its summaries and health. `is_alive` says whether it
    /// answered.
    fn next(before: Option<LastResponse>, is_alive: bool, now: Instant) -> LastResponse {
        match before {
            Some(before) if before.missed && !is_alive => before,
            _ => LastResponse { at: now, missed: !is_alive },
        }
    }
}

impl CollectStatus {
    fn of(answer: &Result<(), Status>) -> Self {
        match answer {
            Ok(()) => CollectStatus::Complete,
            Err(status) if status.code() == Code::Unimplemented => CollectStatus::Unsupported,
            Err(_) => CollectStatus::Unresponsive,
        }
    }
}

impl ServerCollectReply {
    fn take(&mut self, part: pb::Collected) {
        match part.kind {
            Some(Kind::Server(health)) => self.health = Some(server_health::from_wire(health)),
            Some(Kind::Summary(summary))
                if self.summaries.len() + self.behind.len() < MAX_SUMMARIES_PER_SERVER =>
            {
                self.behind.extend(summary.behind_ms.map(|ms| (ClusterId(summary.cluster), ms)));
                self.take_summary(summary);
            }
            // Ignore agent summaries beyond the per-server limit, and unknown reply parts from a newer server.
            Some(Kind::Summary(_)) | None => {}
        }
    }

    fn take_summary(&mut self, held: pb::HeldSummary) {
        let pb::HeldSummary { age_ms, clock_ms, number, .. } = held;
        let key = (ClusterId(held.cluster), held.connection);
        let summary = match held.summary.map(ClusterHealthSummary::from_wire) {
            Some(Ok(summary)) => Arc::new(summary),
            Some(Err(error)) => {
                tracing::debug!(%error, "cannot decode a summary from another server");
                return;
            }
            None => match self.before.get(key, number) {
                Some(summary) => summary,
                None => return,
            },
        };
        self.known.put(key, number, summary.clone());
        self.summaries.push((key.0, ReplicaSummary { summary, number, age_ms, clock_ms }));
    }

    /// Whether the peer server responded to the request for its health and summaries at all. Getting only its clock reading
    /// does not count, because that means that the two servers reject each other's certificates.
    fn is_alive(&self) -> bool {
        self.ended != CollectStatus::Unresponsive || self.health.is_some()
    }
}

impl SummaryService {
    /// The cached result if it is younger than [`COLLECT_CACHE_TTL`], otherwise a new one.
    pub(super) async fn gathered(&self) -> Arc<CollectionResult> {
        let all = self.clone();
        // Collect in a separate task, so that the collection survives the first caller's cancellation and concurrent callers
        // share it.
        let gathering = tokio::spawn(async move {
            let mut last = all.0.gathered.lock().await;
            if let Some((began, cached)) = &*last
                && began.elapsed() < COLLECT_CACHE_TTL
            {
                return Ok(cached.clone());
            }
            let before = last.as_ref().map(|(_, cached)| cached.clone()).unwrap_or_default();
            let began = Instant::now();
            let reply = all.gather(&before).await;
            // Merge the servers' replies on a blocking thread, because merging the summaries of many agent replicas is slow.
            let merging = all.clone();
            let gathered = Arc::new(spawn_blocking(move || merging.merge_replies(reply)).await?);
            *last = Some((began, gathered.clone()));
            Ok(gathered)
        });
        match gathering.await.and_then(|gathered| gathered) {
            Ok(gathered) => gathered,
            // The process is exiting, or hit a bug that is logged. Report all servers as unresponsive.
            Err(error) => {
                tracing::error!(%error, "cannot collect summaries from the servers");
                let unresponsive = self.members().into_iter().collect();
                let collected =
                    Arc::new(CollectedObservations { unresponsive, ..CollectedObservations::default() });
                Arc::new(CollectionResult { collected, ..CollectionResult::default() })
            }
        }
    }

    async fn gather(&self, before: &CollectionResult) -> Vec<(ServerId, ServerCollectReply)> {
        let parts = &self.0.parts;
        let me = parts.replica.id();
        let members = self.members();
        let end = tokio::time::Instant::now() + COLLECT_TIMEOUT;
        let others = members.iter().copied().filter(|id| *id != me);
        let requests = join_all(others.map(|id| async move {
            let cached = before.cached.get(&id).cloned().unwrap_or_default();
            (id, self.collect_from(id, cached, end).await)
        }));
        let (disk, mut reply) = tokio::join!(self.0.disk.space(), requests);
        let clock_ms = self.own_clock(reply.iter().filter_map(|(_, reply)| reply.time));
        let raft = parts.replica.status().borrow().clone();
        let health = Some(self.own_health(&raft, clock_ms, disk));
        let summaries = self.0.store().summaries(Instant::now());
        let summaries = summaries.into_iter().map(|((cluster, _), piece)| (cluster, piece)).collect();
        let behind = self.behind();
        reply.push((
            me,
            ServerCollectReply {
                ended: CollectStatus::Complete,
                health,
                summaries,
                behind,
                ..ServerCollectReply::default()
            },
        ));
        self.record_responses(&members, &reply);
        reply
    }

    /// All servers in the raft group or the replicated state. A joining or leaving server may be in only one of the two.
    pub(super) fn members(&self) -> BTreeSet<ServerId> {
        let parts = &self.0.parts;
        let raft = parts.replica.status().borrow().clone();
        let machine = parts.replica.state();
        let recorded = machine.1.state.servers.keys();
        [raft.id].iter().chain(&raft.voters).chain(&raft.learners).chain(recorded).copied().collect()
    }

    /// For each cluster, the milliseconds for which its agent has not applied the view that this server sent.
    fn behind(&self) -> Vec<(ClusterId, u64)> {
        let (contacts, now) = (self.0.parts.leasing.contacts(), Instant::now());
        let applied = |id: ClusterId| Some(contacts.get(&id)?.applied.as_ref()?.0);
        self.0.sent().lagging_since(applied).into_iter().map(|(id, at)| (id, age(at, now))).collect()
    }

    /// This server's clock offset from the agreed time. `None` while no other clock is known.
    fn own_clock(&self, others: impl Iterator<Item = Millis>) -> Option<i64> {
        let own = clock::now();
        let common = self.0.parts.writer.clock().agreed_now();
        let common = common.or_else(|| {
            let others: Vec<Millis> = others.collect();
            median_time(others.iter().copied().chain([own])).filter(|_| !others.is_empty())
        });
        common.map(|common| clock_offset_ms(own, common))
    }

    fn own_health(&self, raft: &RaftStatus, clock_ms: Option<i64>, disk: DiskSpace) -> ServerHealthReport {
        server_health::local_health(
            raft,
            &self.0.parts.pki,
            clock_ms,
            disk,
            self.0.lock_ui_error().clone(),
            self.recent_refusals(),
            self.0.parts.admission.waiting_agents(),
        )
    }

    async fn collect_from(
        &self,
        server: ServerId,
        before: PeerSummaryCache,
        end: tokio::time::Instant,
    ) -> ServerCollectReply {
        let mut reply = ServerCollectReply { before, ..ServerCollectReply::default() };
        let answer = timeout_at(end, self.read_collect_stream(server, &mut reply)).await;
        let Ok(answer) = answer else { return reply };
        reply.ended = CollectStatus::of(&answer);
        if let Err(status) = answer
            && reply.ended == CollectStatus::Unresponsive
        {
            let reason = sealane_runtime::error_text::error_chain(&status);
            tracing::debug!(%server, reason, "a server did not return its summaries");
            // Large clock skew makes certificate verification fail, which hides the skew itself. So read the peer's clock
            // with a separate request that ignores certificate expiry.
            if self.0.parts.writer.clock().agreed_now().is_none() {
                let response = timeout_at(end, self.0.parts.peers.time_of(server)).await;
                reply.time = response.ok().and_then(Result::ok);
            }
            reply.starting = timeout_at(end, self.0.parts.peers.is_starting(server)).await.unwrap_or(false);
        }
        reply
    }

    async fn read_collect_stream(
        &self,
        server: ServerId,
        reply: &mut ServerCollectReply,
    ) -> Result<(), Status> {
        let channel = self.0.parts.peers.channel(server);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = pb::CollectRequest { holds: reply.before.holds() };
        let mut parts = ServersClient::new(channel).collect(request).await?.into_inner();
        while let Some(part) = parts.message().await? {
            reply.take(part);
        }
        Ok(())
    }

    fn record_responses(&self, members: &BTreeSet<ServerId>, reply: &[(ServerId, ServerCollectReply)]) {
        let (mut last_responses, now) = (self.0.last_responses(), Instant::now());
        last_responses.retain(|id, _| members.contains(id));
        for (id, reply) in reply {
            let next = LastResponse::next(last_responses.get(id).copied(), reply.is_alive(), now);
            last_responses.insert(*id, next);
        }
    }

    fn merge_replies(&self, reply: Vec<(ServerId, ServerCollectReply)>) -> CollectionResult {
        let (parts, now) = (&self.0.parts, Instant::now());
        let last_responses = self.0.last_responses().clone();
        let (mut collected, mut holders) = (CollectedObservations::default(), BTreeMap::<_, Vec<_>>::new());
        let (mut pieces, mut behind) = (BTreeMap::<ClusterId, Vec<ReplicaSummary>>::new(), BTreeMap::new());
        let mut cached = BTreeMap::new();
        for (id, reply) in reply {
            if reply.ended == CollectStatus::Unresponsive {
                collected.unresponsive.push(id);
                cached.insert(id, reply.known.with(reply.before, MAX_SUMMARIES_PER_SERVER));
            } else {
                cached.insert(id, reply.known);
            }
            // When the server was last seen: on the leader, at its last report, which arrives every second; otherwise at its
            // last reply to a request for summaries and health.
            let at = parts
                .leasing
                .server_last_seen(id)
                .or_else(|| last_responses.get(&id).map(|last_responses| last_responses.at));
            collected.servers.insert(
                id,
                ServerObservation {
                    last_seen_ms: at.map(|at| age(at, now)),
                    health: reply.health,
                    starting: reply.starting,
                },
            );
            for (cluster, piece) in reply.summaries {
                holders.entry(cluster).or_default().push((id, piece.summary.clone()));
                pieces.entry(cluster).or_default().push(piece);
            }
            for (cluster, ms) in reply.behind {
                behind
                    .entry(cluster)
                    .and_modify(|cached: &mut u64| *cached = (*cached).min(ms))
                    .or_insert(ms);
            }
        }
        collected.unresponsive.sort_unstable();
        let (contacts, machine) = (parts.leasing.contacts(), parts.replica.state());
        for id in machine.1.state.clusters.keys() {
            let piece = pieces.remove(id).and_then(merge);
            let behind_ms = behind.get(id).copied();
            collected.clusters.insert(
                *id,
                ClusterObservation { behind_ms, ..cluster_observation(contacts.get(id), piece, now) },
            );
        }
        CollectionResult { collected: Arc::new(collected), holders, cached }
    }

    /// Serves a peer's collect request: this server's health, then its summaries. `holds` lists those that the peer has
    /// cached.
    pub(crate) async fn serve_collect(
        &self,
        holds: &[pb::Holding],
    ) -> BoxStream<'static, Result<pb::Collected, Status>> {
        let parts = &self.0.parts;
        let disk = self.0.disk.space().await;
        let raft = parts.replica.status().borrow().clone();
        let health = self.own_health(&raft, self.own_clock(std::iter::empty()), disk);
        let first = Kind::Server(server_health::to_wire(health));
        let summaries = self.0.store().summaries(Instant::now()).into_iter();
        // Encode the summaries lazily, as the peer reads the stream.
        let there = peer_cache::cached_by_peer(holds);
        let summaries =
            summaries.map(move |(key, piece)| Kind::Summary(peer_cache::to_wire(key, &piece, &there)));
        let behind = self.behind().into_iter().map(|(cluster, ms)| {
            let behind_ms = Some(ms);
            Kind::Summary(pb::HeldSummary { cluster: cluster.0, behind_ms, ..pb::HeldSummary::default() })
        });
        stream::iter(
            [first]
                .into_iter()
                .chain(behind)
                .chain(summaries)
                .map(|kind| Ok(pb::Collected { kind: Some(kind) })),
        )
        .boxed()
    }
}

fn age(at: Instant, now: Instant) -> u64 {
    clock::millis(now.saturating_duration_since(at))
}

/// Combines what is known about a cluster outside the replicated state: its agent's last heartbeat, applied revision, error
/// and summary.
fn cluster_observation(
    contact: Option<&LastAgentContact>,
    piece: Option<ReplicaSummary>,
    now: Instant,
) -> ClusterObservation {
    let applied = contact.and_then(|contact| contact.applied.as_ref());
    ClusterObservation {
        last_seen_ms: contact.and_then(|contact| contact.last_heartbeat).map(|at| age(at, now)),
        applied: applied.map(|(revision, _)| *revision),
        error: applied.map(|(_, error)| service_errors::without_access(error)).unwrap_or_default(),
        clock_ms: piece.as_ref().map(|piece| piece.clock_ms),
        summary: piece.map(|piece| (piece.summary, piece.age_ms)),
        ..ClusterObservation::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_server_answers_and_is_not_silent() {
        assert_eq!(CollectStatus::of(&Ok(())), CollectStatus::Complete);
        assert_eq!(
            CollectStatus::of(&Err(Status::unimplemented("no such method"))),
            CollectStatus::Unsupported
        );
        assert_eq!(
            CollectStatus::of(&Err(Status::unavailable("connection refused"))),
            CollectStatus::Unresponsive
        );
        assert!(
            ServerCollectReply { ended: CollectStatus::Unsupported, ..ServerCollectReply::default() }
                .is_alive()
        );
        assert!(!ServerCollectReply::default().is_alive());
        assert!(
            !ServerCollectReply { time: Some(Millis(1)), ..ServerCollectReply::default() }.is_alive(),
            "only its clock answered"
        );
    }

    #[test]
    fn a_summary_that_is_not_sent_again_counts_with_its_new_age() {
        let part = |age_ms, summary| {
            let held = pb::HeldSummary {
                cluster: 1,
                connection: 7,
                number: 3,
                age_ms,
                summary,
                ..Default::default()
            };
            pb::Collected { kind: Some(Kind::Summary(held)) }
        };
        let said = ClusterHealthSummary { version: "1.2.3".to_owned(), ..ClusterHealthSummary::default() };
        let mut first = ServerCollectReply::default();
        first.take(part(5, Some(said.to_wire())));
        let mut second = ServerCollectReply { before: first.known, ..ServerCollectReply::default() };
        second.take(part(1_005, None));
        let piece = ReplicaSummary { summary: Arc::new(said), number: 3, age_ms: 1_005, clock_ms: 0 };
        assert_eq!(second.summaries, [(ClusterId(1), piece)]);
        assert_eq!(second.known.holds().len(), 1);
        let mut other = ServerCollectReply::default();
        other.take(part(5, None));
        assert!(other.summaries.is_empty());
    }

    #[test]
    fn silence_counts_from_the_first_answer_that_did_not_come() {
        let start = Instant::now();
        let at = |s| start + std::time::Duration::from_secs(s);
        let mut last_responses = None;
        let after = [(0, true), (10, true), (20, false), (30, false), (40, true), (50, false)].map(
            |(s, is_alive)| {
                let next = LastResponse::next(last_responses, is_alive, at(s));
                last_responses = Some(next);
                next.at
            },
        );
        assert_eq!(after, [0, 10, 20, 20, 40, 50].map(at));
    }
}
