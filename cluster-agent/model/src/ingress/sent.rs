//! Computes the changes of a Gateway that one of its proxies has not received yet.
//!
//! Invariant: a route's backends and a listener's certificates are in the same delta as the route or the listener.

use crate::catalog::LocalCluster;
use crate::index::ClusterIndex;
use crate::mesh::{Caller, ingress_backend};
use crate::routing::{RouteTables, service_target};
use crate::shared_map;
use imbl::OrdMap;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::{Certificate, Infrastructure, TranslatedGateway, Translation};
use sealane_core::name::{PodKey, ServiceKey};
use sealane_ingress::config::GatewayConfig;
use sealane_proto::Wire;
use sealane_proto::agent::v1 as wire;
use sealane_route::object::{Target, TargetKind};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What one ingress proxy has received of its Gateway.
#[derive(Debug)]
pub struct SentIngress {
    name: ObjectName,
    pod: PodKey,
    gateway: Arc<TranslatedGateway>,
    keep_settings: bool,
    /// `None` before the first delta.
    caller: Option<Caller>,
    backends: BTreeMap<ServiceKey, wire::IngressBackend>,
    endpoint_versions: OrdMap<ServiceKey, u64>,
    routes: Arc<RouteTables>,
    rate_limit: Option<wire::RateLimit>,
    is_drained: bool,
}

impl SentIngress {
    /// The state of a proxy that has received nothing. `pod` is in the Gateway's namespace, and has no name if the proxy has no pod.
    #[must_use]
    pub fn new(name: ObjectName, pod: PodKey) -> Self {
        let (backends, endpoint_versions, routes) = Default::default();
        SentIngress {
            name,
            pod,
            gateway: empty_gateway(),
            keep_settings: false,
            caller: None,
            backends,
            endpoint_versions,
            routes,
            rate_limit: None,
            is_drained: false,
        }
    }

    /// The imports that the routes name, directly or by their local name, as of the last delta.
    #[must_use]
    pub fn imports(&self) -> BTreeSet<ServiceKey> {
        let uses_import =
            |backend: &wire::IngressBackend| backend.service.as_ref().is_some_and(|it| it.uses_import);
        let of_local_names =
            self.backends.iter().filter(|(_, backend)| uses_import(backend)).map(|(key, _)| key);
        services_of(TargetKind::Import, &self.gateway.backends).chain(of_local_names).cloned().collect()
    }

    /// What brings the proxy up to date; `None` if it is. `is_drained` makes it fail its health check.
    pub fn next_delta(
        &mut self,
        translation: &Translation,
        index: &ClusterIndex,
        own: &LocalCluster,
        routes: &Arc<RouteTables>,
        is_drained: bool,
    ) -> Option<wire::IngressDelta> {
        let unprovisioned = translation.unprovisioned.get(&self.name);
        let new =
            translation.gateways.get(&self.name).or(unprovisioned).cloned().unwrap_or_else(empty_gateway);
        let old = std::mem::replace(&mut self.gateway, new.clone());
        let mut delta = wire::IngressDelta::default();
        if self.caller.is_none() || old.config != new.config || self.keep_settings != unprovisioned.is_some()
        {
            self.keep_settings = unprovisioned.is_some();
            delta.keep_settings = self.keep_settings;
            delta.gateway = Some(json(&*new.config));
        }
        let caller = Caller::of_sidecar(index, own, &self.pod);
        let mut stale = self.take_stale_backends(index, routes, &caller);
        if !Arc::ptr_eq(&old, &new) {
            for key in shared_map::changed(&old.virtual_hosts, &new.virtual_hosts) {
                match new.virtual_hosts.get(key) {
                    Some(host) => delta.virtual_hosts.push(json(&**host)),
                    None => delta.deleted_virtual_hosts.push(json(key)),
                }
            }
            let certificates = upserts(&old.certificates, &new.certificates);
            delta.certificates.extend(certificates.map(|(name, content)| certificate(name, content)));
            delta.deleted_certificates.extend(deletes(&old.certificates, &new.certificates).cloned());
            stale.extend(
                services_of(TargetKind::Service, old.backends.symmetric_difference(&new.backends)).cloned(),
            );
            stale.extend(upserts(&old.backend_tls, &new.backend_tls).map(|(service, _)| service.clone()));
            stale.extend(deletes(&old.backend_tls, &new.backend_tls).cloned());
        }
        for service in stale {
            match self.backend(index, own, &caller, &service) {
                Some(backend) if self.backends.get(&service) == Some(&backend) => {}
                Some(backend) => {
                    delta.backends.push(backend.clone());
                    self.backends.insert(service, backend);
                }
                None => {
                    delta.deleted_backends.extend(self.backends.remove(&service).map(|_| service.to_wire()))
                }
            }
        }
        let old_limit = std::mem::replace(
            &mut self.rate_limit,
            index.gateway_rate_limit(&self.pod.namespace, &self.name.name),
        );
        let was_drained = std::mem::replace(&mut self.is_drained, is_drained);
        let has_changes = old_limit != self.rate_limit
            || was_drained != is_drained
            || delta != wire::IngressDelta::default();
        has_changes.then(|| wire::IngressDelta { rate_limit: self.rate_limit.clone(), is_drained, ..delta })
    }

    /// The Services whose endpoints or TrafficPolicy may have changed since the last delta.
    fn take_stale_backends(
        &mut self,
        index: &ClusterIndex,
        routes: &Arc<RouteTables>,
        caller: &Caller,
    ) -> BTreeSet<ServiceKey> {
        let versions =
            std::mem::replace(&mut self.endpoint_versions, index.ingress.endpoint_versions.clone());
        let parents = routes.changed_parents(&self.routes);
        self.routes = routes.clone();
        if self.caller.replace(caller.clone()).as_ref() != Some(caller) {
            return services_of(TargetKind::Service, &self.gateway.backends).cloned().collect();
        }
        let endpoints = shared_map::changed(&versions, &self.endpoint_versions);
        endpoints.chain(services_of(TargetKind::Service, &parents)).cloned().collect()
    }

    /// `None` if the Service is no backend of the Gateway, or does not exist.
    fn backend(
        &self,
        index: &ClusterIndex,
        own: &LocalCluster,
        caller: &Caller,
        key: &ServiceKey,
    ) -> Option<wire::IngressBackend> {
        let routing = self.routes.policy_message(self.gateway.backends.get(&service_target(key))?);
        let tls = self.gateway.backend_tls.get(key).into_iter().flatten();
        Some(wire::IngressBackend {
            service: Some(wire::LocalService { routing, ..ingress_backend(index, own, caller, key)? }),
            tls: tls.map(|(port, tls)| (u32::from(*port), json(tls))).collect(),
        })
    }
}

/// What the proxies of a Gateway get that is missing or not accepted.
fn empty_gateway() -> Arc<TranslatedGateway> {
    Arc::new(TranslatedGateway {
        config: Arc::new(GatewayConfig { is_missing: true, ..GatewayConfig::default() }),
        virtual_hosts: OrdMap::new(),
        certificates: BTreeMap::new(),
        backends: BTreeSet::new(),
        backend_tls: BTreeMap::new(),
        infrastructure: Infrastructure::default(),
    })
}

fn services_of<'a>(
    kind: TargetKind,
    targets: impl IntoIterator<Item = &'a Target>,
) -> impl Iterator<Item = &'a ServiceKey> {
    targets.into_iter().filter(move |target| target.kind == kind).map(|target| &target.service)
}

fn upserts<'a, K: Ord, V: Eq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    new.iter().filter(|(key, value)| old.get(*key) != Some(*value))
}

fn deletes<'a, K: Ord, V>(old: &'a BTreeMap<K, V>, new: &'a BTreeMap<K, V>) -> impl Iterator<Item = &'a K> {
    old.keys().filter(|key| !new.contains_key(*key))
}

fn certificate(name: &str, content: &Certificate) -> wire::IngressCertificate {
    let (chain, key) = match content {
        Certificate::Valid(valid) => (valid.chain.clone(), valid.key.to_vec()),
        Certificate::Invalid => (Vec::new(), Vec::new()),
    };
    wire::IngressCertificate { name: name.to_owned(), chain, key }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("every map has keys that JSON can hold")
}
