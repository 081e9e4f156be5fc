//! Collects summaries and health from all servers, and serves the peers' collect requests.

use super::merge::{Piece, merge};
use super::peer_cache::{self, Known};
use super::server_health::{self, Space, ahead};
use super::{Collected, EVERY, PATIENCE, Summaries};
use crate::lease::Contact;
use crate::replication::writer::clock::middle;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt};
use sealane_core::diagnostics::problem::{Health, Seen, Server};
use sealane_core::diagnostics::summary::Summary;
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::time::Millis;
use sealane_federation_consensus::status::RaftStatus;
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::collected::Kind;
use sealane_proto::servers::v1::servers_client::ServersClient;
use sealane_proto::{Wire, service_errors};
use sealane_trust::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;
use tonic::{Code, Status};

/// Maximum summaries accepted from one server: 2,000 clusters with the maximum number of replicas.
const MOST: usize = 16_000;

/// The result of one collection, with its sources.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    /// The merged observations.
    pub(super) collected: Arc<Collected>,
    /// For each cluster, the servers connected to its agent, with the summary received there.
    pub(super) holders: BTreeMap<ClusterId, Vec<(ServerId, Arc<Summary>)>>,
    /// The summaries cached from each peer, which it need not resend.
    known: BTreeMap<ServerId, Known>,
}

/// One server's reply to a collect request.
#[derive(Debug, Default)]
struct Told {
    ended: Ended,
    health: Option<Health>,
    pieces: Vec<(ClusterId, Piece)>,
    /// For how many milliseconds each agent has lagged behind the view that this server sent.
    behind: Vec<(ClusterId, u64)>,
    /// The server's clock, read only if the collect request failed.
    time: Option<Millis>,
    /// The summaries cached from this server's earlier replies.
    before: Known,
    /// The summaries that this reply confirmed as current.
    known: Known,
}

/// How a collect request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Ended {
    /// The reply was complete.
    Whole,
    /// The server is of an older version and lacks the RPC.
    Old,
    /// The server did not reply completely in time.
    #[default]
    Silent,
}

/// When a server last responded. Silence counts from the first miss, because one late reply does not mean that the server is
/// gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Heard {
    at: Instant,
    missed: bool,
}

impl Heard {
    /// The record after one more request.
    fn next(before: Option<Heard>, lives: bool, now: Instant) -> Heard {
        match before {
            Some(before) if before.missed && !lives => before,
            _ => Heard { at: now, missed: !lives },
        }
    }
}

impl Ended {
    fn of(answer: &Result<(), Status>) -> Self {
        match answer {
            Ok(()) => Ended::Whole,
            Err(status) if status.code() == Code::Unimplemented => Ended::Old,
            Err(_) => Ended::Silent,
        }
    }
}

impl Told {
    fn take(&mut self, part: pb::Collected) {
        match part.kind {
            Some(Kind::Server(health)) => self.health = Some(server_health::from_wire(health)),
            Some(Kind::Summary(held)) if self.pieces.len() + self.behind.len() < MOST => {
                self.behind.extend(held.behind_ms.map(|ms| (ClusterId(held.cluster), ms)));
                self.take_summary(held);
            }
            // Ignore summaries beyond the limit, and unknown parts from a newer server.
            Some(Kind::Summary(_)) | None => {}
        }
    }

    fn take_summary(&mut self, held: pb::HeldSummary) {
        let pb::HeldSummary { age_ms, clock_ms, number, .. } = held;
        let key = (ClusterId(held.cluster), held.connection);
        let summary = match held.summary.map(Summary::from_wire) {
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
        self.pieces.push((key.0, Piece { summary, number, age_ms, clock_ms }));
    }

    /// Whether the server responded at all. A clock reading alone does not count, because then the two reject each other's
    /// certificates.
    fn lives(&self) -> bool {
        self.ended != Ended::Silent || self.health.is_some()
    }
}

impl Summaries {
    /// The cached result if it is younger than [`COLLECT_CACHE_TTL`], otherwise a new one.
    pub(super) async fn gathered(&self) -> Arc<Gathered> {
        let all = self.clone();
        // Use a separate task, so that it survives the first caller's cancellation and concurrent callers share it.
        let gathering = tokio::spawn(async move {
            let mut last = all.0.gathered.lock().await;
            if let Some((began, known)) = &*last
                && began.elapsed() < EVERY
            {
                return Ok(known.clone());
            }
            let before = last.as_ref().map(|(_, known)| known.clone()).unwrap_or_default();
            let began = Instant::now();
            let told = all.gather(&before).await;
            // Merge on a blocking thread, because many replicas' summaries take a while.
            let merging = all.clone();
            let gathered = Arc::new(spawn_blocking(move || merging.put_together(told)).await?);
            *last = Some((began, gathered.clone()));
            Ok(gathered)
        });
        match gathering.await.and_then(|gathered| gathered) {
            Ok(gathered) => gathered,
            // The process is exiting, or hit a bug that is logged. Report all servers as unresponsive.
            Err(error) => {
                tracing::error!(%error, "cannot collect summaries from the servers");
                let silent = self.members().into_iter().collect();
                let collected = Arc::new(Collected { silent, ..Collected::default() });
                Arc::new(Gathered { collected, ..Gathered::default() })
            }
        }
    }

    async fn gather(&self, before: &Gathered) -> Vec<(ServerId, Told)> {
        let parts = &self.0.parts;
        let me = parts.replica.id();
        let members = self.members();
        let end = tokio::time::Instant::now() + PATIENCE;
        let others = members.iter().copied().filter(|id| *id != me);
        let asked = join_all(others.map(|id| async move {
            let known = before.known.get(&id).cloned().unwrap_or_default();
            (id, self.listen_to(id, known, end).await)
        }));
        let (disk, mut told) = tokio::join!(self.0.disk.space(), asked);
        let clock_ms = self.own_clock(told.iter().filter_map(|(_, told)| told.time));
        let raft = parts.replica.status().borrow().clone();
        let health = Some(self.own_health(&raft, clock_ms, disk));
        let pieces = self.0.book().pieces(Instant::now());
        let pieces = pieces.into_iter().map(|((cluster, _), piece)| (cluster, piece)).collect();
        let behind = self.behind();
        told.push((me, Told { ended: Ended::Whole, health, pieces, behind, ..Told::default() }));
        self.remember(&members, &told);
        told
    }

    /// All servers in the raft group or the state. A joining or leaving server may be in only one.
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
        self.0.sent().behind(applied).into_iter().map(|(id, at)| (id, age(at, now))).collect()
    }

    /// This server's clock offset from the agreed time. `None` while no other clock is known.
    fn own_clock(&self, others: impl Iterator<Item = Millis>) -> Option<i64> {
        let own = clock::now();
        let common = self.0.parts.writer.clock().common();
        let common = common.or_else(|| {
            let others: Vec<Millis> = others.collect();
            middle(others.iter().copied().chain([own])).filter(|_| !others.is_empty())
        });
        common.map(|common| ahead(own, common))
    }

    fn own_health(&self, raft: &RaftStatus, clock_ms: Option<i64>, disk: Space) -> Health {
        server_health::own(raft, &self.0.parts.pki, clock_ms, disk, self.0.closed().clone())
    }

    async fn listen_to(&self, server: ServerId, before: Known, end: tokio::time::Instant) -> Told {
        let mut told = Told { before, ..Told::default() };
        let answer = timeout_at(end, self.listen(server, &mut told)).await;
        let Ok(answer) = answer else { return told };
        told.ended = Ended::of(&answer);
        if let Err(status) = answer
            && told.ended == Ended::Silent
        {
            let reason = sealane_runtime::error_text::causes(&status);
            tracing::debug!(%server, reason, "a server did not return its summaries");
            // Large clock skew makes certificates fail, which hides the skew itself. So read the clock separately.
            if self.0.parts.writer.clock().common().is_none() {
                let asked = timeout_at(end, self.0.parts.peers.time_of(server)).await;
                told.time = asked.ok().and_then(Result::ok);
            }
        }
        told
    }

    async fn listen(&self, server: ServerId, told: &mut Told) -> Result<(), Status> {
        let channel = self.0.parts.peers.channel(server);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = pb::CollectRequest { holds: told.before.holds() };
        let mut parts = ServersClient::new(channel).collect(request).await?.into_inner();
        while let Some(part) = parts.message().await? {
            told.take(part);
        }
        Ok(())
    }

    fn remember(&self, members: &BTreeSet<ServerId>, told: &[(ServerId, Told)]) {
        let (mut heard, now) = (self.0.heard(), Instant::now());
        heard.retain(|id, _| members.contains(id));
        for (id, told) in told {
            let next = Heard::next(heard.get(id).copied(), told.lives(), now);
            heard.insert(*id, next);
        }
    }

    fn put_together(&self, told: Vec<(ServerId, Told)>) -> Gathered {
        let (parts, now) = (&self.0.parts, Instant::now());
        let heard = self.0.heard().clone();
        let (mut collected, mut holders) = (Collected::default(), BTreeMap::<_, Vec<_>>::new());
        let (mut pieces, mut behind) = (BTreeMap::<ClusterId, Vec<Piece>>::new(), BTreeMap::new());
        let mut known = BTreeMap::new();
        for (id, told) in told {
            if told.ended == Ended::Silent {
                collected.silent.push(id);
                known.insert(id, told.known.with(told.before, MOST));
            } else {
                known.insert(id, told.known);
            }
            // The leader gets a report from each server every second.
            let at = parts.leasing.server_heard(id).or_else(|| heard.get(&id).map(|heard| heard.at));
            collected.servers.insert(id, Server { heard_ms: at.map(|at| age(at, now)), health: told.health });
            for (cluster, piece) in told.pieces {
                holders.entry(cluster).or_default().push((id, piece.summary.clone()));
                pieces.entry(cluster).or_default().push(piece);
            }
            for (cluster, ms) in told.behind {
                behind.entry(cluster).and_modify(|known: &mut u64| *known = (*known).min(ms)).or_insert(ms);
            }
        }
        collected.silent.sort_unstable();
        let (contacts, machine) = (parts.leasing.contacts(), parts.replica.state());
        for id in machine.1.state.clusters.keys() {
            let piece = pieces.remove(id).and_then(merge);
            let behind_ms = behind.get(id).copied();
            collected.clusters.insert(*id, Seen { behind_ms, ..seen(contacts.get(id), piece, now) });
        }
        Gathered { collected: Arc::new(collected), holders, known }
    }

    /// Serves a peer's collect request: this server's health, then its summaries. `holds` lists those that the peer has
    /// cached.
    pub(crate) async fn told(
        &self,
        holds: &[pb::Holding],
    ) -> BoxStream<'static, Result<pb::Collected, Status>> {
        let parts = &self.0.parts;
        let disk = self.0.disk.space().await;
        let raft = parts.replica.status().borrow().clone();
        let health = self.own_health(&raft, self.own_clock(std::iter::empty()), disk);
        let first = Kind::Server(server_health::to_wire(health));
        let held = self.0.book().pieces(Instant::now()).into_iter();
        // Encode lazily, as the peer reads.
        let there = peer_cache::held_there(holds);
        let held = held.map(move |(key, piece)| Kind::Summary(peer_cache::to_wire(key, &piece, &there)));
        let behind = self.behind().into_iter().map(|(cluster, ms)| {
            let behind_ms = Some(ms);
            Kind::Summary(pb::HeldSummary { cluster: cluster.0, behind_ms, ..pb::HeldSummary::default() })
        });
        stream::iter(
            [first].into_iter().chain(behind).chain(held).map(|kind| Ok(pb::Collected { kind: Some(kind) })),
        )
        .boxed()
    }
}

fn age(at: Instant, now: Instant) -> u64 {
    clock::millis(now.saturating_duration_since(at))
}

/// Builds the observation of one cluster.
fn seen(contact: Option<&Contact>, piece: Option<Piece>, now: Instant) -> Seen {
    let applied = contact.and_then(|contact| contact.applied.as_ref());
    Seen {
        heard_ms: contact.and_then(|contact| contact.heard).map(|at| age(at, now)),
        applied: applied.map(|(revision, _)| *revision),
        error: applied.map(|(_, error)| service_errors::without_access(error)).unwrap_or_default(),
        clock_ms: piece.as_ref().map(|piece| piece.clock_ms),
        summary: piece.map(|piece| (piece.summary, piece.age_ms)),
        ..Seen::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_server_answers_and_is_not_silent() {
        assert_eq!(Ended::of(&Ok(())), Ended::Whole);
        assert_eq!(Ended::of(&Err(Status::unimplemented("no such method"))), Ended::Old);
        assert_eq!(Ended::of(&Err(Status::unavailable("connection refused"))), Ended::Silent);
        assert!(Told { ended: Ended::Old, ..Told::default() }.lives());
        assert!(!Told::default().lives());
        assert!(!Told { time: Some(Millis(1)), ..Told::default() }.lives(), "only its clock answered");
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
        let said = Summary { version: "1.2.3".to_owned(), ..Summary::default() };
        let mut first = Told::default();
        first.take(part(5, Some(said.to_wire())));
        let mut second = Told { before: first.known, ..Told::default() };
        second.take(part(1_005, None));
        let piece = Piece { summary: Arc::new(said), number: 3, age_ms: 1_005, clock_ms: 0 };
        assert_eq!(second.pieces, [(ClusterId(1), piece)]);
        assert_eq!(second.known.holds().len(), 1);
        let mut other = Told::default();
        other.take(part(5, None));
        assert!(other.pieces.is_empty());
    }

    #[test]
    fn silence_counts_from_the_first_answer_that_did_not_come() {
        let start = Instant::now();
        let at = |s| start + std::time::Duration::from_secs(s);
        let mut heard = None;
        let after =
            [(0, true), (10, true), (20, false), (30, false), (40, true), (50, false)].map(|(s, lives)| {
                let next = Heard::next(heard, lives, at(s));
                heard = Some(next);
                next.at
            });
        assert_eq!(after, [0, 10, 20, 20, 40, 50].map(at));
    }
}
