//! A simulated proxy that receives configuration from its agent, and carries no traffic.
//!
//! Like a real proxy, it gets an SVID with a workload token and opens the config stream. As a sidecar without a pod it
//! receives every import. It records when each delta is parsed, and acknowledges it.

use anyhow::{Context, Result, bail, ensure};
use sealane_core::identity::SpiffeId;
use sealane_core::name::TrustDomain;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::config_client::ConfigClient;
use sealane_proto::agent::v1::identity_client::IdentityClient;
use sealane_proto::agent::v1::proxy_item::Kind as Item;
use sealane_proto::agent::v1::proxy_reply::Kind as Reply;
use sealane_proto::agent::v1::proxy_request::Kind as Request;
use sealane_proto::hello;
use sealane_proto::summary::v1::CallReport;
use sealane_proto::types::v1::{Import, candidate};
use sealane_route::table::Routing;
use sealane_runtime::file;
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_trust::bundle::Bundle;
use sealane_trust::csr::Csr;
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::{ALPN_H2, TlsIdentity, TrustDomainPolicy, client_config};
use sealane_trust::{CertificateDer, pem};
use serde::Deserialize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

/// The name of the measured service.
pub(crate) const PROBE_SERVICE: &str = "probe";
/// The namespace of all services.
pub(crate) const NAMESPACE: &str = "shop";
/// The CLI flags that give the simulated proxy its identity: a namespace and a ServiceAccount.
pub(crate) const IDENTITY_ARGS: [&str; 4] = ["--namespace", NAMESPACE, "--service-account", "listener"];

/// The maximum size of a delta message, in bytes.
const MAX_MESSAGE: usize = 64 * 1024 * 1024;
/// The minimum interval between acknowledgements, as in a real sidecar.
const ACK_INTERVAL: Duration = Duration::from_millis(50);

/// Which weight of the measured service changes.
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub(crate) enum ChangeKind {
    /// The number of ready endpoints.
    #[default]
    Endpoints,
    /// The weight in a route that travels.
    Route,
}

/// Receives configuration until it is dropped.
pub(crate) struct SimulatedProxy {
    seen: Arc<ImportCounters>,
    arrivals: mpsc::Receiver<(u32, Instant)>,
    wanted: u32,
    requests: mpsc::Sender<wire::ProxyRequest>,
    stream: JoinSet<Result<()>>,
}

/// Counts of the imports received so far.
#[derive(Debug, Default)]
struct ImportCounters {
    /// The number of imports received for services other than the measured one, summed over all deltas.
    others: AtomicU64,
    /// The number of distinct services received.
    known: AtomicU32,
}

/// The needed fields of a workload token file.
#[derive(Deserialize)]
struct TokenFile {
    agent: Vec<String>,
    trust_domain: String,
    roots: Vec<String>,
    secret: String,
}

impl SimulatedProxy {
    /// Connects to the agent with a workload token.
    pub(crate) async fn open(token: &Path) -> Result<Self> {
        Self::open_for(token, ChangeKind::Endpoints).await
    }

    /// Like [`Self::open`], and reports the arrivals of this kind of change.
    pub(crate) async fn open_for(token: &Path, change: ChangeKind) -> Result<Self> {
        let channel = authenticated_channel(token).await?;
        let (requests, outgoing) = mpsc::channel(8);
        let mut hello = hello::hello(None);
        hello.features.push(hello::FEATURE_ROUTES.to_owned());
        let hello = wire::ProxyHello {
            hello: Some(hello),
            role: wire::Role::Sidecar.into(),
            inbound_address: "127.0.0.1:1".to_owned(),
            ..Default::default()
        };
        requests.send(wire::ProxyRequest { kind: Some(Request::Hello(hello)) }).await?;
        let mut client = ConfigClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        let replies = client.watch(ReceiverStream::new(outgoing)).await?.into_inner();
        let (seen, (arrival_sender, arrivals)) = (Arc::<ImportCounters>::default(), mpsc::channel(256));
        let mut stream = JoinSet::new();
        stream.spawn(listen(replies, requests.clone(), seen.clone(), (change, arrival_sender)));
        Ok(SimulatedProxy { seen, arrivals, wanted: 0, requests, stream })
    }

    /// Sends observed calls to the agent.
    pub(crate) async fn report_calls(&self, report: CallReport) -> Result<()> {
        let request = wire::ProxyRequest { kind: Some(Request::Calls(report)) };
        self.requests.send(request).await.context("the agent's stream ended")
    }

    /// Waits until this many services have been received.
    pub(crate) async fn until_known(&mut self, services: u32, limit: Duration) -> Result<()> {
        let synced = async {
            while self.seen.known.load(Ordering::Relaxed) < services {
                tokio::select! {
                    () = tokio::time::sleep(Duration::from_millis(20)) => {}
                    // During the initial sync, discard the updates of the measured service.
                    _ = self.arrivals.recv() => {}
                    ended = self.stream.join_next() => return stream_ended(ended),
                }
            }
            Ok(())
        };
        timeout(limit, synced).await.context("the services did not all come to the proxy")?
    }

    /// The number of updates received for services other than the measured one.
    pub(crate) fn others(&self) -> u64 {
        self.seen.others.load(Ordering::Relaxed)
    }

    /// Sets the total import weight that the measured service's next update must have, and discards earlier updates.
    pub(crate) fn expect(&mut self, weight: u32) {
        while self.arrivals.try_recv().is_ok() {}
        self.wanted = weight;
    }

    /// Waits until the proxy receives the measured service with the expected import weight, and returns the arrival time.
    pub(crate) async fn wait_for_arrival(&mut self) -> Result<Instant> {
        loop {
            tokio::select! {
                arrival = self.arrivals.recv() => match arrival {
                    Some((weight, at)) if weight == self.wanted => return Ok(at),
                    Some(_) => {}
                    None => bail!("the agent's stream ended"),
                },
                ended = self.stream.join_next() => { stream_ended(ended)?; }
            }
        }
    }
}

fn stream_ended(ended: Option<Result<Result<()>, tokio::task::JoinError>>) -> Result<()> {
    ended.context("the listener is closed")???;
    bail!("the agent's stream ended")
}

async fn listen(
    mut replies: Streaming<wire::ProxyReply>,
    requests: mpsc::Sender<wire::ProxyRequest>,
    seen: Arc<ImportCounters>,
    (change, arrival_sender): (ChangeKind, mpsc::Sender<(u32, Instant)>),
) -> Result<()> {
    let mut services_seen = std::collections::BTreeSet::new();
    let mut last_ack = None;
    loop {
        let reply = replies.message().await?.context("the agent ended the stream")?;
        let now = Instant::now();
        let Some(Reply::Delta(delta)) = reply.kind else { continue };
        let outbound = delta.upserts.into_iter().filter_map(|item| match item.kind {
            Some(Item::Outbound(outbound)) => Some((outbound.import?, outbound.routing)),
            _ => None,
        });
        for (import, routing) in outbound {
            let Some((name, weight)) = import.service.as_ref().map(|s| s.name.clone()).zip(weight(&import))
            else {
                continue;
            };
            if name == PROBE_SERVICE {
                let weight = match change {
                    ChangeKind::Endpoints => weight,
                    ChangeKind::Route => routing.as_ref().and_then(route_weight).unwrap_or(0),
                };
                arrival_sender.send((weight, now)).await?;
            } else {
                seen.others.fetch_add(1, Ordering::Relaxed);
            }
            if services_seen.insert(name) {
                seen.known.store(u32::try_from(services_seen.len())?, Ordering::Relaxed);
            }
        }
        if last_ack.is_some_and(|last_ack| now.duration_since(last_ack) < ACK_INTERVAL) {
            continue;
        }
        last_ack = Some(now);
        let (revision, version) = (delta.revision, delta.version);
        let applied = wire::ProxyApplied { revision, version, ..Default::default() };
        // Drop the acknowledgement if the queue is full: a later one supersedes it.
        let _ = requests.try_send(wire::ProxyRequest { kind: Some(Request::Applied(applied)) });
    }
}

/// The total weight of an import: its gateways' weights plus one per direct endpoint.
fn weight(import: &Import) -> Option<u32> {
    let of = |path: &candidate::Path| match path {
        candidate::Path::Direct(_) => 1,
        candidate::Path::Gateway(gateway) => gateway.weights.iter().map(|w| w.weight).sum(),
    };
    let weights: Vec<u32> = import.candidates.iter().filter_map(|c| c.path.as_ref()).map(of).collect();
    (!weights.is_empty()).then(|| weights.iter().sum())
}

/// The weight of the first backend of the first rule.
fn route_weight(routing: &wire::Routing) -> Option<u32> {
    let (_, routes) = Routing::decode(&routing.table).ok()?.ports.pop_first()?;
    Some(routes.rules.first()?.backends.first()?.weight)
}

/// Gets an SVID with the token, and returns an mTLS channel to the agent.
async fn authenticated_channel(token: &Path) -> Result<Channel> {
    let token: TokenFile = serde_json::from_slice(&file::read_private(token, 256 * 1024)?)?;
    let domain = TrustDomain::parse(&token.trust_domain)?;
    let roots: Result<Vec<Vec<_>>, _> = token.roots.iter().map(|r| pem::certificates(r.as_bytes())).collect();
    let bundle = Bundle::new(domain.clone(), roots?.concat())?;
    let policy = Arc::new(TrustDomainPolicy::exactly(bundle, SpiffeId::cluster_agent(&domain)));
    let dial = |identity: Option<&TlsIdentity>| {
        channel(&token.agent, client_config(identity, policy.clone(), &[ALPN_H2]), &DialOptions::default())
    };
    let key = PrivateKey::generate()?;
    let secret = data_encoding::BASE64URL_NOPAD.decode(token.secret.trim_end_matches('=').as_bytes());
    let request = wire::IssueRequest {
        token: secret.context("the token's secret is not base64url")?,
        csr: Csr::create(&key)?.der().to_vec(),
    };
    let issued = IdentityClient::new(dial(None)?).issue(request).await?.into_inner();
    let chain: Vec<CertificateDer<'static>> = issued.chain.into_iter().map(CertificateDer::from).collect();
    ensure!(!chain.is_empty(), "the agent issued nothing");
    Ok(dial(Some(&TlsIdentity::new(chain, &key)?))?)
}
