//! Builds the snapshot of a Gateway. The parts whose items are unchanged are shared with the previous snapshot.

use super::SnapshotBuilder;
use super::local::ServicePort;
use super::local_name::ServiceUse;
use crate::config::app_protocol::{self, RequestProtocol};
use crate::config::items::ingress::{BackendItem, IngressItems};
use crate::config::snapshot::OutboundPort;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::ingress::{IngressBackend, IngressSnapshot, PortProtocol};
use crate::tls::backend::BackendTlsClient;
use crate::tls::public::ListenerTls;
use imbl::OrdMap;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_http::RequestLimiter;
use sealane_ingress::config::{ClientValidation, Listener};
use sealane_ingress::router::Router;
use sealane_ingress::settings::IngressSettings;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A Gateway's snapshot, and the items that it was built from.
#[derive(Debug)]
pub(super) struct BuiltIngress {
    pub(super) items: IngressItems,
    pub(super) snapshot: Arc<IngressSnapshot>,
}

impl SnapshotBuilder {
    /// The items of the Gateway, if this proxy is an ingress.
    pub(crate) fn ingress_items(&self) -> Option<&IngressItems> {
        self.ingress.as_ref().map(|built| &built.items)
    }

    /// Builds the Gateway; `None` unless the proxy knows its cluster, and has a workload's identity.
    pub(super) fn build_ingress(&mut self, items: IngressItems, peers_changed: bool) -> Option<BuiltIngress> {
        let (last, cluster) = (self.ingress.take(), self.upstreams.cluster.clone()?);
        let (namespace, account) = self.upstreams.identity.current().spiffe_id.caller()?;
        let service = ServiceKey::parse(&format!("{namespace}/{account}")).ok()?;
        let gateway = &items.gateway.parsed;
        let listeners = &gateway.listeners;
        let same_listeners = last.as_ref().filter(|last| Arc::ptr_eq(&last.items.gateway, &items.gateway));
        let router = match same_listeners.filter(|last| last.items.hosts.ptr_eq(&items.hosts)) {
            Some(last) => Arc::clone(&last.snapshot.router),
            None => {
                let hosts =
                    items.hosts.iter().filter_map(|(key, item)| Some((key, item.parsed.as_ref().ok()?)));
                Arc::new(Router::new(listeners, hosts))
            }
        };
        let last_snapshot = last.as_ref().map(|last| &*last.snapshot);
        let (ports, client_validations) = match same_listeners {
            Some(last) => (last.snapshot.ports.clone(), last.snapshot.client_validations.clone()),
            None => (port_protocols(listeners), client_validations(listeners, last_snapshot)),
        };
        let same_keys = last.as_ref().is_some_and(|last| last.items.certificates.ptr_eq(&items.certificates));
        let tls = match same_listeners.filter(|_| same_keys) {
            Some(last) => last.snapshot.tls.clone(),
            None => listener_tls(&items, last_snapshot),
        };
        let mut backends = last.as_ref().map(|last| last.snapshot.backends.clone()).unwrap_or_default();
        for key in last.iter().flat_map(|last| last.snapshot.backends.keys()) {
            if items.backends.get(key).is_none_or(|item| item.parsed.is_err()) {
                backends.remove(key);
            }
        }
        for (key, item) in &items.backends {
            let Ok(backend) = &item.parsed else { continue };
            let is_same = last
                .as_ref()
                .and_then(|last| last.items.backends.get(key))
                .is_some_and(|last| Arc::ptr_eq(last, item));
            if !is_same || peers_changed || !same_keys && !backend.tls.is_empty() {
                let built =
                    self.ingress_backend(&cluster, backend, &items, backends.get(key).map(Arc::as_ref));
                backends.insert(key.clone(), Arc::new(built));
            }
        }
        let snapshot = Arc::new(IngressSnapshot {
            service,
            router,
            request_limiter: request_limiter(&gateway.settings, last_snapshot),
            settings: gateway.settings.clone(),
            trust: gateway.trust.clone(),
            is_missing: gateway.is_missing,
            is_drained: items.is_drained,
            ports,
            listeners: Arc::clone(listeners),
            tls,
            client_validations,
            backends,
            has_local_names: items
                .backends
                .values()
                .any(|item| item.parsed.as_ref().is_ok_and(|it| it.service.uses_import)),
            rate_limit: items.rate_limit(),
        });
        Some(BuiltIngress { items, snapshot })
    }

    /// Rebuilds the backends that are merged with one of these imports.
    pub(super) fn refresh_ingress_backends(&mut self, imports: &BTreeSet<ServiceKey>) {
        let Some(cluster) = self.upstreams.cluster.clone() else { return };
        let Some(mut built) = self.ingress.take_if(|built| built.snapshot.has_local_names) else { return };
        for key in imports {
            let item = built.items.backends.get(key).and_then(|item| item.parsed.as_ref().ok());
            let Some(item) = item.filter(|item| item.service.uses_import) else { continue };
            let last = built.snapshot.backends.get(key).map(Arc::as_ref);
            let backend = self.ingress_backend(&cluster, item, &built.items, last);
            Arc::make_mut(&mut built.snapshot).backends.insert(key.clone(), Arc::new(backend));
        }
        self.ingress = Some(built);
    }

    fn ingress_backend(
        &mut self,
        cluster: &ClusterName,
        item: &BackendItem,
        items: &IngressItems,
        last: Option<&IngressBackend>,
    ) -> IngressBackend {
        let service = &item.service.service;
        let import = self.merged_import(cluster, &item.service);
        let routing = import.as_ref().map_or_else(
            || item.service.routing.clone(),
            |import| import.routing(&item.service, ServiceUse::Backend),
        );
        let routing = routing.as_ref().map(|routing| self.routing(routing, last.map(|last| &last.ports)));
        let mut ports = BTreeMap::new();
        for (port, endpoints) in &item.service.ports {
            let choices = self.endpoint_choices(ServicePort { cluster, service, port: port.port }, endpoints);
            let mut outbound = OutboundPort::new(app_protocol::declared(port), choices);
            outbound.request_protocol = RequestProtocol::of(port);
            outbound.health =
                self.upstreams.port_health(OutboundDestination::IngressBackend(service.clone(), port.port));
            outbound.backend_tls = item.tls.get(&port.port).map(|policy| {
                let certificate =
                    policy.client_certificate.as_deref().and_then(|name| items.certificate(name));
                Arc::new(BackendTlsClient::new(policy.clone(), certificate))
            });
            routing.iter().for_each(|routing| routing.apply(port, &mut outbound));
            let import_port =
                import.as_ref().and_then(|import| import.port(&self.upstreams, port.port, endpoints));
            import_port.iter().for_each(|import| import.merge_into(&mut outbound));
            let outbound = Arc::new(outbound);
            if outbound.is_merged {
                self.upstreams.advised_ports.register(service, port.port, &outbound);
            }
            ports.insert(port.port, outbound);
        }
        let affinity = import.map_or(item.service.affinity, |import| import.affinity(&item.service));
        IngressBackend { ports, affinity }
    }
}

/// Allows as many requests as connections, but at least all the streams of one connection.
fn request_limiter(settings: &IngressSettings, last: Option<&IngressSnapshot>) -> Arc<RequestLimiter> {
    let limits = |of: &IngressSettings| {
        [of.max_connections, of.max_connections_per_source].map(|limit| limit.max(of.max_streams) as usize)
    };
    let [total, per_source] = limits(settings);
    match last {
        Some(last) if limits(&last.settings) == [total, per_source] => Arc::clone(&last.request_limiter),
        _ => Arc::new(RequestLimiter::for_edge(total, per_source)),
    }
}

fn port_protocols(listeners: &[Listener]) -> OrdMap<u16, PortProtocol> {
    listeners.iter().map(|listener| (listener.port, PortProtocol::of(listener.protocol))).collect()
}

fn client_validations(
    listeners: &[Listener],
    last: Option<&IngressSnapshot>,
) -> OrdMap<String, Arc<ClientValidation>> {
    let mut all = OrdMap::new();
    for listener in listeners {
        let Some(validation) = &listener.client_validation else { continue };
        let shared = match last.and_then(|last| last.client_validations.get(&listener.name)) {
            Some(last) if **last == *validation => Arc::clone(last),
            _ => Arc::new(validation.clone()),
        };
        all.insert(listener.name.clone(), shared);
    }
    all
}

/// The TLS configuration of each listener that can complete a handshake. An unchanged one keeps its session tickets valid.
/// A ticket resumes a session only at the same replica and listener, and never with client certificates.
fn listener_tls(items: &IngressItems, last: Option<&IngressSnapshot>) -> OrdMap<String, Arc<ListenerTls>> {
    let mut all = OrdMap::new();
    for listener in items.gateway.parsed.listeners.iter() {
        let keys: Vec<_> = listener.certificates.iter().filter_map(|name| items.certificate(name)).collect();
        let built = match last.and_then(|last| last.tls.get(&listener.name)) {
            _ if keys.is_empty() => continue,
            Some(last) if last.is_for(listener, &keys) => Ok(Arc::clone(last)),
            _ => ListenerTls::new(listener, keys).map(Arc::new),
        };
        match built {
            Ok(tls) => drop(all.insert(listener.name.clone(), tls)),
            Err(error) => {
                tracing::warn!(listener = listener.name, %error, "a listener refuses all TLS handshakes")
            }
        }
    }
    all
}
