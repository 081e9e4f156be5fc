//! Tests the streams against a scripted server, for cases that a real one rarely produces.

use super::catalog_session::CatalogWriteAck;
use super::*;
use crate::connection_stats::{ProxyStatsCollector, SummarySources};
use crate::proxy_api::registry::ProxyRegistry;
use crate::test_wait::{until, within_virtual_time};
use prost::Message;
use sealane_agent_identity::enroll;
use sealane_agent_identity::federation_client::FederationClient;
use sealane_agent_identity::key_store::{AgentCredentials, AgentKeyStore};
use sealane_agent_identity::removal::RemovalSignal;
use sealane_agent_identity::root_rotation::reconciler::PublishedRoots;
use sealane_agent_identity::state_dir::{ClusterMembership, StateDir};
use sealane_agent_k8s::leader_election::{Leadership, ReplicaRole};
use sealane_agent_model::lanes::LaneVerdicts;
use sealane_agent_model::proxy_config::testing::{catalog, exported, name, own, shard};
use sealane_agent_model::view::{CachedView, ViewOrigin};
use sealane_agent_source::SourceStatusPublisher;
use sealane_core::diagnostics::summary::{CallFailure, CallFailureReason, ConnectionSide, ProxyStatsReport};
use sealane_core::identity::{ClusterId, FederationId, InstanceId, ServerId, SpiffeId};
use sealane_core::name::{ClusterName, ServiceKey, TrustDomain};
use sealane_core::reply::{CatalogResult, Refusal, RefusalCode};
use sealane_core::time::Revision;
use sealane_proto::federation::v1 as wire;
use sealane_proto::federation::v1::catalog_server::{Catalog, CatalogServer};
use sealane_proto::federation::v1::discovery_server::{Discovery, DiscoveryServer};
use sealane_proto::federation::v1::enroll_server::{Enroll, EnrollServer};
use sealane_proto::federation::v1::{export_reply, export_request, watch_reply, watch_request};
use sealane_proto::summary::v1::Ask;
use sealane_proto::{Wire, hello};
use sealane_runtime::acceptor::revocation::Revocations;
use sealane_runtime::acceptor::{AcceptorLimits, BoundedAcceptor};
use sealane_runtime::file;
use sealane_trust::bundle::Bundle;
use sealane_trust::clock;
use sealane_trust::csr::Csr;
use sealane_trust::issue::{CertificateAuthority, IssuedCertificate, LeafParams, Validity};
use sealane_trust::key::{PrivateKey, PublicKey};
use sealane_trust::signed_statement::SignedStatement;
use sealane_trust::tls::{self, ClientAuth, TlsIdentity, TrustDomainPolicy};
use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status as Refused, Streaming};

const FEDERATION: FederationId = FederationId([7; 16]);

/// The server's end of one stream.
struct ScriptedStream<Q, A> {
    requests: Streaming<Q>,
    answers: mpsc::Sender<Result<A, Refused>>,
}

impl<Q, A> ScriptedStream<Q, A> {
    async fn next(&mut self) -> Q {
        let message = tokio::time::timeout(Duration::from_secs(20), self.requests.message()).await;
        message.expect("a message in time").expect("a message").expect("no end")
    }

    async fn reply(&self, answer: A) {
        self.answers.send(Ok(answer)).await.expect("the client listens");
    }
}

type SharedCatalog = Arc<sealane_agent_model::catalog::LocalCatalog>;
type ScriptedExportStream = ScriptedStream<wire::ExportRequest, wire::ExportReply>;
type ScriptedWatchStream = ScriptedStream<wire::WatchRequest, wire::WatchReply>;

#[derive(Clone)]
struct ScriptedServer {
    exports: mpsc::Sender<ScriptedExportStream>,
    watches: mpsc::Sender<ScriptedWatchStream>,
    authority: Arc<CertificateAuthority>,
}

fn scripted_stream<Q, A>(
    requests: Streaming<Q>,
) -> (ScriptedStream<Q, A>, ReceiverStream<Result<A, Refused>>) {
    let (answers, stream) = mpsc::channel(8);
    (ScriptedStream { requests, answers }, ReceiverStream::new(stream))
}

#[tonic::async_trait]
impl Catalog for ScriptedServer {
    type ExportStream = ReceiverStream<Result<wire::ExportReply, Refused>>;
    async fn export(
        &self,
        request: Request<Streaming<wire::ExportRequest>>,
    ) -> Result<Response<Self::ExportStream>, Refused> {
        let (stream_end, stream) = scripted_stream(request.into_inner());
        self.exports.send(stream_end).await.map_err(|_| Refused::unavailable("the script is over"))?;
        Ok(Response::new(stream))
    }
}

#[tonic::async_trait]
impl Discovery for ScriptedServer {
    type WatchStream = ReceiverStream<Result<wire::WatchReply, Refused>>;
    async fn watch(
        &self,
        request: Request<Streaming<wire::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Refused> {
        let (stream_end, stream) = scripted_stream(request.into_inner());
        self.watches.send(stream_end).await.map_err(|_| Refused::unavailable("the script is over"))?;
        Ok(Response::new(stream))
    }
}

#[tonic::async_trait]
impl Enroll for ScriptedServer {
    async fn join(&self, _: Request<wire::JoinRequest>) -> Result<Response<wire::JoinReply>, Refused> {
        Err(Refused::unimplemented("not in this script"))
    }

    async fn readmit(&self, _: Request<wire::ReadmitRequest>) -> Result<Response<wire::JoinReply>, Refused> {
        Err(Refused::unimplemented("not in this script"))
    }

    async fn renew(
        &self,
        request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::RenewReply>, Refused> {
        let csr = Csr::parse(&request.into_inner().csr).unwrap();
        let issued = agent_certificate(&self.authority, csr.public_key(), Duration::from_secs(600));
        Ok(Response::new(wire::RenewReply {
            chain: issued.chain.iter().map(|c| c.to_vec()).collect(),
            roots: vec![self.authority.root_certificate().to_vec()],
            servers: vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()],
        }))
    }
}

fn fed() -> TrustDomain {
    name("fed")
}

fn agent_certificate(authority: &CertificateAuthority, key: &PublicKey, ttl: Duration) -> IssuedCertificate {
    let spiffe_id = SpiffeId::agent(&fed(), &name("east"));
    let validity = Validity::starting(clock::now(), ttl);
    authority
        .issue(key, &LeafParams { spiffe_id, cluster_id: Some(ClusterId(3)), validity, dns_sans: vec![] })
        .unwrap()
}

/// A scripted server, and an agent's client for it.
struct UplinkFixture {
    store: Arc<FederationClient>,
    answers: CatalogStreamPublisher,
    removal: RemovalSignal,
    shown: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
    view_stream: watch::Sender<ViewStreamState>,
    connection_stats: ProxyStatsCollector,
    server: TlsIdentity,
    exports: mpsc::Receiver<ScriptedExportStream>,
    watches: mpsc::Receiver<ScriptedWatchStream>,
    stop: CancellationToken,
}

impl Drop for UplinkFixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl UplinkFixture {
    async fn begin(ttl: Duration) -> Self {
        let validity = Validity::starting(clock::now(), Duration::from_secs(3600));
        let authority = Arc::new(CertificateAuthority::root(&fed(), "root", validity).unwrap());
        let bundle = Bundle::new(fed(), vec![authority.root_certificate().clone()]).unwrap();
        let key = PrivateKey::generate().unwrap();
        let leaf = LeafParams {
            spiffe_id: SpiffeId::server(&fed(), ServerId(1)),
            cluster_id: None,
            validity,
            dns_sans: vec![],
        };
        let identity = TlsIdentity::new(authority.issue(key.public(), &leaf).unwrap().chain, &key).unwrap();
        let grace = sealane_trust::verify::ExpiryPolicy::Grace(Duration::from_secs(30 * 86_400));
        let policy = Arc::new(TrustDomainPolicy::matching(bundle.clone(), |_| true).with_expiry(grace));
        let stop = CancellationToken::new();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let acceptor = BoundedAcceptor {
            listener,
            tls: tls::server_config(&identity, ClientAuth::Required(policy), &[tls::ALPN_H2]),
            limits: AcceptorLimits::default(),
            revocations: Revocations::none(),
            shutdown: stop.clone(),
        };
        let ((exports_to, exports), (watches_to, watches)) = (mpsc::channel(8), mpsc::channel(8));
        let server =
            ScriptedServer { exports: exports_to, watches: watches_to, authority: authority.clone() };
        let routes = tonic::service::Routes::new(CatalogServer::new(server.clone()))
            .add_service(DiscoveryServer::new(server.clone()))
            .add_service(EnrollServer::new(server));
        tokio::spawn(sealane_runtime::grpc::serve(acceptor, routes));

        let key = PrivateKey::generate().unwrap();
        let own = TlsIdentity::new(agent_certificate(&authority, key.public(), ttl).chain, &key).unwrap();
        let membership = ClusterMembership {
            federation: FEDERATION,
            federation_domain: fed(),
            cluster_id: ClusterId(3),
            cluster: name("east"),
            trust_domain: name("east.fed"),
            servers: vec![address],
        };
        let store = Arc::new(FederationClient::new(membership, own, bundle));
        UplinkFixture {
            store,
            answers: CatalogStreamPublisher::default(),
            removal: RemovalSignal::new(None),
            shown: watch::Sender::default(),
            view_stream: watch::Sender::default(),
            connection_stats: ProxyStatsCollector::default(),
            server: identity,
            exports,
            watches,
            stop,
        }
    }

    /// Runs the catalog stream with this catalog for as long as the returned senders live.
    fn exporting(
        &self,
        catalog: SharedCatalog,
    ) -> (watch::Sender<Option<SharedCatalog>>, watch::Sender<Arc<LaneVerdicts>>) {
        let (published, lanes) = (watch::Sender::new(Some(catalog)), watch::Sender::new(Arc::default()));
        let export = ExportLoop {
            last_session_number: 0,
            leadership: Leadership::single_replica(),
            store: self.store.clone(),
            instance: InstanceId([1; 16]),
            own: Arc::new(own()),
            uid: None,
            catalog: published.subscribe(),
            lanes: lanes.subscribe(),
            external_addresses: watch::Sender::new(Some(vec![])).subscribe(),
            gateways: watch::Sender::default().subscribe(),
            roots: watch::Sender::new(PublishedRoots { bundle: own().bundle, track_holders: false })
                .subscribe(),
            publisher: self.answers.clone(),
            removal: self.removal.clone(),
        };
        tokio::spawn(run_catalog_stream(export, self.stop.clone()));
        (published, lanes)
    }

    /// Runs the view stream, starting from this view.
    fn watching(&self, cached: &watch::Sender<Arc<CachedView>>, leadership: Leadership) {
        let watch = ViewWatchLoop {
            importer_coverage: watch::Sender::default(),
            store: self.store.clone(),
            cached_view: cached.clone(),
            leadership,
            service_errors: ServiceErrorReceivers {
                source_errors: SourceStatusPublisher::default().errors(),
                exports: SourceStatusPublisher::default().export_errors(),
                sink_errors: self.shown.subscribe(),
                refused: self.answers.refused(),
                access: watch::Sender::default().subscribe(),
                key_errors: watch::Sender::default().subscribe(),
            },
            stream_state: self.view_stream.clone(),
            removal: self.removal.clone(),
            catalog_stream: watch::Sender::default().subscribe(),
            summaries: SummarySources {
                sharing: Default::default(),
                connection_stats: self.connection_stats.clone(),
                proxies: ProxyRegistry::default().subscribe(),
                sync_state: SourceStatusPublisher::default().sync_state(),
                dns: Arc::default(),
                index: Arc::default(),
                network: name("east"),
            },
            queries: crate::uplink::diagnostics::QueryHandler::new(ProxyRegistry::default()),
        };
        tokio::spawn(run_view_stream(watch, self.stop.clone()));
    }

    async fn export(&mut self) -> ScriptedExportStream {
        tokio::time::timeout(Duration::from_secs(20), self.exports.recv()).await.unwrap().unwrap()
    }

    async fn watch(&mut self) -> ScriptedWatchStream {
        tokio::time::timeout(Duration::from_secs(20), self.watches.recv()).await.unwrap().unwrap()
    }

    /// Simulates the server's response to a catalog write for `shop/a`, with an optional refusal.
    fn answered(&self, revision: Revision, refusal: Option<Refusal>) {
        let services = BTreeMap::from([(name("shop/a"), refusal)]);
        self.answers.on_write_ack(CatalogWriteAck {
            revision,
            services,
            synced: true,
            ..CatalogWriteAck::default()
        });
    }

    /// The error that ended the view stream, if any.
    fn stream_error(&self) -> Option<String> {
        self.view_stream.borrow().report(&CachedView::empty(), &ViewDiskStatus::default()).error
    }
}

fn greeting() -> Option<wire::Hello> {
    Some(hello::hello(Some(FEDERATION)))
}

fn at(index: u64) -> Revision {
    Revision { generation: 1, index }
}

fn watch_reply_of(kind: watch_reply::Kind) -> wire::WatchReply {
    wire::WatchReply { kind: Some(kind) }
}

fn subscribed() -> wire::WatchReply {
    let subscribed = wire::Subscribed { hello: greeting(), cluster: "east".to_owned(), scope: vec![1] };
    watch_reply_of(watch_reply::Kind::Subscribed(subscribed))
}

async fn opened(stream_end: &mut ScriptedExportStream) -> (Vec<u8>, wire::Digests) {
    let Some(export_request::Kind::Open(open)) = stream_end.next().await.kind else { panic!("no open") };
    let opened = export_reply::Kind::Opened(wire::Opened { hello: greeting(), resumed: false });
    stream_end.reply(wire::ExportReply { kind: Some(opened) }).await;
    let Some(export_request::Kind::Digests(digests)) = stream_end.next().await.kind else {
        panic!("no digests")
    };
    (open.session, digests)
}

async fn next_write(stream_end: &mut ScriptedExportStream) -> wire::Write {
    loop {
        match stream_end.next().await.kind {
            Some(export_request::Kind::Write(write)) => return write,
            Some(export_request::Kind::Heartbeat(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn unacknowledged_write_is_resolved_by_next_sessions_digests() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let refused = script.answers.refused();
    let _exporting = script.exporting(catalog(&[("shop/a", shard(&["a-0"]))]));

    let mut first = script.export().await;
    let (first_session, digests) = opened(&mut first).await;
    let want =
        wire::Want { shards: vec![digests.shards[0].service.clone().unwrap()], ..wire::Want::default() };
    first.reply(wire::ExportReply { kind: Some(export_reply::Kind::Want(want.clone())) }).await;
    let write = next_write(&mut first).await;
    assert_eq!((write.sequence, write.changes.len()), (1, 5));
    first.answers.send(Err(Refused::aborted("unknown"))).await.unwrap();
    drop(first);

    let mut second = script.export().await;
    let (second_session, _) = opened(&mut second).await;
    assert_ne!(first_session, second_session);
    second.reply(wire::ExportReply { kind: Some(export_reply::Kind::Want(want)) }).await;
    assert_eq!(next_write(&mut second).await.sequence, 1, "a new session counts anew");
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "not granted".to_owned() };
    let result = Some(CatalogResult { refused: vec![(1, refusal.clone())] }.to_wire());
    let written = wire::Written { sequence: 1, revision: Some(at(9).to_wire()), result };
    second.reply(wire::ExportReply { kind: Some(export_reply::Kind::Written(written)) }).await;
    let expected = BTreeMap::from([(name("shop/a"), refusal)]);
    until("the refusal is told", || **refused.borrow() == expected).await;
}

#[tokio::test]
async fn queued_agent_sends_heartbeats_and_resumes_until_a_server_rejects_its_write() {
    use export_reply::Kind as Reply;
    let reply = |kind| wire::ExportReply { kind: Some(kind) };
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let _exporting = script.exporting(catalog(&[("shop/a", shard(&["a-0"]))]));
    let mut accept = async || {
        let mut stream_end = script.export().await;
        let Some(export_request::Kind::Open(open)) = stream_end.next().await.kind else { panic!("no open") };
        stream_end.reply(reply(Reply::Queued(wire::Queued {}))).await;
        assert!(matches!(stream_end.next().await.kind, Some(export_request::Kind::Heartbeat(_))));
        let features = vec![hello::FEATURE_SESSION_RESUME.to_owned()];
        let hello = greeting().map(|hello| wire::Hello { features, ..hello });
        stream_end.reply(reply(Reply::Opened(wire::Opened { hello, resumed: open.resume.is_some() }))).await;
        (stream_end, open)
    };
    let (mut first, original) = accept().await;
    assert!(matches!(first.next().await.kind, Some(export_request::Kind::Digests(_))));
    first.reply(reply(Reply::Want(wire::Want::default()))).await;
    let sequence = next_write(&mut first).await.sequence;
    let written = wire::Written { sequence, revision: Some(at(9).to_wire()), result: None };
    first.reply(reply(Reply::Written(written))).await;
    first.answers.send(Err(Refused::unavailable("shutting down"))).await.unwrap();

    let (mut second, open) = accept().await;
    assert_eq!((open.resume, &open.session[8..]), (Some(1), &original.session[8..]));
    assert_eq!(next_write(&mut second).await.sequence, 2);
    second.answers.send(Err(Refused::invalid_argument("changes[0]: is invalid"))).await.unwrap();

    let (_third, open) = accept().await;
    assert_eq!(open.resume, None);
    assert_ne!(open.session[8..], original.session[8..]);
}

#[tokio::test]
async fn agent_fails_over_from_silent_server_before_lease_expires() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let _exporting = script.exporting(catalog(&[]));
    let mut stream_end = script.export().await;
    opened(&mut stream_end).await;
    stream_end.reply(wire::ExportReply { kind: Some(export_reply::Kind::Want(wire::Want::default())) }).await;
    let mut answered = 0;
    while answered < 2 {
        if let Some(export_request::Kind::Heartbeat(beat)) = stream_end.next().await.kind {
            answered = beat.number;
            let sentences = vec!["its certificate expires".to_owned()];
            let expiring = (beat.number == 1).then_some(wire::Expiring { sentences });
            let ack = wire::HeartbeatAck { number: beat.number, holders: None, expiring };
            stream_end.reply(wire::ExportReply { kind: Some(export_reply::Kind::Heartbeat(ack)) }).await;
        }
    }
    // Subtract one heartbeat interval from the lease TTL: the raft leader may have missed the last heartbeat that a server
    // answered.
    let limit = CLUSTER_LEASE_TTL.saturating_sub(Duration::from_secs(1));
    let reconnected = within_virtual_time(limit, script.export()).await;
    assert!(reconnected.is_some(), "the lease lapsed");
    assert_eq!(*script.answers.expiring().borrow(), ["its certificate expires"], "it stays as said last");
}

#[tokio::test]
async fn refused_resume_falls_back_to_digests_and_old_revision_is_rejected() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let (a, b) = (exported("shop/a", &["west"]), exported("shop/b", &["west"]));
    let start = sealane_agent_model::proxy_config::testing::held(5, vec![a.clone()]);
    let cached = watch::Sender::new(Arc::new(CachedView { origin: ViewOrigin::Disk, ..start }));
    script.watching(&cached, Leadership::single_replica());

    let mut stream_end = script.watch().await;
    let Some(watch_request::Kind::Subscribe(first)) = stream_end.next().await.kind else {
        panic!("no subscribe")
    };
    assert_eq!(first.resume.and_then(|r| r.revision), Some(at(5).to_wire()));
    stream_end.reply(subscribed()).await;
    let reason = "compacted".to_owned();
    stream_end.reply(watch_reply_of(watch_reply::Kind::ResumeRefused(wire::ResumeRefused { reason }))).await;
    let Some(watch_request::Kind::Subscribe(again)) = stream_end.next().await.kind else {
        panic!("no subscribe")
    };
    assert_eq!((again.resume, again.held.len()), (None, 1));
    stream_end.reply(subscribed()).await;
    let upserts = vec![b.encode().into()];
    let delta = wire::ViewDelta { revision: Some(at(7).to_wire()), upserts, deletes: vec![], more: false };
    stream_end.reply(watch_reply_of(watch_reply::Kind::Delta(delta))).await;
    let synced = |index| {
        watch_reply_of(watch_reply::Kind::Synced(wire::Synced {
            revision: Some(at(index).to_wire()),
            full: true,
        }))
    };
    stream_end.reply(synced(7)).await;
    let Some(watch_request::Kind::Applied(applied)) = stream_end.next().await.kind else {
        panic!("no applied")
    };
    assert_eq!((applied.revision, applied.error), (Some(at(7).to_wire()), String::new()));
    let expected = sealane_agent_model::proxy_config::testing::held(7, vec![a, b]).items;
    assert_eq!((cached.borrow().revision, cached.borrow().items.clone()), (at(7), expected.clone()));

    stream_end.reply(synced(6)).await;
    let Some(watch_request::Kind::Applied(refused)) = stream_end.next().await.kind else {
        panic!("no applied")
    };
    assert!(refused.error.contains("behind"), "{}", refused.error);
    until("the refusal is told", || script.stream_error().is_some_and(|e| e.contains("behind"))).await;
    assert_eq!(cached.borrow().items, expected, "the last view stands");
    let mut later = script.watch().await;
    assert!(matches!(later.next().await.kind, Some(watch_request::Kind::Subscribe(_))), "and it tries again");
}

#[tokio::test]
async fn service_errors_are_sent_on_change_and_on_every_new_stream() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let cached = watch::Sender::new(Arc::new(sealane_agent_model::proxy_config::testing::held(5, vec![])));
    script.watching(&cached, Leadership::single_replica());
    let next_applied = async |stream_end: &mut ScriptedWatchStream| match stream_end.next().await.kind {
        Some(watch_request::Kind::Applied(applied)) => (applied.revision.unwrap(), applied.error),
        other => panic!("{other:?}"),
    };
    let mut stream_end = script.watch().await;
    assert!(matches!(stream_end.next().await.kind, Some(watch_request::Kind::Subscribe(_))));
    let troubles = Arc::new(BTreeMap::from([(name("shop/web"), "somebody's is in the way".to_owned())]));
    script.shown.send_replace(troubles);
    let in_the_way = "shop/web: somebody's is in the way".to_owned();
    assert_eq!(next_applied(&mut stream_end).await, (at(5).to_wire(), in_the_way.clone()));
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "not granted".to_owned() };
    script.answered(at(6), Some(refusal));
    let both = format!("shop/a: the federation refuses the export: not granted\n{in_the_way}");
    assert_eq!(next_applied(&mut stream_end).await, (at(5).to_wire(), both.clone()));
    stream_end.answers.send(Err(Refused::unavailable("this server shuts down"))).await.unwrap();
    let mut later = script.watch().await;
    assert!(matches!(later.next().await.kind, Some(watch_request::Kind::Subscribe(_))));
    assert_eq!(next_applied(&mut later).await.1, both, "a server that did not hear of it");
    script.shown.send_replace(Arc::default());
    script.answered(at(7), None);
    until_reported(&mut later, "").await;
}

#[tokio::test]
async fn only_the_leader_reports_service_errors() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let cached = watch::Sender::new(Arc::new(sealane_agent_model::proxy_config::testing::held(5, vec![])));
    let standing = watch::Sender::new(ReplicaRole::Follower);
    script.watching(&cached, Leadership::new(standing.subscribe()));
    let mut stream_end = script.watch().await;
    stream_end.next().await;
    stream_end.reply(subscribed()).await;
    let synced = wire::Synced { revision: Some(at(6).to_wire()), full: false };
    stream_end.reply(watch_reply_of(watch_reply::Kind::Synced(synced))).await;
    until("the view is applied", || cached.borrow().revision == at(6)).await;
    standing.send_replace(ReplicaRole::Leader { term: 1, until: None, agent: None });
    let Some(watch_request::Kind::Applied(first)) = stream_end.next().await.kind else {
        panic!("no applied")
    };
    assert_eq!((first.revision, first.error), (Some(at(6).to_wire()), String::new()));
    standing.send_replace(ReplicaRole::Follower);
    script.shown.send_replace(Arc::new(BTreeMap::from([(name("shop/web"), "in the way".to_owned())])));
    let quiet = tokio::time::timeout(Duration::from_millis(200), stream_end.next()).await;
    assert!(quiet.is_err(), "{quiet:?}");
}

#[tokio::test]
async fn summaries_are_sent_only_to_servers_that_support_them() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let cached = watch::Sender::new(Arc::new(sealane_agent_model::proxy_config::testing::held(5, vec![])));
    script.watching(&cached, Leadership::single_replica());
    let mut released = script.watch().await;
    let Some(watch_request::Kind::Subscribe(first)) = released.next().await.kind else {
        panic!("no subscribe")
    };
    assert!(hello::has_feature(&first.hello.unwrap(), hello::FEATURE_SUMMARIES));
    released.reply(subscribed()).await;
    let quiet = tokio::time::timeout(Duration::from_millis(200), released.next()).await;
    assert!(quiet.is_err(), "{quiet:?}");
    released.answers.send(Err(Refused::unavailable("this server shuts down"))).await.unwrap();

    let mut stream_end = script.watch().await;
    stream_end.next().await;
    let mut theirs = hello::hello(Some(FEDERATION));
    theirs.features.push(hello::FEATURE_SUMMARIES.to_owned());
    let subscribed = wire::Subscribed { hello: Some(theirs), cluster: "east".to_owned(), scope: vec![1] };
    stream_end.reply(watch_reply_of(watch_reply::Kind::Subscribed(subscribed))).await;
    let Some(watch_request::Kind::Summary(summary)) = stream_end.next().await.kind else {
        panic!("no summary")
    };
    assert_eq!((summary.version.as_str(), summary.failures.len()), (env!("CARGO_PKG_VERSION"), 0));
    let failure = CallFailure {
        service: name("shop/cart"),
        side: ConnectionSide::Called,
        cluster: None,
        reason: CallFailureReason::ApplicationRefused,
        address: "10.1.2.3:8080".to_owned(),
        message: "the application refused at 10.1.2.3:8080".to_owned(),
        count: 1,
        last_ms: 0,
        first_ms: 0,
    };
    let report = ProxyStatsReport { failures: vec![failure], ..ProxyStatsReport::default() };
    script.connection_stats.record(
        crate::connection_stats::ReportingProxy { id: 1, ..Default::default() },
        report.to_wire(),
        &RwLock::default(),
    );
    let Some(watch_request::Kind::Summary(summary)) = stream_end.next().await.kind else {
        panic!("no summary")
    };
    assert_eq!(summary.failures[0].said, "the application refused at 10.1.2.3:8080");
    let ask = Ask { number: 7, ..Ask::default() };
    stream_end.reply(watch_reply_of(watch_reply::Kind::Ask(ask))).await;
    let Some(watch_request::Kind::Answer(answer)) = stream_end.next().await.kind else { panic!("no answer") };
    assert_eq!(answer.number, 7);
}

/// Reads the stream until the agent reports `expected`.
async fn until_reported(stream_end: &mut ScriptedWatchStream, expected: &str) {
    loop {
        match stream_end.next().await.kind {
            Some(watch_request::Kind::Applied(applied)) if applied.error == expected => return,
            Some(watch_request::Kind::Applied(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn another_federation_is_refused_on_both_streams() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let cached = watch::Sender::new(Arc::new(CachedView::empty()));
    script.watching(&cached, Leadership::single_replica());
    let mut stream_end = script.watch().await;
    stream_end.next().await;
    let hello = Some(hello::hello(Some(FederationId([8; 16]))));
    let subscribed = wire::Subscribed { hello, cluster: "east".to_owned(), scope: vec![] };
    stream_end.reply(watch_reply_of(watch_reply::Kind::Subscribed(subscribed))).await;
    let has_error = || script.stream_error().is_some_and(|e| e.contains("to federation 0808"));
    until("the stranger is told", has_error).await;
    assert_eq!(cached.borrow().origin, ViewOrigin::Nothing);
}

#[tokio::test]
async fn only_a_signed_goodbye_removes_imports() {
    let mut script = UplinkFixture::begin(Duration::from_secs(600)).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("view");
    let before = sealane_agent_model::proxy_config::testing::held(5, vec![exported("shop/a", &["west"])]);
    let cached = watch::Sender::new(Arc::new(before.clone()));
    script.watching(&cached, Leadership::single_replica());
    tokio::spawn(persist(
        path.clone(),
        FEDERATION,
        cached.subscribe(),
        watch::Sender::default(),
        script.stop.clone(),
    ));

    let removed = "the cluster was removed from the federation";
    let departure = wire::Departure {
        federation: FEDERATION.0.to_vec(),
        cluster_id: 3,
        cluster: "east".to_owned(),
        revision: Some(at(9).to_wire()),
    };
    let signed =
        SignedStatement::new(&script.server, sealane_proto::GOODBYE_PURPOSE, departure.encode_to_vec())
            .unwrap();
    let chain = signed.chain.iter().map(|c| c.to_vec()).collect();
    let goodbye = wire::Goodbye { departure: signed.statement, signature: signed.signature, chain };
    let forged = wire::Goodbye { signature: vec![0; 70], ..goodbye.clone() };
    for details in [Vec::new(), forged.encode_to_vec()] {
        let stream_end = script.watch().await;
        let refused = Refused::with_details(tonic::Code::PermissionDenied, removed, details.into());
        stream_end.answers.send(Err(refused)).await.unwrap();
    }
    let stream_end = script.watch().await;
    assert_eq!(**cached.borrow(), before, "neither words nor a forged goodbye do anything");
    assert!(script.removal.subscribe().borrow().is_some());
    let details = goodbye.encode_to_vec().into();
    let refused = Refused::with_details(tonic::Code::PermissionDenied, removed, details);
    stream_end.answers.send(Err(refused)).await.unwrap();
    until("the goodbye is heeded", || cached.borrow().is_removed()).await;
    assert_eq!(**cached.borrow(), CachedView::after_removal(at(9)));
    let is_saved = || {
        sealane_agent_model::view::load(&path, FEDERATION)
            .ok()
            .flatten()
            .is_some_and(|is_saved| is_saved.is_removed())
    };
    until("it is kept", is_saved).await;

    let mut later = script.watch().await;
    let Some(watch_request::Kind::Subscribe(again)) = later.next().await.kind else { panic!("no subscribe") };
    assert_eq!(again.resume.map(|resume| resume.scope), Some(Vec::new()), "no store goes on from there");
}

#[tokio::test]
async fn an_expired_certificate_is_renewed_and_kept() {
    let script = UplinkFixture::begin(Duration::from_secs(1)).await;
    let directory = tempfile::tempdir().unwrap();
    let state = StateDir::create(directory.path()).unwrap();
    let before = script.store.identity().current();
    until("the certificate expired", || clock::now() > before.not_after).await;
    let key_store = AgentKeyStore::Directory(state.clone());
    let stored = AgentCredentials {
        membership: script.store.membership(),
        identity: Vec::new().into(),
        roots: String::new(),
    };
    let renewal = enroll::CredentialRenewer {
        key_store: key_store.clone(),
        stored,
        store: script.store.clone(),
        leadership: Leadership::single_replica(),
        removal: script.removal.clone(),
        state: state.clone(),
        cached_view: watch::Sender::new(Arc::new(CachedView::empty())),
        projected: None,
        join_token: None,
        standing: watch::Sender::default(),
    };
    tokio::spawn(enroll::run_renewer(renewal, script.stop.clone()));
    until("it is renewed", || script.store.identity().current().serial != before.serial).await;
    let servers = script.store.membership().servers;
    assert_eq!(servers, ["127.0.0.1:1", "127.0.0.1:2"]);
    assert_eq!(state.membership().unwrap().unwrap().servers, servers);
    let (stored, roots) = enroll::load(&key_store.credentials().await.unwrap().unwrap()).unwrap();
    assert_eq!(stored.current(), script.store.identity().current());
    assert_eq!(roots, script.store.roots());
    assert!(file::read_private(&state.identity(), 1 << 20).is_ok(), "the file is private");
    let _: ClusterName = script.store.membership().cluster;
}
