//! A mock agent that answers lookups, and a meshed caller with a real config stream to it.

use super::*;
use crate::config::persist::ConfigStore;
use crate::control::discovery::DiscoveryClient;
use sealane_proto::agent::v1::config_server::{Config, ConfigServer};
use sealane_proto::agent::v1::{proxy_item, proxy_item_key, proxy_reply, proxy_request};
use sealane_proto::hello;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Request, Response, Status, Streaming};

type Replies = mpsc::UnboundedSender<Result<wire::ProxyReply, Status>>;

#[derive(Default)]
pub(super) struct AgentState {
    pub(super) mesh: wire::MeshConfig,
    pub(super) answers: BTreeMap<IpAddr, Kind>,
    /// The imports that come with the answer for an address.
    pub(super) imports: BTreeMap<IpAddr, wire::ProxyItem>,
    pub(super) unmeshed_pods: BTreeSet<IpAddr>,
    pub(super) cluster_addresses: Option<wire::ClusterAddresses>,
    own_egress: Option<wire::OwnEgress>,
    pub(super) subscribed: BTreeSet<IpAddr>,
    /// Whether lookups get no answer.
    pub(super) is_silent: bool,
    is_down: bool,
    peers: Vec<wire::ProxyItem>,
    stream: Option<Replies>,
}

impl AgentState {
    pub(super) fn send(&self, full: bool, addresses: &[IpAddr], deletes: Vec<Vec<u8>>) {
        let answer = |address: &IpAddr| {
            let in_cluster = self.unmeshed_pods.contains(address);
            let (kind, address) = (self.answers.get(address).cloned(), field::address_bytes(*address));
            wire::ProxyItem {
                kind: Some(proxy_item::Kind::Local(wire::LocalDestination {
                    address,
                    kind,
                    in_cluster,
                    ..Default::default()
                })),
            }
        };
        let key = |address| wire::ProxyItemKey { kind: Some(proxy_item_key::Kind::Local(address)) };
        let peers = self.peers.iter().filter(|_| full).cloned();
        let imports = addresses.iter().filter_map(|address| self.imports.get(address)).cloned();
        let is_import = |bytes: &Vec<u8>| self.imports.contains_key(&field::address(bytes, "").unwrap());
        let import = wire::ProxyItemKey { kind: Some(proxy_item_key::Kind::Outbound(service().to_wire())) };
        let deleted_import = deletes.iter().any(is_import).then_some(import);
        self.reply(proxy_reply::Kind::Delta(wire::ProxyDelta {
            revision: Some(Default::default()),
            full,
            upserts: addresses.iter().map(answer).chain(peers).chain(imports).collect(),
            deletes: deletes.into_iter().map(key).chain(deleted_import).collect(),
            own_egress: self.own_egress.clone(),
            cluster_addresses: self.cluster_addresses.clone(),
            mesh: Some(self.mesh.clone()),
            ..Default::default()
        }));
    }

    fn reply(&self, kind: proxy_reply::Kind) {
        if let Some(stream) = &self.stream {
            let _ = stream.send(Ok(wire::ProxyReply { kind: Some(kind) }));
        }
    }

    fn handle(&mut self, request: proxy_request::Kind) {
        let parse = |all: &[Vec<u8>]| all.iter().map(|a| field::address(a, "").unwrap()).collect::<Vec<_>>();
        match request {
            proxy_request::Kind::Hello(theirs) => {
                let mut hello = hello::hello(None);
                hello.features.push(hello::FEATURE_LOCAL_CALLS.to_owned());
                let (hello, cluster) = (Some(hello), "east".to_owned());
                self.reply(proxy_reply::Kind::Welcome(wire::ProxyWelcome {
                    hello,
                    cluster,
                    ..Default::default()
                }));
                let subscribed = parse(&theirs.local_subscriptions);
                self.send(true, &subscribed, Vec::new());
                self.subscribed = subscribed.into_iter().collect();
            }
            proxy_request::Kind::Subscriptions(wire::LocalSubscriptions { add, remove, .. })
                if !self.is_silent =>
            {
                self.subscribed.extend(parse(&add));
                for address in parse(&remove) {
                    self.subscribed.remove(&address);
                }
                self.send(false, &parse(&add), remove);
            }
            _ => {}
        }
    }
}

#[derive(Clone)]
pub(super) struct MockAgent {
    state: Arc<Mutex<AgentState>>,
    address: SocketAddr,
}

#[tonic::async_trait]
impl Config for MockAgent {
    type WatchStream = UnboundedReceiverStream<Result<wire::ProxyReply, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<wire::ProxyRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if self.state().is_down {
            return Err(Status::unavailable("the agent is down"));
        }
        let (sender, replies) = mpsc::unbounded_channel();
        self.state().stream = Some(sender);
        let (agent, mut requests) = (self.clone(), request.into_inner());
        tokio::spawn(async move {
            while let Ok(Some(wire::ProxyRequest { kind: Some(request) })) = requests.message().await {
                agent.state().handle(request);
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(replies)))
    }
}

impl MockAgent {
    /// Starts the agent of a cluster whose addresses are in 127.0.0.0/9.
    pub(super) async fn start(cluster: &TestCluster) -> Self {
        let peer = cluster.peer(true);
        let peer = wire::TrustedPeer {
            name: peer.name.to_string(),
            trust_domain: peer.trust_domain.to_string(),
            bundle: peer.bundle.map(|bundle| bundle.to_wire()),
            own: true,
            ..Default::default()
        };
        let mesh = wire::MeshConfig {
            addresses: vec![field::address_bytes(CALLER)],
            lookup_ranges: vec!["127.0.0.0/9".to_owned()],
            ..Default::default()
        };
        let peers = vec![wire::ProxyItem { kind: Some(proxy_item::Kind::Peer(peer)) }];
        let (listener, address) = listener().await;
        let agent = MockAgent {
            state: Arc::new(Mutex::new(AgentState { mesh, peers, ..Default::default() })),
            address,
        };
        let server = tonic::transport::Server::builder().add_service(ConfigServer::new(agent.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        agent
    }

    pub(super) fn state(&self) -> MutexGuard<'_, AgentState> {
        self.state.lock().unwrap()
    }

    /// Sets the answer for an address, and sends it if the address is subscribed.
    pub(super) fn answer(&self, address: IpAddr, kind: Kind) {
        let mut state = self.state();
        state.answers.insert(address, kind);
        if state.subscribed.contains(&address) {
            state.send(false, &[address], Vec::new());
        }
    }

    /// Sets the EgressPolicy `shop/web`, and waits until the caller has it.
    pub(super) async fn set_egress(
        &self,
        caller: &Caller,
        mode: wire::AccessMode,
        rules: Vec<wire::EgressRule>,
    ) {
        self.set_egress_policy(caller, wire::EgressPolicy { mode: mode.into(), rules, ..Default::default() })
            .await;
    }

    pub(super) async fn set_egress_policy(&self, caller: &Caller, policy: wire::EgressPolicy) {
        let mut changes = caller.context.connections.watch(crate::connections::PolicyKind::Egress);
        let policy = wire::EgressPolicy { name: "shop/web".to_owned(), ..policy };
        self.state().own_egress = Some(wire::OwnEgress { policies: vec![policy] });
        self.state().send(false, &[], Vec::new());
        timeout(WAIT_TIMEOUT, changes.changed()).await.unwrap();
    }

    /// Ends the config stream, refuses new ones, and waits until the caller has noticed.
    pub(super) async fn stop(&self, caller: &Caller) {
        {
            let mut state = self.state();
            (state.is_down, state.stream) = (true, None);
        }
        eventually("the proxy notices the outage", || !caller.context.current.load().can_look_up).await;
    }

    pub(super) fn resume(&self) {
        self.state().is_down = false;
    }
}

/// The sidecar of a calling pod.
pub(super) struct Caller {
    pub(super) context: Arc<ProxyContext>,
    discovery: JoinHandle<()>,
}

impl Caller {
    /// Starts the sidecar, and waits for its configuration: from `directory`, or else from the agent.
    pub(super) async fn start(cluster: &TestCluster, agent: &MockAgent, directory: Option<&Path>) -> Self {
        Self::with_context(TestProxy::new(cluster, WEB).context, agent, directory).await
    }

    pub(super) async fn with_context(
        context: Arc<ProxyContext>,
        agent: &MockAgent,
        directory: Option<&Path>,
    ) -> Self {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", agent.address)).unwrap();
        let mut discovery = DiscoveryClient::new(
            endpoint.connect_lazy(),
            wire::ProxyHello::default(),
            SnapshotBuilder::new(context.identity.clone()),
            Arc::clone(&context.current),
            Arc::clone(&context.metrics),
            directory.map(ConfigStore::new),
        );
        discovery.restore();
        let discovery = tokio::spawn(discovery.run(mpsc::channel(1).1));
        eventually("the proxy is meshed", || context.current.load().mesh.is_some()).await;
        Caller { context, discovery }
    }

    /// Calls an address, and reads to EOF.
    pub(super) async fn call(&self, to: SocketAddr) -> Result<String, ErrorKind> {
        call(&self.context, to).await
    }

    pub(super) fn unresolved_calls(&self) -> u64 {
        self.context.metrics.unresolved_calls.total.get()
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.discovery.abort();
    }
}
