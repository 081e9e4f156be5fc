//! A simulated agent's catalog stream: digests first, then what the server wants, then each change.

use super::agent::{DueChange, FleetContext};
use super::topology::{self, cluster_name};
use crate::agents::catalog;
use crate::agents::member::SimulatedMember;
use anyhow::{Context, Result, ensure};
use sealane_core::command::CatalogChange;
use sealane_core::identity::SessionId;
use sealane_core::model::endpoint::Endpoint;
use sealane_core::name::ServiceKey;
use sealane_core::state::{Hash, LaneVerdict};
use sealane_lab::HEARTBEAT_INTERVAL;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::catalog_client::CatalogClient;
use sealane_proto::federation::v1::export_reply::Kind as Reply;
use sealane_proto::federation::v1::export_request::Kind as Request;
use sealane_proto::{Wire, digest, hello};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// As in the real agent: the time for opening a session and comparing digests, and for any reply afterwards.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Room for one write and a few heartbeats.
const SEND_QUEUE_CAPACITY: usize = 4;
const MAX_SERVICES_PER_WRITE: usize = 100;
/// All clusters share a network, so that every change of an address reaches the importers.
const NETWORK: &str = "lan";

pub(super) struct CatalogExporter<'a> {
    fleet: &'a FleetContext,
    number: usize,
    member: &'a SimulatedMember,
    /// The catalog without its exports.
    profile: Vec<CatalogChange>,
    services: Vec<ExportedService>,
    changes: mpsc::Receiver<DueChange>,
    unacknowledged: Vec<Instant>,
    sessions: u64,
}

struct ExportedService {
    key: ServiceKey,
    version: u16,
    /// The digest, until the service changes.
    digest: Option<Hash>,
}

struct CatalogStream {
    requests: mpsc::Sender<pb::ExportRequest>,
    replies: Streaming<pb::ExportReply>,
    sequence: u64,
    /// The longest silence of the server. It answers every heartbeat.
    reply_timeout: Duration,
}

impl<'a> CatalogExporter<'a> {
    pub(super) fn new(
        fleet: &'a FleetContext,
        number: usize,
        member: &'a SimulatedMember,
        changes: mpsc::Receiver<DueChange>,
    ) -> Result<Self> {
        let topology = &fleet.topology;
        let interest = topology.interest(number);
        let interest: Vec<&str> = interest.iter().map(String::as_str).collect();
        let mut profile = catalog::full_catalog(member, NETWORK, &interest, &[])?;
        profile.retain(|change| !matches!(change, CatalogChange::Synced { .. }));
        let lane = |exporter| Ok((cluster_name(exporter).parse()?, LaneVerdict::Up, Some(1_000)));
        let lanes = topology.exporters(number).into_iter().map(lane).collect::<Result<_>>()?;
        profile.push(CatalogChange::PutLanes { lanes });
        let service = |at| Ok(ExportedService { key: topology.key((number, at))?, version: 0, digest: None });
        let services = (0..topology.services).map(service).collect::<Result<_>>()?;
        Ok(CatalogExporter {
            fleet,
            number,
            member,
            profile,
            services,
            changes,
            unacknowledged: Vec::new(),
            sessions: 0,
        })
    }

    /// Runs one session. If the stream breaks, the error is a [`Status`].
    pub(super) async fn run(&mut self, channel: Channel) -> Result<Infallible> {
        self.sessions += 1;
        let open = pb::Open {
            hello: Some(hello::hello(Some(self.member.federation))),
            session: SessionId::numbered(self.sessions, sealane_trust::random()?).0.to_vec(),
            instance: sealane_trust::sha256(self.member.name.as_bytes())[..16].to_vec(),
            uid: None,
        };
        let digests = self.digests()?;
        let (requests, outgoing) = mpsc::channel(SEND_QUEUE_CAPACITY);
        requests.send(pb::ExportRequest { kind: Some(Request::Open(open)) }).await?;
        let opening = async {
            let replies =
                CatalogClient::new(channel).export(ReceiverStream::new(outgoing)).await?.into_inner();
            let mut stream = CatalogStream {
                requests: requests.clone(),
                replies,
                sequence: 0,
                reply_timeout: OPEN_TIMEOUT,
            };
            ensure!(matches!(stream.reply().await?, Reply::Opened(_)), "the session was not opened");
            stream.send(Request::Digests(digests)).await?;
            let Reply::Want(want) = stream.reply().await? else {
                anyhow::bail!("the digests were not answered")
            };
            Ok((CatalogStream { reply_timeout: REPLY_TIMEOUT, ..stream }, want))
        };
        let (mut stream, want) = timeout(OPEN_TIMEOUT, opening).await.map_err(|_| timed_out())??;
        tokio::select! {
            ended = self.publish(&mut stream, want) => ended,
            ended = send_heartbeats(requests) => ended,
        }
    }

    async fn publish(&mut self, stream: &mut CatalogStream, want: pb::Want) -> Result<Infallible> {
        self.resync(stream, want).await?;
        self.fleet.tracker().synced_catalogs.insert(self.number);
        let mut due = Vec::new();
        loop {
            let now = Instant::now();
            self.fleet.tracker().phase.writes.extend(self.unacknowledged.drain(..).map(|start| start..now));
            tokio::select! {
                count = self.changes.recv_many(&mut due, MAX_SERVICES_PER_WRITE) => ensure!(count > 0, "the benchmark ended"),
                reply = stream.reply() => anyhow::bail!("unexpected reply: {:?}", reply?),
            }
            let changes = due.drain(..).map(|change| self.change(change)).collect::<Result<Vec<_>>>()?;
            stream.write(&changes).await?;
        }
    }

    /// Moves the first endpoint of a service to a new address.
    fn change(&mut self, (at, start): DueChange) -> Result<CatalogChange> {
        let service = &mut self.services[at];
        service.version = service.version.checked_add(1).context("a service changed too often")?;
        service.digest = None;
        let importers = self.fleet.topology.importers((self.number, at));
        self.fleet.tracker().changed(service.key.clone(), service.version, importers, start);
        self.unacknowledged.push(start);
        let first = topology::endpoint(&self.member.trust_domain, &service.key, 0, service.version)?;
        Ok(CatalogChange::PutEndpoints { service: service.key.clone(), endpoints: vec![first] })
    }

    fn endpoints(&self, at: usize) -> Result<Vec<Endpoint>> {
        let ExportedService { key, version, .. } = &self.services[at];
        let endpoint = |number| topology::endpoint(&self.member.trust_domain, key, number, *version);
        (0..self.fleet.topology.endpoints).map(endpoint).collect()
    }

    fn digests(&mut self) -> Result<pb::Digests> {
        let topology = self.fleet.topology;
        let mut shards = Vec::new();
        for at in 0..self.services.len() {
            let digest = match self.services[at].digest {
                Some(known) => known,
                None => digest::shard(&topology.export((self.number, at))?, &self.endpoints(at)?),
            };
            self.services[at].digest = Some(digest);
            shards.push(pb::ShardDigest {
                service: Some(self.services[at].key.to_wire()),
                digest: digest.to_vec(),
            });
        }
        Ok(pb::Digests { shards, ..Default::default() })
    }

    async fn resync(&self, stream: &mut CatalogStream, want: pb::Want) -> Result<()> {
        let topology = self.fleet.topology;
        let numbers: BTreeMap<&ServiceKey, usize> =
            self.services.iter().map(|service| &service.key).zip(0..).collect();
        for wanted in want.shards.chunks(MAX_SERVICES_PER_WRITE) {
            let mut changes = Vec::new();
            for service in wanted {
                let service = ServiceKey::from_wire(service.clone())?;
                let at = *numbers.get(&service).context("the server wants an unknown service")?;
                let export = topology.export((self.number, at))?;
                changes.push(CatalogChange::PutExport { service: service.clone(), export });
                changes.push(CatalogChange::PutEndpoints { service, endpoints: self.endpoints(at)? });
            }
            stream.write(&changes).await?;
        }
        let services: BTreeSet<ServiceKey> = numbers.into_keys().cloned().collect();
        stream.write(&[&self.profile[..], &[CatalogChange::Synced { services }]].concat()).await
    }
}

async fn send_heartbeats(requests: mpsc::Sender<pb::ExportRequest>) -> Result<Infallible> {
    let mut number = 0;
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        number += 1;
        let kind = Some(Request::Heartbeat(pb::Heartbeat { number, published: None }));
        requests.send(pb::ExportRequest { kind }).await.map_err(|_| stream_ended())?;
    }
}

pub(super) fn stream_ended() -> Status {
    Status::unavailable("the stream ended")
}

fn timed_out() -> Status {
    Status::deadline_exceeded("the server did not answer")
}

impl CatalogStream {
    async fn send(&self, request: Request) -> Result<(), Status> {
        self.requests.send(pb::ExportRequest { kind: Some(request) }).await.map_err(|_| stream_ended())
    }

    /// The next reply that is not to a heartbeat.
    async fn reply(&mut self) -> Result<Reply, Status> {
        loop {
            let message =
                timeout(self.reply_timeout, self.replies.message()).await.map_err(|_| timed_out())?;
            match message?.and_then(|reply| reply.kind).ok_or_else(stream_ended)? {
                Reply::Heartbeat(_) => {}
                other => return Ok(other),
            }
        }
    }

    async fn write(&mut self, changes: &[CatalogChange]) -> Result<()> {
        self.sequence += 1;
        let changes = changes.iter().map(Wire::to_wire).collect();
        self.send(Request::Write(pb::Write { sequence: self.sequence, changes })).await?;
        let Reply::Written(written) = self.reply().await? else { anyhow::bail!("a write was not answered") };
        let refused = written.result.unwrap_or_default().refused;
        ensure!(refused.is_empty(), "the servers refused a change: {:?}", refused.first());
        Ok(())
    }
}
