//! The active configuration: an immutable snapshot that is replaced atomically. Every decision is a function of one
//! snapshot, except that a pod's access policies are always the latest ([`PodAccess`]).
//!
//! Expensive values (TLS configurations, names) are built once per change, not per connection.

pub(crate) mod address_index;
pub(crate) mod cluster_groups;
pub(crate) mod destination;
pub(crate) mod drain;
pub(crate) mod imports;
pub(crate) mod ingress;
pub(crate) mod local;
pub(crate) mod port_balancer;
pub(crate) mod port_changes;
pub(crate) mod routing;

use crate::authz::key_sets::KeyStore;
use crate::authz::mtls::MtlsMode;
use crate::authz::peer::PeerCluster;
use crate::authz::pod_access::PodAccess;
use crate::authz::rate_limit::RateLimit;
use crate::balance::PreauthLimiter;
use crate::balance::client_affinity::ClientAffinity;
use crate::balance::hello_limit::ClientHelloLimiter;
use crate::config::app_protocol::{AppProtocol, RequestProtocol};
use crate::config::cluster_addresses::ClusterAddresses;
use crate::config::exit::ExitConfig;
use crate::config::remote_endpoints::{EndpointList, EndpointWatches, RemoteEndpoint};
use crate::config::subscriptions::Subscriptions;
use crate::config::workload_index::OriginTable;
use crate::connections::{PolicyChanges, PolicyKind};
use crate::session::pool::SessionPool;
use crate::tls::backend::BackendTlsClient;
use crate::tls::server::{CallerVerifier, MultiplexMode};
use address_index::AddressIndex;
use arc_swap::ArcSwap;
use cluster_groups::{ClusterGroups, SpillCause};
use drain::DrainViews;
use imbl::OrdMap;
use imports::ImportTable;
use local::{LocalDestination, MeshConfig};
use port_balancer::PortBalancer;
use routing::PortRouting;
use sealane_balance::connection_picker::CandidateState;
use sealane_balance::{EndpointHealth, FailoverScope, PortHealth};
use sealane_core::diagnostics::data_path::LocalityDistance;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::model::service::{FailoverPriority, SessionAffinity, Tier};
use sealane_core::name::{ClusterName, EndpointId, ServiceKey};
use sealane_core::net::sni::ServerName;
use sealane_core::time::Revision;
use sealane_route::drain::{DrainedCluster, percentile};
use sealane_route::egress::EgressTable;
use sealane_trust::tls::TlsClientConfig;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The agent's configuration, prepared for use. Its maps share structure with the previous snapshot, so a change costs only
/// what changed.
#[derive(Debug, Default)]
pub(crate) struct ConfigSnapshot {
    /// The agent's config version.
    pub(crate) version: u64,
    /// The revision of the cluster's view from which the agent built this configuration.
    pub(crate) revision: Revision,
    /// This proxy's cluster, once known.
    pub(crate) cluster: Option<ClusterName>,
    /// Whether this proxy's cluster is a Kubernetes cluster, whose nodes are shared by many pods.
    pub(crate) on_kubernetes: bool,
    /// The imported services.
    pub(crate) outbound: ImportTable,
    /// The services that we serve.
    pub(crate) inbound: OrdMap<ServiceKey, Arc<InboundConfig>>,
    /// The peer clusters.
    pub(crate) peers: OrdMap<ClusterName, Arc<PeerCluster>>,
    /// The TLS configuration for probes. It accepts any known cluster.
    pub(crate) probe_tls: Option<Arc<rustls::ServerConfig>>,
    /// The imported services, keyed by their addresses and ports.
    pub(crate) by_socket: OrdMap<SocketAddr, ServiceKey>,
    /// The gateway ports for pods without a proxy, by listen port.
    pub(crate) gateway_ports: OrdMap<u16, Arc<GatewayPortTarget>>,
    /// How our own pod treats plaintext callers.
    pub(crate) mtls: MtlsMode,
    /// The access policies of a sidecar's own pod.
    pub(crate) own_access: Arc<PodAccess>,
    /// The EgressPolicies of the proxy's pod. The pointer changes only with them.
    pub(crate) egress: Arc<EgressTable>,
    /// What a sidecar knows about addresses without a lookup.
    pub(crate) cluster_addresses: Arc<ClusterAddresses>,
    /// Rises whenever the access policies of any pod change.
    pub(crate) access_version: u64,
    /// The drain time in seconds that every gateway of our cluster guarantees, if all of them report one.
    pub(crate) gateway_drain: Option<u32>,
    /// The configuration for local calls, while the proxy's pod is meshed.
    pub(crate) mesh: Option<Arc<MeshConfig>>,
    /// The agent's answers for the subscribed addresses of the proxy's own cluster.
    pub(crate) local: OrdMap<IpAddr, Arc<LocalDestination>>,
    /// The local Services that policies name as authorizers.
    pub(crate) authorizers: OrdMap<ServiceKey, Arc<local::AuthorizerService>>,
    /// The Gateway, if this proxy is an ingress.
    pub(crate) ingress: Option<Arc<ingress::IngressSnapshot>>,
    /// The imports that have an endpoint at each application address. Empty unless the pod is meshed.
    pub(crate) by_endpoint_address: AddressIndex,
    /// The endpoints of imports that have left the mesh. Only open HTTP connections use them, in plaintext.
    pub(crate) former_endpoints: imports::FormerEndpoints,
    /// Whether the proxy is connected to an agent that answers lookups.
    pub(crate) can_look_up: bool,
    /// Until this time, a lookup waits for the agent to reconnect instead of failing at once.
    pub(crate) reconnect_deadline: Option<tokio::time::Instant>,
}

/// The target of a gateway port, on which a gateway listens for pods without a proxy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GatewayPortTarget {
    /// The imported service.
    pub(crate) service: ServiceKey,
    /// The service port.
    pub(crate) port: u16,
    /// If set, connections may go only to this endpoint.
    pub(crate) endpoint: Option<EndpointId>,
}

impl fmt::Display for GatewayPortTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "port {} of {}", self.port, self.service)
    }
}

/// The outbound configuration of an imported service.
#[derive(Debug)]
pub(crate) struct OutboundConfig {
    /// The imported service.
    pub(crate) service: ServiceKey,
    /// The import's virtual IP addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// The import's Service ports.
    pub(crate) ports: BTreeMap<u16, Arc<OutboundPort>>,
    /// In a meshed pod: a port for each endpoint in another cluster that is dialled directly, by its application's address.
    pub(crate) by_endpoint_address: BTreeMap<SocketAddr, Arc<OutboundPort>>,
    /// The session affinity.
    pub(crate) affinity: SessionAffinity,
}

/// A port of an import, a local Service or a pod.
#[derive(Debug)]
pub(crate) struct OutboundPort {
    /// How this proxy handles connections to the port.
    pub(crate) protocol: AppProtocol,
    /// For the port of an import: the protocol of a test request.
    pub(crate) request_protocol: RequestProtocol,
    /// The candidates, ordered by priority.
    pub(crate) choices: Vec<Arc<UpstreamChoice>>,
    /// For each endpoint with its own gateway port, the upstream choices that reach only that endpoint.
    pub(crate) endpoints: BTreeMap<EndpointId, Vec<Arc<UpstreamChoice>>>,
    /// The load balancer, which is built at the first request or connection.
    balancer: OnceLock<Box<PortBalancer>>,
    /// What requests and connections have shown about the pods. It survives config changes, and the port's views share it.
    pub(crate) health: Arc<PortHealth>,
    /// Set for a local Service with `sessionAffinity: ClientIP`.
    pub(crate) client_affinity: Option<Box<ClientAffinity>>,
    /// At an ingress: the port's BackendTLSPolicy.
    pub(crate) backend_tls: Option<Arc<BackendTlsClient>>,
    /// Whether this is a port of a local Service that is merged with the same port of its import.
    pub(crate) is_merged: bool,
    /// Whether this is a view of another port.
    is_view: bool,
    /// Whether this is the view for the calls that a route pins to one cluster.
    pub(crate) is_pinned: bool,
    /// Whether the import has `sealane.dev/tcp-failover: enabled`.
    pub(crate) allows_tcp_failover: bool,
    /// The routes and the TrafficPolicy.
    pub(crate) routing: Option<Arc<PortRouting>>,
    /// The groups of clusters, if the TrafficPolicy orders them.
    pub(crate) cluster_groups: Option<Box<ClusterGroups>>,
    /// Set while drains move calls of the port.
    pub(crate) drain: Option<Box<DrainViews>>,
    /// The drains that close only the connections of pinned calls.
    pub(crate) pinned_only_drains: Box<[(ClusterName, DrainedCluster)]>,
    /// The views of the port that routes have asked for, each with the candidates of one cluster.
    by_cluster: Mutex<BTreeMap<ClusterName, Arc<OutboundPort>>>,
}

impl OutboundPort {
    /// Creates a port that has only candidates.
    pub(crate) fn new(protocol: AppProtocol, choices: Vec<Arc<UpstreamChoice>>) -> Self {
        let (endpoints, balancer, by_cluster) = Default::default();
        OutboundPort {
            protocol,
            request_protocol: RequestProtocol::Http1,
            choices,
            endpoints,
            balancer,
            health: Arc::default(),
            client_affinity: None,
            backend_tls: None,
            is_merged: false,
            is_view: false,
            is_pinned: false,
            allows_tcp_failover: false,
            routing: None,
            cluster_groups: None,
            drain: None,
            pinned_only_drains: Box::default(),
            by_cluster,
        }
    }

    /// Identifies the port by the address of its health state, which all its views and versions share.
    pub(crate) fn id(&self) -> PortId {
        Arc::as_ptr(&self.health).addr()
    }

    fn view(&self, choices: Vec<Arc<UpstreamChoice>>) -> Arc<Self> {
        self.prune_health();
        Arc::new(self.new_view(choices))
    }

    /// Only the whole port's balancer knows which pods are gone.
    fn prune_health(&self) {
        if !self.health.is_empty() {
            self.balancer();
        }
    }

    fn new_view(&self, choices: Vec<Arc<UpstreamChoice>>) -> Self {
        OutboundPort {
            health: Arc::clone(&self.health),
            request_protocol: self.request_protocol,
            backend_tls: self.backend_tls.clone(),
            is_view: true,
            ..OutboundPort::new(self.protocol, choices)
        }
    }

    /// The affinity hash of the pod that the client keeps, if the port remembers one.
    pub(crate) fn affinity_pod(&self, client: u64) -> Option<u64> {
        let (affinity, now) = (self.client_affinity.as_ref()?, sealane_runtime::monotonic_clock::now_ms());
        let candidates = self.choices.iter().map(|choice| choice.candidate_state(now));
        affinity.pod(candidates, client, tokio::time::Instant::now())
    }

    /// Whether the TrafficPolicy lets failed requests move traffic to another cluster.
    pub(crate) fn fails_over_on_errors(&self) -> bool {
        self.routing
            .as_ref()
            .and_then(|routing| routing.service.policy.as_ref()?.spec.failover_on_errors)
            .unwrap_or(true)
    }

    /// Where the outcomes of TCP connections may move new ones. Ask the whole port, because its views have no policy.
    pub(crate) fn tcp_failover_scope(&self) -> FailoverScope {
        if self.allows_tcp_failover && self.fails_over_on_errors() {
            FailoverScope::AnyCluster
        } else {
            FailoverScope::FirstPriority
        }
    }

    /// The view of the port that has only one cluster's candidates. The agent has applied the drains to the route that names it.
    pub(crate) fn of_cluster(&self, cluster: &ClusterName) -> Arc<Self> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut views = self.by_cluster.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(views.entry(cluster.clone()).or_insert_with(|| {
            let all = self.drain.as_ref().map_or(&self.choices, |drain| &drain.undrained.choices);
            let choices = all.iter().filter(|choice| choice.cluster == *cluster);
            self.prune_health();
            Arc::new(OutboundPort { is_pinned: true, ..self.new_view(choices.cloned().collect()) })
        }))
    }

    /// The view of the port that has only the candidates of these clusters, with their order as the failover order.
    pub(crate) fn of_ordered_clusters(&self, clusters: &[ClusterName]) -> Arc<Self> {
        let ranked = clusters.iter().zip(0..).flat_map(|(cluster, rank)| {
            let choices = self.choices.iter().filter(move |choice| choice.cluster == *cluster);
            choices.map(move |choice| Arc::new(UpstreamChoice { rank, ..UpstreamChoice::clone(choice) }))
        });
        self.view(ranked.collect())
    }

    /// The view of the port for one request. `draw` returns a uniformly random number for each purpose.
    pub(crate) fn for_call(self: Arc<Self>, draw: impl Fn(DrawPurpose) -> u32) -> Arc<Self> {
        self.pick_view(SpillCause::AnyFailure, draw)
    }

    /// Like [`Self::for_call`], for a TCP connection.
    pub(crate) fn for_connection(
        self: Arc<Self>,
        scope: FailoverScope,
        draw: impl Fn(DrawPurpose) -> u32,
    ) -> Arc<Self> {
        let cause = if scope == FailoverScope::AnyCluster {
            SpillCause::AnyFailure
        } else {
            SpillCause::ConnectFailure
        };
        self.pick_view(cause, draw)
    }

    fn pick_view(self: Arc<Self>, cause: SpillCause, draw: impl Fn(DrawPurpose) -> u32) -> Arc<Self> {
        let kept = self
            .drain
            .as_ref()
            .and_then(|drain| drain.pick(percentile(draw(DrawPurpose::DrainShare))).cloned());
        let port = kept.inspect(|_| self.prune_health()).unwrap_or(self);
        let view = port.cluster_groups.as_ref().and_then(|groups| {
            groups
                .pick(
                    &port,
                    cause,
                    draw(DrawPurpose::ClusterGroup),
                    sealane_runtime::monotonic_clock::now_ms(),
                )
                .cloned()
        });
        view.unwrap_or(port)
    }

    /// The load balancer over the candidates.
    pub(crate) fn balancer(&self) -> &PortBalancer {
        self.balancer.get_or_init(|| {
            let balancer = PortBalancer::new(&self.choices, &self.health, self.is_pinned);
            if !self.is_view {
                balancer.pods.sync_health(sealane_runtime::monotonic_clock::now_ms());
            }
            Box::new(balancer)
        })
    }
}

/// See [`OutboundPort::id`].
pub(crate) type PortId = usize;

/// What a call draws a random number for. With affinity, each purpose has a fixed number, on which all versions must agree.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DrawPurpose {
    Backend = 0,
    ClusterGroup = 1,
    DrainShare = 2,
    DrainClose = 3,
}

/// One possible upstream for connections to an [`OutboundPort`].
#[derive(Debug, Clone)]
pub(crate) struct UpstreamChoice {
    /// The cluster that the candidate belongs to.
    pub(crate) cluster: ClusterName,
    /// The candidate's tier: local, remote, or avoided (used only as a last resort).
    pub(crate) tier: Tier,
    /// The place that a TrafficPolicy gives the candidate's cluster; lower values are used first.
    pub(crate) rank: u32,
    /// The priority within the rank; lower values are used first.
    pub(crate) priority: FailoverPriority,
    /// The priority without a TrafficPolicy.
    pub(crate) base_priority: FailoverPriority,
    /// The load balancing weight among choices of the same priority; one endpoint weighs [`ENDPOINT_SHARE`]. Every endpoint
    /// has the same total, however many routes reach it.
    pub(crate) share: u32,
    /// The route to the candidate: direct or through a gateway.
    pub(crate) via: UpstreamRoute,
    /// How far the endpoint or the gateway is from this proxy.
    pub(crate) distance: LocalityDistance,
    /// The candidate's dial configuration, or the reason why it cannot be dialled.
    pub(crate) dial: Result<DialConfig, UndialableReason>,
    /// The outlier detection state.
    pub(crate) health: Arc<EndpointHealth>,
    /// The hash for affinity. For a pod, it is the same in every proxy and on every route.
    pub(crate) affinity_hash: u64,
}

/// How an upstream is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UpstreamRoute {
    /// The endpoint's own inbound proxy.
    Direct(EndpointId),
    /// A gateway of the upstream's cluster, which picks the endpoint.
    Gateway,
    /// A gateway of the upstream's cluster, which terminates TLS for the endpoints without a proxy. Used when only some of
    /// the service's endpoints have a proxy.
    GatewayItself,
    /// A gateway of the upstream's cluster, which terminates TLS for this endpoint.
    GatewayFor(EndpointId),
    /// A gateway of the upstream's cluster, which forwards only to this endpoint.
    GatewayTo(EndpointId),
    /// The sidecar of a meshed pod in the proxy's own cluster, which forwards to the application at this address.
    Pod(SocketAddr),
    /// An application in the proxy's own cluster, without TLS.
    Plaintext(SocketAddr),
    /// The cluster IP of a local Service, without TLS. It is the last resort while the agent is unreachable.
    ClusterIp(SocketAddr),
    /// A gateway or a server of a foreign mesh, with the TLS server name and the ALPN protocols that it expects.
    Foreign(Arc<str>, &'static [&'static [u8]]),
}

/// The settings for dialling an upstream.
#[derive(Debug, Clone)]
pub(crate) struct DialConfig {
    /// The address to dial.
    pub(crate) address: GatewayAddress,
    /// The TLS settings; `None` for a plaintext upstream.
    pub(crate) mtls: Option<MtlsDial>,
    /// Whether this is an endpoint of a local Service that is no pod, so that EgressPolicies apply.
    pub(crate) is_outside_endpoint: bool,
    /// Cancelled when the upstream's cluster is removed from the configuration.
    pub(crate) cluster_removed: CancellationToken,
    /// The session pool of this upstream.
    pub(crate) pool: Arc<SessionPool>,
}

/// The TLS settings for dialling another proxy.
#[derive(Debug, Clone)]
pub(crate) struct MtlsDial {
    /// The target to name in the SNI.
    pub(crate) target: ServerName,
    /// The SNI target as a rustls server name.
    pub(crate) server_name: rustls::pki_types::ServerName<'static>,
    /// The SPIFFE IDs that the upstream may present as its server identity.
    pub(crate) accepted: BTreeSet<SpiffeId>,
    /// The TLS client configuration. It accepts only the identities in `accepted`, verified against the upstream cluster's
    /// roots.
    pub(crate) tls: Arc<TlsClientConfig>,
    /// The cache of [`Self::peer_name`].
    pub(crate) peer_name: OnceLock<Option<Box<(String, String)>>>,
}

impl MtlsDial {
    /// The upstream's name in telemetry; `None` if any of several identities may answer, as behind a gateway.
    pub(crate) fn peer_name(&self, is_foreign: bool) -> Option<(&str, &str)> {
        let name = self.peer_name.get_or_init(|| {
            let (scope, name) =
                self.accepted.first().filter(|_| self.accepted.len() == 1)?.telemetry_name(is_foreign)?;
            Some(Box::new((scope.to_owned(), name.to_owned())))
        });
        name.as_deref().map(|(scope, name)| (scope.as_str(), name.as_str()))
    }
}

/// Why a candidate cannot be dialled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UndialableReason {
    /// The candidate's cluster is not in the configuration.
    #[error("its cluster is not among the trusted peers")]
    UnknownCluster,
    /// The cluster has published no roots.
    #[error("its cluster has not published its root certificates yet")]
    NoBundle,
    /// The foreign mesh has no trusted root.
    #[error("no root certificate of its ForeignMesh is trusted")]
    NoForeignRoots,
    /// The endpoint has published no identity to verify.
    #[error("the endpoint has no published identity")]
    NoIdentity,
    /// Its cluster may not issue any identity with which the endpoint would answer.
    #[error("the endpoint's namespace is outside its cluster's identity grant (--identities)")]
    OutsideGrant,
    /// Neither an inbound proxy nor a gateway terminates TLS for the endpoint, and plaintext is never sent.
    #[error("the endpoint has no inbound proxy, and no gateway of its cluster decrypts the traffic for it")]
    NoProxy,
    /// The server name is too long for a ClientHello.
    #[error("its name is too long for a TLS server name")]
    NameTooLong,
    /// The endpoint is no pod of the cluster, and no rule allows its address.
    #[error("the pod's EgressPolicies do not allow its address")]
    EgressDenied,
}

/// An exported service, or a port of a meshed pod, for which we accept connections.
#[derive(Debug)]
pub(crate) struct InboundConfig {
    /// The service; `None` for a pod's port that no Service leads to.
    pub(crate) service: Option<ServiceKey>,
    /// Whether this is a port of a meshed pod, which serves local calls without an export.
    pub(crate) is_local: bool,
    /// The AccessPolicy that the service requires and this cluster lacks. The export then serves nobody.
    pub(crate) missing_policy: Option<Arc<str>>,
    /// The clusters whose workloads may call the service.
    pub(crate) importers: BTreeSet<ClusterName>,
    /// The backends of each Service port.
    pub(crate) ports: BTreeMap<u16, Vec<Arc<Backend>>>,
    /// The certificate verifier, which accepts only callers from the clusters in `importers`.
    pub(crate) verifier: Arc<CallerVerifier>,
    /// The TLS server configuration that uses `verifier`, for backends without access policies.
    pub(crate) tls: Arc<rustls::ServerConfig>,
    /// Whether callers may multiplex their connections over HTTP/2 sessions.
    pub(crate) multiplex_mode: MultiplexMode,
    /// Set if the export names foreign callers.
    pub(crate) foreign: Option<ForeignInbound>,
    /// Whether a call that names an endpoint reaches it also while it is not ready, as a call to a pod's address does.
    pub(crate) is_headless: bool,
    /// The ready endpoints of each port. They are listed at the first use, and shared by all callers that watch them.
    pub(crate) endpoint_lists: OnceLock<BTreeMap<u16, EndpointList>>,
}

impl InboundConfig {
    /// The ready endpoints of a port, for endpoint discovery.
    pub(crate) fn ready_endpoints(&self, port: u16) -> Option<&EndpointList> {
        let list = |backends: &[Arc<Backend>]| {
            let ready = backends.iter().filter(|backend| backend.ready);
            Arc::new(
                ready
                    .map(|b| RemoteEndpoint { id: b.endpoint.clone(), has_sidecar: b.inbound_port.is_some() })
                    .collect(),
            )
        };
        let lists = || self.ports.iter().map(|(port, backends)| (*port, list(backends))).collect();
        self.endpoint_lists.get_or_init(lists).get(&port)
    }
}

/// How an exported service accepts callers from foreign meshes.
#[derive(Debug)]
pub(crate) struct ForeignInbound {
    /// The certificate verifier, which accepts only the foreign callers that the export names.
    pub(crate) verifier: Arc<CallerVerifier>,
    /// The Service ports that declare HTTP/2.
    pub(crate) http2_ports: BTreeSet<u16>,
}

/// An endpoint of our own cluster that serves an inbound service.
#[derive(Debug)]
pub(crate) struct Backend {
    /// The backend's endpoint id.
    pub(crate) endpoint: EndpointId,
    /// The backend's IP address.
    pub(crate) address: IpAddr,
    /// The application's port.
    pub(crate) app_port: u16,
    /// The port of the backend's inbound proxy, if it has one.
    pub(crate) inbound_port: Option<u16>,
    /// Whether the backend accepts new connections.
    pub(crate) ready: bool,
    /// The access policies that apply to the backend.
    pub(crate) access: Arc<PodAccess>,
    /// Set if the endpoint stands for the outside hosts of an exit.
    pub(crate) exit: Option<Arc<ExitConfig>>,
    /// The rate limit of the backend's port.
    pub(crate) rate_limit: Option<Arc<RateLimit>>,
    /// The number of open connections from this proxy.
    pub(crate) load: Arc<AtomicU32>,
    /// The outlier detection state.
    pub(crate) health: Arc<EndpointHealth>,
    /// Limits connections to the backend's application for callers that have not authenticated yet.
    pub(crate) preauth: Arc<PreauthLimiter>,
    /// Limits the ClientHellos that a gateway forwards to the backend's proxy.
    pub(crate) hello_limiter: Arc<ClientHelloLimiter>,
}

/// The load balancing weight of one endpoint. It divides evenly among any possible number of gateways that terminate TLS for
/// the endpoint.
pub(crate) const ENDPOINT_SHARE: u32 = 120;

/// The load balancing weight of an upstream choice that represents the fraction `part / of` of `endpoints` endpoints.
pub(crate) fn share(endpoints: u32, part: u32, of: u32) -> u32 {
    let share = u128::from(endpoints) * u128::from(ENDPOINT_SHARE) * u128::from(part) / u128::from(of.max(1));
    match (endpoints, part) {
        (0, _) | (_, 0) => 0,
        // Return a weight of at least 1, because an upstream with weight 0 is never tried.
        _ => u32::try_from(share).unwrap_or(u32::MAX).max(1),
    }
}

impl UpstreamChoice {
    /// The load balancer's input for this candidate, before a connection has tried it.
    pub(crate) fn candidate_state(&self, now: u64) -> CandidateState {
        CandidateState {
            priority: self.order(),
            weight: self.share,
            state: self.health.state(now),
            tried: false,
            affinity_hash: self.affinity_hash,
        }
    }

    /// The candidate's place in the failover order.
    pub(crate) fn order(&self) -> (u32, u8) {
        (self.rank, self.priority as u8)
    }

    /// Whether the gateway picks the endpoint on this route.
    pub(crate) fn is_unnamed(&self) -> bool {
        matches!(self.via, UpstreamRoute::Gateway | UpstreamRoute::GatewayItself)
    }

    /// The name in telemetry of the workload that answers; `None` if it is unknown.
    #[inline]
    pub(crate) fn peer_workload(&self) -> Option<(&str, &str)> {
        self.dial.as_ref().ok()?.mtls.as_ref()?.peer_name(matches!(self.via, UpstreamRoute::Foreign(..)))
    }

    /// Whether both candidates dial the same address.
    pub(crate) fn is_same_gateway(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && matches!((&self.dial, &other.dial), (Ok(a), Ok(b)) if a.address == b.address)
    }

    /// The number of endpoints that the candidate represents, rounded up.
    pub(crate) fn weight(&self) -> u32 {
        self.share.div_ceil(ENDPOINT_SHARE)
    }
}

impl Backend {
    /// The application's address.
    pub(crate) fn application(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.app_port)
    }

    /// The inbound proxy's address, if there is one.
    pub(crate) fn inbound_proxy(&self) -> Option<SocketAddr> {
        self.inbound_port.map(|port| SocketAddr::new(self.address, port))
    }
}

impl UpstreamRoute {
    /// The name of this route type in the config dump.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            UpstreamRoute::Direct(_) => "direct",
            UpstreamRoute::Gateway => "gateway",
            UpstreamRoute::GatewayItself => "gateway-itself",
            UpstreamRoute::GatewayFor(_) => "gateway-for-endpoint",
            UpstreamRoute::GatewayTo(_) => "gateway-to-endpoint",
            UpstreamRoute::Pod(_) => "pod",
            UpstreamRoute::Plaintext(_) => "plaintext",
            UpstreamRoute::ClusterIp(_) => "cluster-ip",
            UpstreamRoute::Foreign(..) => "foreign",
        }
    }

    /// The endpoint, if the route is to a specific endpoint of an import.
    pub(crate) fn endpoint(&self) -> Option<&EndpointId> {
        match self {
            UpstreamRoute::Direct(endpoint)
            | UpstreamRoute::GatewayFor(endpoint)
            | UpstreamRoute::GatewayTo(endpoint) => Some(endpoint),
            UpstreamRoute::Gateway
            | UpstreamRoute::GatewayItself
            | UpstreamRoute::Pod(_)
            | UpstreamRoute::Plaintext(_)
            | UpstreamRoute::ClusterIp(_)
            | UpstreamRoute::Foreign(..) => None,
        }
    }
}

impl fmt::Display for UpstreamRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UpstreamRoute::Direct(endpoint) => write!(f, "direct {endpoint}"),
            UpstreamRoute::Gateway => f.write_str("gateway"),
            UpstreamRoute::GatewayItself => f.write_str("gateway itself"),
            UpstreamRoute::GatewayFor(endpoint) => write!(f, "gateway for {endpoint}"),
            UpstreamRoute::GatewayTo(endpoint) => write!(f, "gateway to {endpoint}"),
            UpstreamRoute::Pod(address) => write!(f, "pod {address}"),
            UpstreamRoute::Plaintext(address) => write!(f, "plaintext {address}"),
            UpstreamRoute::ClusterIp(address) => write!(f, "cluster IP {address}"),
            UpstreamRoute::Foreign(server_name, _) => write!(f, "foreign {server_name}"),
        }
    }
}

impl ConfigSnapshot {
    /// Whether a configuration has been received.
    pub(crate) fn configured(&self) -> bool {
        self.cluster.is_some()
    }

    /// Whether this is an ingress whose agent does not serve its Gateway.
    pub(crate) fn lacks_gateway(&self) -> bool {
        self.ingress.as_ref().is_some_and(|gateway| gateway.is_missing)
    }

    /// The peer of an identity's trust domain. A member wins over a foreign mesh.
    pub(crate) fn peer_of(&self, id: &SpiffeId) -> Option<&Arc<PeerCluster>> {
        let of_domain = self.peers.values().filter(|peer| peer.trust_domain == *id.trust_domain());
        of_domain.min_by_key(|peer| peer.is_foreign)
    }

    /// Whether this is the address of a member cluster's gateway.
    pub(crate) fn is_member_gateway(&self, address: IpAddr) -> bool {
        let members = self.peers.values().filter(|peer| !peer.is_foreign);
        members.flat_map(|peer| &peer.probes).any(|gateway| gateway.host == GatewayHost::Ip(address))
    }

    /// Whether a cluster of an earlier snapshot is still a peer, with the same root certificates.
    pub(crate) fn has_same_roots(&self, earlier: &PeerCluster) -> bool {
        self.peers.get(&earlier.name).is_some_and(|peer| peer.bundle == earlier.bundle)
    }

    /// Whether a server name asks for an export that names foreign callers.
    pub(crate) fn accepts_foreign_callers(&self, server_name: Option<&str>) -> bool {
        let Some(Ok(ServerName::Service(target))) = server_name.map(ServerName::parse) else { return false };
        self.inbound.get(&target.service).is_some_and(|inbound| inbound.foreign.is_some())
    }

    /// The import that an address and port belong to.
    pub(crate) fn import_at(&self, address: SocketAddr) -> Option<&Arc<OutboundConfig>> {
        self.outbound.get(self.by_socket.get(&address)?)
    }

    /// The imports that have an address as their own, as an endpoint's or as that of their local name, on any port.
    pub(crate) fn imports_at(&self, address: IpAddr) -> impl Iterator<Item = &ServiceKey> {
        let ports = SocketAddr::new(address, 0)..=SocketAddr::new(address, u16::MAX);
        let own = self.by_socket.range(ports).map(|(_, service)| service);
        let of_local_name = match self.local.get(&address).map(Arc::as_ref) {
            Some(LocalDestination::Service(local)) if local.ports.values().any(|port| port.is_merged) => {
                Some(&local.service)
            }
            _ => None,
        };
        own.chain(self.by_endpoint_address.on_any_port(address)).chain(of_local_name)
    }

    /// Whether an address may be a Service or a pod of this cluster, and the pod is meshed.
    pub(crate) fn needs_lookup(&self, address: IpAddr) -> bool {
        let is_in_ranges = || self.cluster_addresses.is_in_ranges(address);
        self.mesh.as_ref().is_some_and(|mesh| mesh.is_in_lookup_ranges(address) || is_in_ranges())
    }

    /// Whether the proxy holds only the imports that it has looked up.
    pub(crate) fn looks_up_imports(&self) -> bool {
        self.mesh.as_ref().is_some_and(|mesh| mesh.import_ranges.is_some())
    }
}

/// Converts a server name for rustls.
pub(crate) fn tls_name(name: &ServerName) -> Option<rustls::pki_types::ServerName<'static>> {
    rustls::pki_types::ServerName::try_from(name.to_string()).ok()
}

/// The SPIFFE ID of a peer cluster's gateways.
pub(crate) fn gateway_identity(peer: &PeerCluster) -> SpiffeId {
    SpiffeId::gateway(&peer.trust_domain)
}

/// The active snapshot, and notifications of its changes.
#[derive(Debug)]
pub(crate) struct SharedConfig {
    snapshot: ArcSwap<ConfigSnapshot>,
    version: watch::Sender<u64>,
    /// Tells the registry of open connections when to check them again.
    pub(crate) policy_changes: PolicyChanges,
    /// The mapping of source addresses to workloads. It is separate because it changes with every pod.
    pub(crate) origins: OriginTable,
    /// The keys of token issuers. They are separate because requests wait for them.
    pub(crate) key_sets: KeyStore,
    /// The local addresses that the proxy is subscribed to.
    pub(crate) subscriptions: Arc<Subscriptions>,
    /// The destinations whose endpoints the proxy watches at gateways.
    pub(crate) endpoint_watches: EndpointWatches,
    /// In a gateway: whether its agent is connected, and says that no gateway of the cluster is shutting down.
    pub(crate) gateways_stable: watch::Sender<bool>,
    /// Whether the ports that the configuration names are bound, and why not.
    pub(crate) bind_status: watch::Sender<BindStatus>,
}

impl SharedConfig {
    /// Creates an empty configuration.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(SharedConfig {
            snapshot: ArcSwap::from_pointee(ConfigSnapshot::default()),
            version: watch::Sender::new(0),
            policy_changes: PolicyChanges::default(),
            origins: OriginTable::default(),
            key_sets: KeyStore::default(),
            subscriptions: Arc::default(),
            endpoint_watches: EndpointWatches::default(),
            gateways_stable: watch::Sender::new(false),
            bind_status: watch::Sender::new(BindStatus::default()),
        })
    }

    /// The active snapshot.
    pub(crate) fn load(&self) -> Arc<ConfigSnapshot> {
        self.snapshot.load_full()
    }

    /// Replaces the snapshot. Open connections keep the old one.
    pub(crate) fn store(&self, snapshot: ConfigSnapshot) {
        let egress = Arc::clone(&snapshot.egress);
        if !Arc::ptr_eq(&self.snapshot.swap(Arc::new(snapshot)).egress, &egress) {
            self.policy_changes.notify(PolicyKind::Egress);
        }
        self.policy_changes.notify(PolicyKind::Access);
        self.version.send_modify(|n| *n += 1);
    }

    /// Subscribes to snapshot changes.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }
}

/// The bind status of the gateway ports or of an ingress's ports, for the agent and for `/readyz`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BindStatus {
    /// Whether some port from the proxy's first configuration has not been bound yet.
    pub(crate) is_pending: bool,
    /// The ports that cannot be bound.
    pub(crate) unbound: Vec<u16>,
    /// Why they cannot be bound; empty if all are bound.
    pub(crate) error: String,
}

/// One port of an imported service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ImportPort {
    /// The imported service.
    pub(crate) service: ServiceKey,
    /// The service port.
    pub(crate) port: u16,
}
