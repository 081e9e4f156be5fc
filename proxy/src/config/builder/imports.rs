//! Keeps the import table and its address indexes up to date. The indexes cover all imports, whether they are built or not.
//!
//! An import that has been used is rebuilt at once after each change, so that it keeps its session pools and its health.

use super::gateway_ports::ImportGatewayPorts;
use super::local::ServicePort;
use super::local_name::ImportUser;
use super::{DirtySet, SnapshotBuilder};
use crate::config::app_protocol;
use crate::config::encoded::decode_import;
use crate::config::items::OutboundItem;
use crate::config::snapshot::OutboundConfig;
use crate::config::snapshot::address_index::AddressIndex;
use crate::config::snapshot::imports::ImportEntry;
use bytes::Bytes;
use sealane_core::model::service::Protocol;
use sealane_core::name::ServiceKey;
use sealane_core::view::CandidateRoute;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// The addresses by which connections find an import.
#[derive(Default)]
struct ImportAddresses {
    /// Every combination of its virtual IP addresses and ports.
    sockets: BTreeSet<SocketAddr>,
    /// The keys of its `OutboundConfig::by_endpoint_address`.
    endpoints: BTreeSet<SocketAddr>,
    gateway_ports: ImportGatewayPorts,
}

impl SnapshotBuilder {
    /// Adds or replaces an import that is built at its first use.
    pub(super) fn upsert_encoded_import(
        &mut self,
        service: ServiceKey,
        encoded: Bytes,
        dirty: &mut DirtySet,
    ) {
        if self.outbound.get(&service).and_then(|entry| entry.encoded.as_ref()) != Some(&encoded) {
            self.index_import(&service, Some(&decode_import(&encoded)));
            self.outbound_items.remove(&service);
            dirty.outbound.insert(service.clone());
        }
        // Replace equal bytes too, which releases the receive buffer of the previous full delta.
        self.set_encoded(service, Some(encoded));
    }

    /// Adds or replaces an import that is built at once.
    pub(super) fn upsert_decoded_import(&mut self, item: OutboundItem, dirty: &mut DirtySet) {
        let service = item.import.service.clone();
        if self.outbound_items.get(&service) != Some(&item) {
            self.index_import(&service, Some(&item));
            self.outbound_items.insert(service.clone(), item);
            dirty.outbound.insert(service.clone());
            self.set_encoded(service, None);
        }
    }

    pub(super) fn delete_import(&mut self, service: &ServiceKey) {
        self.index_import(service, None);
        self.take_former_endpoints(service);
        self.outbound_items.remove(service);
        self.outbound.remove(service);
        self.local_names.forget(&ImportUser::Import(service.clone()));
    }

    /// Replaces an import's entry after a change. An unused one is replaced too, because an older snapshot may still build it.
    pub(super) fn rebuild_import(&mut self, service: ServiceKey) {
        let Some(entry) = self.outbound.get(&service).cloned() else { return };
        let (previous, mut built) = (entry.built.get(), OnceLock::new());
        if (previous.is_some() || entry.encoded.is_none())
            && let Some(item) = self.import_item(&service)
        {
            let routing = item.routing.as_ref().map(|item| self.routing(item, previous.map(|p| &p.ports)));
            built = OnceLock::from(Arc::new(self.upstreams.outbound(&item, routing.as_ref())));
            if let Some(previous) = previous {
                self.update_former_endpoints(&item, previous);
            }
        }
        self.local_names.finish(ImportUser::Import(service.clone()));
        self.outbound.insert(service, Arc::new(ImportEntry { encoded: entry.encoded.clone(), built }));
    }

    /// Keeps a route to each endpoint that this proxy dialled directly and that has left the mesh, for as long as the import has it.
    fn update_former_endpoints(&mut self, item: &OutboundItem, previous: &OutboundConfig) {
        let (service, former) = (&item.import.service, self.take_former_endpoints(&item.import.service));
        for candidate in item.import.endpoint_routes() {
            let CandidateRoute::Direct { address, ports, inbound_port: None, .. } = &candidate.path else {
                continue;
            };
            for port in item.import.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
                let Some(to) = ports.get(&port.name).map(|target| SocketAddr::new(*address, *target)) else {
                    continue;
                };
                if previous.by_endpoint_address.contains_key(&to) || former.contains(&to) {
                    let of = ServicePort { cluster: &candidate.cluster, service, port: to.port() };
                    let (_, route) = self.pod_port(of, *address, app_protocol::declared(port), None);
                    self.former_endpoints.insert(to, route);
                }
            }
        }
    }

    /// Removes an import's former endpoints, and returns their addresses.
    fn take_former_endpoints(&mut self, service: &ServiceKey) -> BTreeSet<SocketAddr> {
        let of_service = self.former_endpoints.iter().filter(|(_, (owner, _))| owner == service);
        let addresses = BTreeSet::from_iter(of_service.map(|(address, _)| *address));
        for address in &addresses {
            self.former_endpoints.remove(address);
        }
        addresses
    }

    /// Rebuilds the index of endpoint addresses, after the pod has joined or left the mesh.
    pub(super) fn reindex_endpoints(&mut self) {
        let mut index = AddressIndex::default();
        for item in self.outbound.keys().filter_map(|service| self.import_item(service)) {
            index.insert(&item.import.service, self.import_addresses(&item).endpoints.iter());
        }
        self.by_endpoint_address = index;
    }

    fn set_encoded(&mut self, service: ServiceKey, encoded: Option<Bytes>) {
        let built = self.outbound.get(&service).map(|entry| entry.built.clone()).unwrap_or_default();
        self.outbound.insert(service, Arc::new(ImportEntry { encoded, built }));
    }

    pub(super) fn import_item(&self, service: &ServiceKey) -> Option<OutboundItem> {
        let encoded = self.outbound.get(service)?.encoded.as_deref();
        encoded.map(decode_import).or_else(|| self.outbound_items.get(service).cloned())
    }

    /// Replaces the addresses of the stored import with those of `item`.
    fn index_import(&mut self, service: &ServiceKey, item: Option<&OutboundItem>) {
        let old = self.import_item(service).map(|old| self.import_addresses(&old)).unwrap_or_default();
        let new = item.map(|item| self.import_addresses(item)).unwrap_or_default();
        self.gateway_ports.replace(Some(&old.gateway_ports), &new.gateway_ports);
        self.by_endpoint_address.remove(service, old.endpoints.difference(&new.endpoints));
        self.by_endpoint_address.insert(service, new.endpoints.difference(&old.endpoints));
        self.claims.remove(service, old.sockets.difference(&new.sockets));
        self.claims.insert(service, new.sockets.difference(&old.sockets));
        for socket in old.sockets.symmetric_difference(&new.sockets) {
            match self.claims.get(socket) {
                Some(first) if self.by_socket.get(socket) == Some(first) => {}
                Some(first) => drop(self.by_socket.insert(*socket, first.clone())),
                None => drop(self.by_socket.remove(socket)),
            }
        }
    }

    fn import_addresses(&self, item: &OutboundItem) -> ImportAddresses {
        let (mut sockets, mut endpoints) = (BTreeSet::new(), BTreeSet::new());
        let dials_endpoints = self.upstreams.is_meshed && item.foreign.is_none();
        for port in item.import.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            sockets.extend(item.addresses.iter().map(|address| SocketAddr::new(*address, port.port)));
            for candidate in item.import.endpoint_routes() {
                if dials_endpoints
                    && self.upstreams.cluster.as_ref() != Some(&candidate.cluster)
                    && let CandidateRoute::Direct { address, ports, inbound_port: Some(_), .. } =
                        &candidate.path
                    && let Some(app_port) = ports.get(&port.name)
                {
                    endpoints.insert(SocketAddr::new(*address, *app_port));
                }
            }
        }
        ImportAddresses { sockets, endpoints, gateway_ports: item.gateway_ports.clone() }
    }
}

#[cfg(test)]
mod tests;
