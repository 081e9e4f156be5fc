//! Keeps the virtual hosts, the attached routes and the backends of one Gateway from one translation to the next.

use crate::attachment::GatewayRoutes;
use crate::output::reuse;
use crate::resolved_route::ResolvedRoute;
use crate::route_cache::Scope;
use imbl::OrdMap;
use sealane_ingress::config::{Listener, VirtualHost, VirtualHostKey};
use sealane_ingress::hostname::HostPattern;
use sealane_route::kind::ObjectKind;
use sealane_route::object::{ObjectKey, Target};
use sealane_route::table::PortRoutes;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct GatewayCache {
    pub(crate) virtual_hosts: OrdMap<VirtualHostKey, Arc<VirtualHost>>,
    /// The routes that each virtual host was built from.
    host_routes: HashMap<VirtualHostKey, Vec<Arc<ResolvedRoute>>>,
    /// The routes of each of the Gateway's listeners.
    listener_routes: Vec<HashMap<ObjectKey, Arc<ResolvedRoute>>>,
    /// How often the routes in `listener_routes` name each backend.
    backend_counts: BTreeMap<Target, usize>,
}

impl GatewayCache {
    /// Replaces all that is in `scope` with `attached`.
    pub(crate) fn update(&mut self, attached: &GatewayRoutes<'_>, scope: &Scope) {
        let stale_hosts: HashSet<VirtualHostKey> = match scope {
            Scope::All => {
                self.listener_routes.resize_with(attached.listeners.len(), HashMap::new);
                self.listener_routes.iter_mut().for_each(HashMap::clear);
                self.backend_counts.clear();
                self.host_routes.keys().cloned().collect()
            }
            Scope::Partial { routes, hostnames } => {
                for key in routes {
                    self.detach(key);
                }
                let listeners =
                    attached.gateway.listeners.iter().filter_map(|listener| listener.config.as_ref());
                listeners
                    .flat_map(|listener| hostnames.iter().map(move |name| host_key(listener, name)))
                    .collect()
            }
        };
        for (routes, listener) in self.listener_routes.iter_mut().zip(&attached.listeners) {
            for &route in &listener.routes {
                routes.insert(route.object.meta.key.clone(), Arc::clone(route));
                for backend in route.valid_backends() {
                    *self.backend_counts.entry(backend.clone()).or_default() += 1;
                }
            }
        }
        self.update_hosts(attached, stale_hosts);
    }

    fn detach(&mut self, key: &ObjectKey) {
        for route in self.listener_routes.iter_mut().filter_map(|routes| routes.remove(key)) {
            for backend in route.valid_backends() {
                match self.backend_counts.get_mut(backend) {
                    Some(count) if *count > 1 => *count -= 1,
                    _ => {
                        self.backend_counts.remove(backend);
                    }
                }
            }
        }
    }

    /// Builds the virtual hosts whose routes have changed, and removes those of `stale` that have none left.
    fn update_hosts(&mut self, attached: &GatewayRoutes<'_>, mut stale: HashSet<VirtualHostKey>) {
        for (listener, of_listener) in attached.gateway.listeners.iter().zip(&attached.listeners) {
            let Some(config) = &listener.config else { continue };
            for (hostname, host) in &of_listener.hosts {
                let (key, routes) = (host_key(config, hostname), &host.routes);
                stale.remove(&key);
                let old = self.host_routes.get(&key).into_iter().flatten();
                if !old.map(Arc::as_ptr).eq(routes.iter().copied().map(Arc::as_ptr)) {
                    let built = reuse(self.virtual_hosts.get(&key), virtual_host(key.clone(), routes));
                    self.virtual_hosts.insert(key.clone(), built);
                    self.host_routes.insert(key, routes.iter().copied().cloned().collect());
                }
            }
        }
        for key in &stale {
            if self.host_routes.remove(key).is_some() {
                self.virtual_hosts.remove(key);
            }
        }
    }

    pub(crate) fn attached_routes(&self, listener: usize) -> u32 {
        u32::try_from(self.listener_routes[listener].len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn backends(&self) -> BTreeSet<Target> {
        self.backend_counts.keys().cloned().collect()
    }
}

fn host_key(listener: &Listener, hostname: &HostPattern) -> VirtualHostKey {
    VirtualHostKey { listener: listener.name.clone(), hostname: hostname.clone() }
}

fn virtual_host(key: VirtualHostKey, routes: &[&Arc<ResolvedRoute>]) -> VirtualHost {
    let table = |kind: ObjectKind| {
        let of_kind = routes.iter().filter(|route| route.object.meta.key.kind == kind);
        PortRoutes { kind, rules: of_kind.flat_map(|route| &route.rules).cloned().collect() }
    };
    VirtualHost {
        key,
        tables: ObjectKind::ALL.into_iter().map(table).filter(|table| !table.rules.is_empty()).collect(),
    }
}
