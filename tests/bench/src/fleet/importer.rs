//! A simulated agent's view stream. It resumes like a real agent, and keeps only each item's digest.

use super::agent::FleetContext;
use super::stream::{OUTGOING_QUEUE_CAPACITY, open_timed_out, stream_ended};
use super::topology::version_in;
use crate::agents::member::SimulatedMember;
use crate::agents::view_watch::acknowledge;
use anyhow::{Context, Result};
use prost::Message;
use sealane_core::name::ServiceKey;
use sealane_core::state::Hash;
use sealane_core::view::ViewKey;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::discovery_client::DiscoveryClient;
use sealane_proto::federation::v1::watch_reply::Kind as Reply;
use sealane_proto::federation::v1::watch_request::Kind as Request;
use sealane_proto::types::v1::{self as types, candidate, view_item};
use sealane_proto::uplink::{MAX_MESSAGE_BYTES, STREAM_OPEN_TIMEOUT};
use sealane_proto::{Wire, digest, hello};
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

pub(super) struct ViewImporter<'a> {
    fleet: &'a FleetContext,
    number: usize,
    member: &'a SimulatedMember,
    digests: HashMap<ViewKey, Hash>,
    versions: HashMap<ServiceKey, u16>,
    resume: Option<pb::ResumeToken>,
}

impl<'a> ViewImporter<'a> {
    pub(super) fn new(fleet: &'a FleetContext, number: usize, member: &'a SimulatedMember) -> Self {
        ViewImporter {
            fleet,
            number,
            member,
            digests: HashMap::new(),
            versions: HashMap::new(),
            resume: None,
        }
    }

    /// Watches the view. If the stream breaks, the error is a [`tonic::Status`].
    pub(super) async fn run(&mut self, channel: Channel) -> Result<Infallible> {
        let (requests, outgoing) = mpsc::channel(OUTGOING_QUEUE_CAPACITY);
        requests.send(self.subscribe()).await?;
        let mut client = DiscoveryClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let response = timeout(STREAM_OPEN_TIMEOUT, client.watch(ReceiverStream::new(outgoing))).await;
        let mut replies = response.map_err(|_| open_timed_out())??.into_inner();
        let mut scope = Vec::new();
        loop {
            let reached = match replies.message().await?.ok_or_else(stream_ended)?.kind {
                Some(Reply::Subscribed(subscribed)) => {
                    scope = subscribed.scope;
                    continue;
                }
                Some(Reply::ResumeRefused(_)) => {
                    self.resume = None;
                    requests.send(self.subscribe()).await.map_err(|_| stream_ended())?;
                    continue;
                }
                Some(Reply::Delta(delta)) => {
                    self.apply(&delta)?;
                    if delta.more {
                        continue;
                    }
                    delta.revision
                }
                Some(Reply::Synced(synced)) => {
                    self.fleet.tracker().synced_views.insert(self.number);
                    synced.revision
                }
                _ => continue,
            };
            let federation = self.member.federation.0.to_vec();
            self.resume = Some(pb::ResumeToken { federation, revision: reached, scope: scope.clone() });
            acknowledge(&requests, reached);
        }
    }

    fn subscribe(&self) -> pb::WatchRequest {
        let held = self.digests.iter().filter(|_| self.resume.is_none());
        let held =
            held.map(|(key, digest)| pb::ItemDigest { key: Some(key.to_wire()), digest: digest.to_vec() });
        let mut hello = hello::hello(Some(self.member.federation));
        hello.features.push(hello::FEATURE_DRAINS.to_owned());
        let subscribe =
            pb::Subscribe { hello: Some(hello), resume: self.resume.clone(), held: held.collect() };
        pb::WatchRequest { kind: Some(Request::Subscribe(subscribe)) }
    }

    fn apply(&mut self, delta: &pb::ViewDelta) -> Result<()> {
        for key in &delta.deletes {
            let key = ViewKey::from_wire(key.clone())?;
            if let ViewKey::Peer(peer) = &key {
                self.fleet.tracker().saw_drain(self.number, peer.as_str(), false, Instant::now());
            }
            self.digests.remove(&key);
        }
        for bytes in &delta.upserts {
            let key = match types::ViewItem::decode(bytes.clone())?.kind.context("an empty view item")? {
                view_item::Kind::Import(import) => ViewKey::Import(self.on_import(import)?),
                view_item::Kind::Export(export) => {
                    ViewKey::Export(field::required(export.service, "service")?)
                }
                view_item::Kind::Peer(peer) => {
                    let (mut tracker, now) = (self.fleet.tracker(), Instant::now());
                    tracker.saw_standing(self.number, &peer.name, peer.standing(), now);
                    tracker.saw_drain(self.number, &peer.name, peer.drain.is_some(), now);
                    ViewKey::Peer(peer.name.parse()?)
                }
            };
            self.digests.insert(key, digest::encoded_view_item(bytes));
        }
        Ok(())
    }

    fn on_import(&mut self, import: types::Import) -> Result<ServiceKey> {
        let service: ServiceKey = field::required(import.service, "service")?;
        let version = import.candidates.iter().find_map(|candidate| match candidate.path.as_ref()? {
            candidate::Path::Direct(direct) => version_in(&direct.address),
            candidate::Path::Gateway(_) => None,
        });
        if let Some(version) = version {
            let before = self.versions.insert(service.clone(), version).unwrap_or(0);
            self.fleet.tracker().arrived(self.number, &service, before..version, Instant::now());
        }
        Ok(service)
    }
}
