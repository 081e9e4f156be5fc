//! Tracks which version of the configuration each proxy has acknowledged, for `sealane wait`.

use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::proxy_config::{PodEgress, SharedProxyConfig};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most unacknowledged versions kept for one proxy. Further ones replace the newest.
const MAX_PENDING_VERSIONS: usize = 8;

/// The routes and the other configuration of one proxy.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProxyRoutes {
    /// Whether the proxy is too old for routes.
    pub(crate) is_unsupported: bool,
    /// The Gateway of an ingress.
    pub(crate) gateway: Option<ObjectName>,
    /// The shared configuration behind the last delta that the proxy acknowledged.
    pub(crate) applied: Option<Arc<SharedProxyConfig>>,
    /// For an ingress, the translation behind that configuration.
    pub(crate) applied_ingress: Option<Arc<IngressState>>,
    acknowledged: u64,
    /// The last sent EgressPolicies, and the configuration version that had them.
    egress: Option<PodEgress>,
    egress_version: u64,
    /// What the proxy has once it acknowledges a configuration version, oldest first.
    pending: VecDeque<SentRoutes>,
}

#[derive(Debug, Clone)]
struct SentRoutes {
    version: u64,
    config: Arc<SharedProxyConfig>,
    ingress: Option<Arc<IngressState>>,
}

impl ProxyRoutes {
    /// The proxy's EgressPolicies; `None` until it has acknowledged the latest.
    pub(crate) fn applied_egress(&self) -> Option<&PodEgress> {
        self.egress.as_ref().filter(|_| self.egress_version <= self.acknowledged)
    }

    fn promote(&mut self) {
        while self.pending.front().is_some_and(|sent| sent.version <= self.acknowledged)
            && let Some(sent) = self.pending.pop_front()
        {
            (self.applied, self.applied_ingress) = (Some(sent.config), sent.ingress);
        }
    }
}

/// The configuration of all proxies, by connection ID. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppliedRoutes(Arc<Mutex<BTreeMap<u64, ProxyRoutes>>>);

impl AppliedRoutes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, ProxyRoutes>> {
        // A poisoned lock is safe: no update leaves partial state.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the configuration `version` holds all that the proxy needs of `config` and `ingress`.
    pub(crate) fn sent(
        &self,
        proxy: u64,
        supports_routes: bool,
        version: u64,
        config: &Arc<SharedProxyConfig>,
        ingress: Option<Arc<IngressState>>,
    ) {
        let mut all = self.lock();
        let routes = all.entry(proxy).or_default();
        routes.is_unsupported = !supports_routes;
        if routes.pending.len() == MAX_PENDING_VERSIONS {
            routes.pending.pop_back();
        }
        routes.pending.push_back(SentRoutes { version, config: config.clone(), ingress });
        routes.promote();
    }

    /// Records that the configuration `version` has these EgressPolicies.
    pub(crate) fn sent_egress(&self, proxy: u64, version: u64, egress: Option<&PodEgress>) {
        let mut all = self.lock();
        let routes = all.entry(proxy).or_default();
        if routes.egress.as_ref() != egress {
            (routes.egress, routes.egress_version) = (egress.cloned(), version);
        }
    }

    pub(crate) fn set_gateway(&self, proxy: u64, gateway: &ObjectName) {
        self.lock().entry(proxy).or_default().gateway.get_or_insert_with(|| gateway.clone());
    }

    pub(crate) fn acknowledged(&self, proxy: u64, version: u64) {
        let mut all = self.lock();
        let routes = all.entry(proxy).or_default();
        routes.acknowledged = version;
        routes.promote();
    }

    pub(crate) fn get(&self, proxy: u64) -> ProxyRoutes {
        self.lock().get(&proxy).cloned().unwrap_or_default()
    }

    pub(crate) fn remove(&self, proxy: u64) {
        self.lock().remove(&proxy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_count_only_after_their_version_is_acknowledged() {
        let routes = AppliedRoutes::default();
        let tables: Vec<Arc<SharedProxyConfig>> = (0..30).map(|_| Arc::default()).collect();
        let applied = || routes.get(7).applied.and_then(|a| tables.iter().position(|t| Arc::ptr_eq(t, &a)));
        routes.sent(7, true, 1, &tables[1], None);
        assert_eq!(applied(), None);
        routes.acknowledged(7, 1);
        assert_eq!(applied(), Some(1));
        routes.sent(7, true, 1, &tables[0], None);
        assert_eq!(applied(), Some(0), "these tables needed no delta");
        (2..30).for_each(|version| routes.sent(7, true, version as u64, &tables[version], None));
        assert_eq!(routes.get(7).pending.len(), MAX_PENDING_VERSIONS);
        routes.acknowledged(7, 28);
        assert_eq!(applied(), Some(8), "never a newer one than the proxy has");
        routes.acknowledged(7, 29);
        assert_eq!(applied(), Some(29));
    }
}
