//! The configuration in use: immutable, whole, and exchanged at once. Every decision is a function over one of these.
//!
//! What costs work for a connection (TLS configurations, names) is made here, once a change, not once a connection.

use crate::authz::peer::Peer;
use crate::authz::policy::{Mtls, Policy};
use crate::balance::{Health, Strangers};
use crate::config::app_protocol::Speaks;
use crate::config::workload_index::Origins;
use crate::session::pool::Shelf;
use crate::tls::server::{Admission, Carries};
use arc_swap::ArcSwap;
use imbl::OrdMap;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::model::service::{SessionAffinity, Tier, Turn};
use sealane_core::name::{ClusterName, EndpointId, ServiceKey};
use sealane_core::net::sni::{ServerName, Target};
use sealane_core::time::Revision;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Everything the agent told us, made ready for use. Maps share structure with the former one's: a change costs what
/// changed.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    /// The agent's version of it.
    pub(crate) version: u64,
    /// The view that it was made from.
    pub(crate) revision: Revision,
    /// Our own cluster, once known.
    pub(crate) cluster: Option<ClusterName>,
    /// Whether that is a Kubernetes cluster, whose machines serve many.
    pub(crate) on_kubernetes: bool,
    /// Imports.
    pub(crate) outbound: OrdMap<ServiceKey, Arc<Outbound>>,
    /// What we serve.
    pub(crate) inbound: OrdMap<ServiceKey, Arc<Inbound>>,
    /// Clusters that we talk with.
    pub(crate) peers: OrdMap<ClusterName, Arc<Peer>>,
    /// For connections that end here without a service (probes): any known cluster may come.
    pub(crate) probe_tls: Option<Arc<rustls::ServerConfig>>,
    /// The imports' own addresses, with their ports.
    pub(crate) by_socket: OrdMap<SocketAddr, ServiceKey>,
    /// Where a gateway listens for pods without a proxy, by port.
    pub(crate) doors: OrdMap<u16, Arc<Door>>,
    /// What is asked of callers that come to our own pod without a proxy.
    pub(crate) mtls: Mtls,
    /// For how many seconds connections go on through any gateway of our cluster that stops, where all say it.
    pub(crate) gateway_drain: Option<u32>,
}

/// What a port of a gateway leads to, on which it listens for pods without a proxy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Door {
    /// The import.
    pub(crate) service: ServiceKey,
    /// Its port.
    pub(crate) port: u16,
    /// The only endpoint that connections may go to; any where there is none.
    pub(crate) endpoint: Option<EndpointId>,
}

/// An import.
#[derive(Debug)]
pub(crate) struct Outbound {
    /// The service.
    pub(crate) service: ServiceKey,
    /// Its own addresses.
    pub(crate) addresses: Vec<IpAddr>,
    /// Its Service ports.
    pub(crate) ports: BTreeMap<u16, OutboundPort>,
    /// Whether a client keeps its place.
    pub(crate) affinity: SessionAffinity,
    /// Where a gateway listens for it, by port.
    pub(crate) doors: BTreeMap<u16, Arc<Door>>,
}

/// A port of an import.
#[derive(Debug)]
pub(crate) struct OutboundPort {
    /// What is spoken there.
    pub(crate) speaks: Speaks,
    /// Where its connections may go, in the order of their turns.
    pub(crate) choices: Vec<Arc<Choice>>,
    /// For each endpoint that has a door of its own, the ways that lead to it alone.
    pub(crate) endpoints: BTreeMap<EndpointId, Vec<Arc<Choice>>>,
}

/// One place that a connection to an import may go to.
#[derive(Debug)]
pub(crate) struct Choice {
    /// The cluster that serves it.
    pub(crate) cluster: ClusterName,
    /// Its tier.
    pub(crate) tier: Tier,
    /// When it has its turn.
    pub(crate) turn: Turn,
    /// Its share of the connections of its turn, in parts of [`SHARE`]: every endpoint has the same, however many ways lead
    /// there.
    pub(crate) share: u32,
    /// How it is reached.
    pub(crate) via: Via,
    /// How to dial it, or why it can not be dialled.
    pub(crate) dial: Result<Dial, Unusable>,
    /// Whether it served lately.
    pub(crate) health: Arc<Health>,
    /// Its mark in the choice of clients that keep their place: the same in every proxy.
    pub(crate) mark: u64,
}

/// How a place is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Via {
    /// The endpoint's own inbound proxy.
    Direct(EndpointId),
    /// A gateway of its cluster, any endpoint.
    Gateway,
    /// A gateway of its cluster, which terminates for any of those endpoints that have no proxy, beside others that have one.
    GatewayItself,
    /// A gateway of its cluster, which terminates for this endpoint.
    GatewayFor(EndpointId),
    /// A gateway of its cluster, which leads to this endpoint alone.
    GatewayTo(EndpointId),
}

/// All that dialling takes.
#[derive(Debug)]
pub(crate) struct Dial {
    /// Where.
    pub(crate) address: GatewayAddress,
    /// What to ask for.
    pub(crate) target: Target,
    /// The same, as the TLS library takes it.
    pub(crate) server_name: rustls::pki_types::ServerName<'static>,
    /// Who may answer.
    pub(crate) accepted: BTreeSet<SpiffeId>,
    /// Accepts the right identities of the right trust domain and no others.
    pub(crate) tls: Arc<rustls::ClientConfig>,
    /// Cancelled when the cluster is removed.
    pub(crate) gone: CancellationToken,
    /// The sessions that are kept with it.
    pub(crate) shelf: Arc<Shelf>,
}

/// Why a candidate can not be dialled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unusable {
    /// No configuration for its cluster has come.
    #[error("its cluster is not among the trusted peers")]
    UnknownCluster,
    /// The cluster has published no roots.
    #[error("its cluster has not published its root certificates yet")]
    NoBundle,
    /// The endpoint publishes no identity, so nobody can prove to be it.
    #[error("the endpoint has no published identity")]
    NoIdentity,
    /// Neither an inbound proxy nor a gateway to stand in for it: plain text is never sent.
    #[error("the endpoint has no inbound proxy, and no gateway of its cluster decrypts the traffic for it")]
    NoProxy,
    /// The name can not be written in a ClientHello.
    #[error("its name is too long for a TLS server name")]
    Name,
}

/// A service that we admit connections for.
#[derive(Debug)]
pub(crate) struct Inbound {
    /// The service.
    pub(crate) service: ServiceKey,
    /// Clusters whose workloads may come in.
    pub(crate) importers: BTreeSet<ClusterName>,
    /// For each Service port the places that serve it.
    pub(crate) ports: BTreeMap<u16, Vec<Arc<Place>>>,
    /// Admits exactly the importers.
    pub(crate) admission: Arc<Admission>,
    /// The same, for connections to places without access policies.
    pub(crate) tls: Arc<rustls::ServerConfig>,
    /// Whether callers may keep sessions.
    pub(crate) carries: Carries,
}

/// An endpoint of ours.
#[derive(Debug)]
pub(crate) struct Place {
    /// Its id.
    pub(crate) endpoint: EndpointId,
    /// Its address.
    pub(crate) address: IpAddr,
    /// The application's port.
    pub(crate) app_port: u16,
    /// Its inbound proxy's port, where it has one.
    pub(crate) inbound_port: Option<u16>,
    /// Whether it takes new connections.
    pub(crate) ready: bool,
    /// The access policies that apply to it.
    pub(crate) access: Vec<Arc<Policy>>,
    /// Connections that we have to it now.
    pub(crate) load: Arc<AtomicU32>,
    /// Whether it answered lately.
    pub(crate) health: Arc<Health>,
    /// Who was let to its application before they proved who they are.
    pub(crate) strangers: Arc<Strangers>,
}

/// What the share of one endpoint is counted in: a number that as many gateways as may stand in for it divide.
pub(crate) const SHARE: u32 = 120;

/// The share of so many endpoints, of which a choice stands for a part.
pub(crate) fn share(endpoints: u32, part: u32, of: u32) -> u32 {
    let share = u128::from(endpoints) * u128::from(SHARE) * u128::from(part) / u128::from(of.max(1));
    match (endpoints, part) {
        (0, _) | (_, 0) => 0,
        // However small: without any it would never be tried.
        _ => u32::try_from(share).unwrap_or(u32::MAX).max(1),
    }
}

impl Choice {
    /// How many endpoints it stands for, rounded up.
    pub(crate) fn weight(&self) -> u32 {
        self.share.div_ceil(SHARE)
    }
}

impl Place {
    /// The application itself.
    pub(crate) fn application(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.app_port)
    }

    /// Its inbound proxy.
    pub(crate) fn inbound_proxy(&self) -> Option<SocketAddr> {
        self.inbound_port.map(|port| SocketAddr::new(self.address, port))
    }
}

impl Via {
    /// One word for dumps.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Via::Direct(_) => "direct",
            Via::Gateway => "gateway",
            Via::GatewayItself => "gateway-itself",
            Via::GatewayFor(_) => "gateway-for-endpoint",
            Via::GatewayTo(_) => "gateway-to-endpoint",
        }
    }

    /// The endpoint, where it is a certain one.
    pub(crate) fn endpoint(&self) -> Option<&EndpointId> {
        match self {
            Via::Direct(endpoint) | Via::GatewayFor(endpoint) | Via::GatewayTo(endpoint) => Some(endpoint),
            Via::Gateway | Via::GatewayItself => None,
        }
    }
}

impl fmt::Display for Via {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Via::Direct(endpoint) => write!(f, "direct {endpoint}"),
            Via::Gateway => f.write_str("gateway"),
            Via::GatewayItself => f.write_str("gateway itself"),
            Via::GatewayFor(endpoint) => write!(f, "gateway for {endpoint}"),
            Via::GatewayTo(endpoint) => write!(f, "gateway to {endpoint}"),
        }
    }
}

impl Outbound {
    /// Its own addresses, with its ports.
    pub(crate) fn sockets(&self) -> BTreeSet<SocketAddr> {
        let ports = || self.ports.keys().copied();
        self.addresses.iter().flat_map(|ip| ports().map(|port| SocketAddr::new(*ip, port))).collect()
    }
}

impl Snapshot {
    /// Whether any configuration has come.
    pub(crate) fn configured(&self) -> bool {
        self.cluster.is_some()
    }

    /// The import that an address and port belong to.
    pub(crate) fn import_at(&self, address: SocketAddr) -> Option<&Arc<Outbound>> {
        self.outbound.get(self.by_socket.get(&address)?)
    }
}

/// The server name of a service, as the TLS library takes it.
pub(crate) fn tls_name(name: &ServerName) -> Option<rustls::pki_types::ServerName<'static>> {
    rustls::pki_types::ServerName::try_from(name.to_string()).ok()
}

/// The trust domain's gateway identity.
pub(crate) fn gateway_identity(peer: &Peer) -> SpiffeId {
    SpiffeId::gateway(&peer.trust_domain)
}

/// The snapshot in use, and word of each new one.
#[derive(Debug)]
pub(crate) struct Current {
    snapshot: ArcSwap<Snapshot>,
    version: watch::Sender<u64>,
    /// Whom the addresses of this cluster belong to. Apart: it changes with every pod.
    pub(crate) origins: Origins,
    /// How the gateway's doors stand.
    pub(crate) doors: watch::Sender<Opened>,
}

impl Current {
    /// Empty.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Current {
            snapshot: ArcSwap::from_pointee(Snapshot::default()),
            version: watch::Sender::new(0),
            origins: Origins::default(),
            doors: watch::Sender::new(Opened::default()),
        })
    }

    /// The one in use.
    pub(crate) fn load(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Puts another in its place; open connections keep what they have.
    pub(crate) fn store(&self, snapshot: Snapshot) {
        self.snapshot.store(Arc::new(snapshot));
        self.version.send_modify(|n| *n += 1);
    }

    /// Is told of each exchange.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }
}

/// How the doors stand, for the agent and for whoever asks whether the gateway is ready.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Opened {
    /// Whether some of the first configuration have never been open.
    pub(crate) is_awaited: bool,
    /// Which ones can not be opened, and why; empty when all are open.
    pub(crate) trouble: String,
}

/// An import's port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ImportPort {
    /// The service.
    pub(crate) service: ServiceKey,
    /// Its port.
    pub(crate) port: u16,
}
