//! Builds the dial settings of upstreams, and finds the state that outlives a snapshot: TLS configurations, pools and health.

use crate::authz::peer::PeerCluster;
use crate::balance::address_health::AddressHealth;
use crate::config::advised_ports::AdvisedPorts;
use crate::config::remote_endpoints::DiscoveredEndpoints;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::{
    DialConfig, MtlsDial, UndialableReason, UpstreamRoute, gateway_identity, tls_name,
};
use crate::session::pool::SessionPool;
use crate::tls;
use crate::tls::expected_peer::TlsTerminator;
use imbl::OrdMap;
use sealane_balance::{EndpointHealth, PortHealth};
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, Locality};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::sni::{ServerName, SniTarget};
use sealane_trust::tls::{TlsClientConfig, TlsIdentity};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

type HealthKey = (String, ClusterName, ServiceKey, u16);
type ClientTlsKey = (ClusterName, BTreeSet<SpiffeId>, TlsTerminator);
type PoolCacheKey = (GatewayAddress, PoolPeer);

/// Whom the connections of a pool reach at its address.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PoolPeer {
    Mtls {
        server_name: String,
        accepted: BTreeSet<SpiffeId>,
        terminator: TlsTerminator,
    },
    /// `pod_hash` tells apart the pods that have had the same address.
    Plaintext {
        service: ServiceKey,
        port: u16,
        pod_hash: Option<u64>,
    },
}

#[derive(Debug, Default)]
struct UpstreamCache {
    client_tls: BTreeMap<ClientTlsKey, Weak<TlsClientConfig>>,
    /// Each session pool, with the TLS configuration that it was created for. New root certificates need a new pool.
    pools: BTreeMap<PoolCacheKey, (Weak<SessionPool>, Weak<TlsClientConfig>)>,
    /// The health of the addresses of each gateway's DNS name, which its routes to single endpoints share.
    gateway_addresses: BTreeMap<GatewayAddress, Weak<AddressHealth>>,
    health: BTreeMap<HealthKey, Weak<EndpointHealth>>,
    port_health: BTreeMap<OutboundDestination, Weak<PortHealth>>,
}

/// Everything that an upstream depends on besides its own item. Each snapshot has a clone, to build imports at their first use.
#[derive(Debug, Clone)]
pub(super) struct UpstreamBuilder {
    pub(super) identity: TlsIdentity,
    pub(super) cluster: Option<ClusterName>,
    /// This proxy's region and zone.
    pub(super) locality: Locality,
    pub(super) peers: OrdMap<ClusterName, Arc<PeerCluster>>,
    pub(super) discovered: Arc<DiscoveredEndpoints>,
    pub(super) is_meshed: bool,
    pub(super) is_ingress: bool,
    pub(super) advised_ports: Arc<AdvisedPorts>,
    cache: Arc<Mutex<UpstreamCache>>,
}

impl UpstreamBuilder {
    pub(super) fn new(identity: TlsIdentity) -> Self {
        UpstreamBuilder {
            identity,
            cluster: None,
            locality: Locality::default(),
            peers: OrdMap::new(),
            discovered: Arc::default(),
            is_meshed: false,
            is_ingress: false,
            advised_ports: Arc::default(),
            cache: Arc::default(),
        }
    }

    pub(super) fn with_empty_cache(&self) -> Self {
        UpstreamBuilder { advised_ports: Arc::default(), cache: Arc::default(), ..self.clone() }
    }

    fn cache(&self) -> MutexGuard<'_, UpstreamCache> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops the TLS configurations for a cluster. It also takes the cache away from older snapshots, which could otherwise add a
    /// configuration with the old root certificates to it.
    pub(super) fn forget_roots(&mut self, cluster: &ClusterName) {
        let mut cache = std::mem::take(&mut *self.cache());
        cache.client_tls.retain(|(of, ..), _| of != cluster);
        self.cache = Arc::new(Mutex::new(cache));
    }

    /// The number of entries in the largest cache.
    pub(super) fn largest_cache(&self) -> usize {
        let cache = self.cache();
        cache.health.len().max(cache.port_health.len()).max(cache.client_tls.len()).max(cache.pools.len())
    }

    /// Drops unused cache entries.
    pub(super) fn sweep(&self) {
        self.advised_ports.sweep();
        let mut cache = self.cache();
        cache.port_health.retain(|_, health| health.strong_count() > 0);
        cache.health.retain(|_, health| health.strong_count() > 0);
        cache.client_tls.retain(|_, dial| dial.strong_count() > 0);
        cache.pools.retain(|_, (pool, _)| pool.strong_count() > 0);
        cache.gateway_addresses.retain(|_, health| health.strong_count() > 0);
    }

    pub(super) fn dial(
        &self,
        cluster: &ClusterName,
        address: GatewayAddress,
        target: ServerName,
        identities: BTreeSet<SpiffeId>,
        via: &UpstreamRoute,
    ) -> Result<DialConfig, UndialableReason> {
        let peer = self.peers.get(cluster).ok_or(UndialableReason::UnknownCluster)?;
        let bundle = peer.bundle.clone().ok_or(match peer.is_foreign {
            true => UndialableReason::NoForeignRoots,
            false => UndialableReason::NoBundle,
        })?;
        let ours = |id: &SpiffeId| id.trust_domain() == &peer.trust_domain;
        let mut accepted: BTreeSet<SpiffeId> = identities.into_iter().filter(ours).collect();
        if accepted.is_empty() {
            return Err(UndialableReason::NoIdentity);
        }
        // Other server names are for the own cluster's pods, which have no grant.
        if let ServerName::Service(SniTarget { service, .. }) = &target {
            accepted.retain(|id| peer.may_serve(id, &service.namespace));
        }
        if accepted.is_empty() {
            return Err(UndialableReason::OutsideGrant);
        }
        let server_name = match via {
            UpstreamRoute::Foreign(name, _) => name.to_string().try_into().ok(),
            _ => tls_name(&target),
        };
        let server_name = server_name.ok_or(UndialableReason::NameTooLong)?;
        let cluster_removed = peer.removed.clone();
        let terminator = match via {
            UpstreamRoute::Gateway | UpstreamRoute::GatewayTo(_)
                if !accepted.contains(&gateway_identity(peer)) =>
            {
                TlsTerminator::Proxy
            }
            UpstreamRoute::GatewayItself => TlsTerminator::Gateway,
            UpstreamRoute::Foreign(_, protocols) => TlsTerminator::Foreign(protocols),
            UpstreamRoute::Gateway
            | UpstreamRoute::GatewayTo(_)
            | UpstreamRoute::GatewayFor(_)
            | UpstreamRoute::Direct(_)
            | UpstreamRoute::Pod(_)
            | UpstreamRoute::Plaintext(_)
            | UpstreamRoute::ClusterIp(_) => TlsTerminator::Any,
        };
        let made = |accepted| tls::client::config(&self.identity, bundle, accepted, terminator);
        let key = (cluster.clone(), accepted.clone(), terminator);
        let mut cache = self.cache();
        let existing = cache.client_tls.get(&key).and_then(Weak::upgrade);
        let tls = existing.unwrap_or_else(|| made(accepted.clone()));
        cache.client_tls.insert(key, Arc::downgrade(&tls));
        drop(cache);
        let peer = PoolPeer::Mtls {
            server_name: server_name.to_str().into_owned(),
            accepted: accepted.clone(),
            terminator,
        };
        let pool = self.pool((address.clone(), peer), Some(&tls), via);
        let mtls = Some(MtlsDial { target, server_name, accepted, tls, peer_name: Default::default() });
        Ok(DialConfig { address, mtls, is_outside_endpoint: false, cluster_removed, pool })
    }

    /// The session pool for this key and TLS configuration.
    pub(super) fn pool(
        &self,
        key: PoolCacheKey,
        tls: Option<&Arc<TlsClientConfig>>,
        via: &UpstreamRoute,
    ) -> Arc<SessionPool> {
        let mut cache = self.cache();
        let (pool, by) = cache.pools.get(&key).cloned().unwrap_or_default();
        let tls = tls.map(Arc::downgrade).unwrap_or_default();
        let pool = pool.upgrade().filter(|_| by.ptr_eq(&tls)).unwrap_or_else(|| {
            let mut pool = SessionPool::default();
            if matches!(via, UpstreamRoute::GatewayTo(_)) {
                let shared = cache.gateway_addresses.entry(key.0.clone()).or_default();
                pool.addresses = shared.upgrade().unwrap_or_default();
                *shared = Arc::downgrade(&pool.addresses);
            }
            Arc::new(pool)
        });
        cache.pools.insert(key, (Arc::downgrade(&pool), tls));
        pool
    }

    pub(super) fn health(
        &self,
        address: String,
        cluster: &ClusterName,
        service: &ServiceKey,
        port: u16,
    ) -> Arc<EndpointHealth> {
        let key = (address, cluster.clone(), service.clone(), port);
        let mut cache = self.cache();
        let existing = cache.health.get(&key).and_then(Weak::upgrade);
        let health = existing.unwrap_or_default();
        cache.health.insert(key, Arc::downgrade(&health));
        health
    }

    pub(super) fn port_health(&self, destination: OutboundDestination) -> Arc<PortHealth> {
        let mut cache = self.cache();
        let entry = cache.port_health.entry(destination).or_default();
        let health = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&health);
        health
    }
}
