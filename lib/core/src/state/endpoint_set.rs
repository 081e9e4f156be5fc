//! The endpoints of one shard, stored compactly: they make up most of a server's memory.
//!
//! The pods of a Service differ in little more than their ID and address. So an endpoint takes 56 bytes, and points to the
//! attributes that it shares with the others.
//!
//! Invariant: the endpoints are sorted by ID, and equal attributes are stored once.

use crate::identity::SpiffeId;
use crate::intern::share_if_equal;
use crate::model::endpoint::{Endpoint, Locality};
use crate::name::{EndpointId, Hostname, NetworkName, PortName};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

/// The fields of an [`Endpoint`] that the pods of a Service usually share.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointAttributes {
    /// See [`Endpoint::locality`].
    pub locality: Locality,
    /// See [`Endpoint::inbound_port`].
    pub inbound_port: Option<u16>,
    /// See [`Endpoint::network`].
    pub network: Option<NetworkName>,
    /// See [`Endpoint::spiffe_id`].
    pub spiffe_id: Option<SpiffeId>,
    /// See [`Endpoint::ports`].
    pub ports: Arc<BTreeMap<PortName, u16>>,
}

/// An [`Endpoint`] in the state. It dereferences to its attributes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEndpoint {
    /// See [`Endpoint::id`].
    pub id: EndpointId,
    /// See [`Endpoint::address`].
    pub address: IpAddr,
    /// See [`Endpoint::ready`].
    pub ready: bool,
    /// See [`Endpoint::draining`].
    pub draining: bool,
    /// See [`Endpoint::stray`].
    pub stray: bool,
    /// See [`Endpoint::hostname`]. Few endpoints have one, and this pointer takes half the room.
    pub hostname: Option<Arc<Hostname>>,
    /// The other fields.
    pub attributes: Arc<EndpointAttributes>,
}

/// An immutable set of endpoints with distinct IDs. Clones share it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EndpointSet {
    endpoints: Arc<[StoredEndpoint]>,
    /// The distinct attributes of the endpoints, sorted.
    attributes: Arc<[Arc<EndpointAttributes>]>,
}

impl Deref for StoredEndpoint {
    type Target = EndpointAttributes;

    fn deref(&self) -> &EndpointAttributes {
        &self.attributes
    }
}

impl From<Endpoint> for StoredEndpoint {
    fn from(endpoint: Endpoint) -> Self {
        let Endpoint {
            id,
            address,
            ports,
            ready,
            draining,
            locality,
            spiffe_id,
            inbound_port,
            hostname,
            network,
            stray,
        } = endpoint;
        let attributes = EndpointAttributes { locality, inbound_port, network, spiffe_id, ports };
        let hostname = hostname.map(Arc::new);
        StoredEndpoint { id, address, ready, draining, stray, hostname, attributes: Arc::new(attributes) }
    }
}

impl From<&StoredEndpoint> for Endpoint {
    fn from(stored: &StoredEndpoint) -> Self {
        Endpoint {
            id: stored.id.clone(),
            address: stored.address,
            ports: stored.ports.clone(),
            ready: stored.ready,
            draining: stored.draining,
            locality: stored.locality.clone(),
            spiffe_id: stored.spiffe_id.clone(),
            inbound_port: stored.inbound_port,
            hostname: stored.hostname.as_deref().cloned(),
            network: stored.network.clone(),
            stray: stored.stray,
        }
    }
}

impl EndpointSet {
    /// The endpoints, by ID.
    pub fn iter(&self) -> impl Iterator<Item = &StoredEndpoint> {
        self.endpoints.iter()
    }

    /// The number of endpoints.
    #[must_use]
    pub fn len(&self) -> usize {
        self.endpoints.len()
    }

    /// Whether there is no endpoint.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty()
    }

    /// The ready endpoints, by ID.
    pub fn ready(&self) -> impl Iterator<Item = &StoredEndpoint> {
        self.iter().filter(|endpoint| endpoint.ready)
    }

    /// Whether an endpoint is ready.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.ready().next().is_some()
    }

    /// Looks up an endpoint.
    #[must_use]
    pub fn get(&self, id: &EndpointId) -> Option<&StoredEndpoint> {
        self.endpoints.binary_search_by(|endpoint| endpoint.id.cmp(id)).ok().map(|at| &self.endpoints[at])
    }

    /// The distinct attributes of the endpoints, sorted.
    pub fn attributes(&self) -> impl Iterator<Item = &EndpointAttributes> {
        self.attributes.iter().map(|attributes| &**attributes)
    }

    /// The endpoints, grouped by equal attributes. No group is empty, and the order depends only on the values.
    #[must_use]
    pub fn groups(&self) -> Vec<Vec<&StoredEndpoint>> {
        let positions: BTreeMap<_, usize> = self.attributes.iter().map(Arc::as_ptr).zip(0..).collect();
        let mut groups = vec![Vec::new(); positions.len()];
        for endpoint in self.iter() {
            groups[positions[&Arc::as_ptr(&endpoint.attributes)]].push(endpoint);
        }
        groups
    }

    /// A copy with these endpoints added or replaced.
    #[must_use]
    pub fn with(&self, endpoints: &[Endpoint]) -> Self {
        let mut pool = AttributePool(self.attributes.to_vec());
        let added = endpoints.iter().map(|endpoint| {
            let mut stored = StoredEndpoint::from(endpoint.clone());
            pool.intern(&mut stored.attributes);
            stored
        });
        added.chain(self.iter().cloned()).collect()
    }
}

/// Of several endpoints with one ID, keeps the first.
impl<E: Into<StoredEndpoint>> FromIterator<E> for EndpointSet {
    fn from_iter<I: IntoIterator<Item = E>>(endpoints: I) -> Self {
        let mut endpoints: Vec<StoredEndpoint> = endpoints.into_iter().map(Into::into).collect();
        endpoints.sort_by(|one, other| one.id.cmp(&other.id));
        endpoints.dedup_by(|later, first| later.id == first.id);
        let mut pool = AttributePool::default();
        for endpoint in &mut endpoints {
            pool.intern(&mut endpoint.attributes);
        }
        EndpointSet { endpoints: endpoints.into(), attributes: pool.0.into() }
    }
}

/// Distinct attributes, sorted.
#[derive(Default)]
struct AttributePool(Vec<Arc<EndpointAttributes>>);

impl AttributePool {
    /// The number of entries that are compared by pointer before any is compared by value. Most shards have one for each zone.
    const MAX_POINTER_COMPARISONS: usize = 16;

    /// Replaces the attributes with the pool's equal ones, or adds them to the pool.
    fn intern(&mut self, attributes: &mut Arc<EndpointAttributes>) {
        if self.0.iter().take(Self::MAX_POINTER_COMPARISONS).any(|known| Arc::ptr_eq(known, attributes)) {
            return;
        }
        match self.0.binary_search(attributes) {
            Ok(at) => attributes.clone_from(&self.0[at]),
            Err(at) => {
                if let (Some(own), Some(other)) = (Arc::get_mut(attributes), self.0.first()) {
                    share_if_equal(&mut own.spiffe_id, &other.spiffe_id);
                    share_if_equal(&mut own.ports, &other.ports);
                }
                self.0.insert(at, attributes.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::endpoint;

    fn in_zone(number: u8, zone: &str) -> Endpoint {
        let locality = Locality { region: None, zone: Some(zone.parse().unwrap()) };
        Endpoint { locality, ..endpoint("east", number) }
    }

    #[test]
    fn endpoints_share_equal_attributes() {
        let set: EndpointSet = [in_zone(1, "b"), in_zone(2, "a"), in_zone(3, "b")].into_iter().collect();
        let [a, b] = &set.groups()[..] else { panic!("{set:?}") };
        assert_eq!((a.len(), b.len()), (1, 2));
        assert!(Arc::ptr_eq(&b[0].attributes, &b[1].attributes) && Arc::ptr_eq(&a[0].ports, &b[0].ports));
        assert!(size_of::<StoredEndpoint>() <= 56);
    }

    #[test]
    fn a_changed_set_shares_the_attributes_of_the_previous_one() {
        let before: EndpointSet = [in_zone(1, "a"), in_zone(2, "b")].into_iter().collect();
        let after = before.with(&[Endpoint { ready: false, ..in_zone(1, "a") }]);
        let pointers = |set: &EndpointSet| set.attributes.iter().map(Arc::as_ptr).collect::<Vec<_>>();
        assert_eq!(pointers(&after), pointers(&before));
    }

    #[test]
    fn replacing_an_endpoint_drops_its_unused_attributes() {
        let before: EndpointSet = [in_zone(1, "a"), in_zone(2, "b")].into_iter().collect();
        let after = before.with(&[in_zone(3, "a"), in_zone(2, "a")]);
        let mut expected = vec![in_zone(1, "a"), in_zone(2, "a"), in_zone(3, "a")];
        expected.sort();
        assert_eq!(after.iter().map(Endpoint::from).collect::<Vec<_>>(), expected);
        assert_eq!(after.attributes().count(), 1);
    }
}
