//! Allocates gateway ports, on which this cluster's gateways accept calls from pods without a proxy. Each gateway port maps
//! to one port of one imported service. No I/O.
//!
//! Invariant: the EndpointSlices are the source of truth. A port belongs to the key that a slice assigns it to, and is
//! quarantined after release, so that a lagging gateway or kube-proxy cannot route a call to another service. Only the
//! leader allocates ports; every replica reads the assignments.

use sealane_core::name::{EndpointId, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The range of gateway ports. It ends below Linux's ephemeral ports.
pub const GATEWAY_PORT_RANGE: RangeInclusive<u16> = 20_000..=32_767;
/// How long a released gateway port is not reassigned. It exceeds the lag of a watch, of kube-proxy's rule sync, and of a
/// client that resolved a headless name.
pub const PORT_QUARANTINE_PERIOD: Duration = Duration::from_secs(120);

/// The destination of a gateway port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GatewayPortKey {
    /// The imported service that the gateway port forwards to.
    pub service: ServiceKey,
    /// For a headless import, the target endpoint; `None` for any endpoint.
    pub endpoint: Option<EndpointId>,
    /// The port of the import.
    pub port: u16,
}

/// The gateway ports, as the cluster's EndpointSlices record them.
pub type GatewayPortMap = BTreeMap<GatewayPortKey, u16>;

/// The ready gateways of this cluster, each with the gateway ports (listen ports for calls to imports) that probes found
/// open on it.
pub type OpenGatewayPorts = BTreeMap<IpAddr, BTreeSet<u16>>;

impl GatewayPortKey {
    /// Where the search for a free gateway port starts. It is a hash of the destination, so most destinations get the same
    /// port again if all EndpointSlices are lost.
    fn search_offset(&self) -> u16 {
        let endpoint = self.endpoint.as_ref().map_or("", EndpointId::as_str);
        let hash = sealane_trust::sha256(format!("{}/{endpoint}/{}", self.service, self.port).as_bytes());
        u16::from_be_bytes([hash[0], hash[1]]) % port_count()
    }
}

fn port_count() -> u16 {
    GATEWAY_PORT_RANGE.end() - GATEWAY_PORT_RANGE.start() + 1
}

/// The first free gateway port for the destination `key`, searching from an offset hashed from it; `None` if all are taken.
#[must_use]
pub fn allocate_port(key: &GatewayPortKey, is_free: impl Fn(u16) -> bool) -> Option<u16> {
    let start = key.search_offset();
    (0..port_count())
        .map(|step| GATEWAY_PORT_RANGE.start() + (start + step) % port_count())
        .find(|gateway_port| is_free(*gateway_port))
}

/// A released gateway port that may not be assigned to another destination yet.
#[derive(Debug, Clone, PartialEq, Eq)]
struct QuarantinedPort {
    key: GatewayPortKey,
    /// When the released gateway port may be reassigned; `None` until the next `expire_quarantine` call sets it.
    until: Option<Instant>,
}

/// Tracks and allocates gateway ports.
#[derive(Debug, Clone, Default)]
pub struct GatewayPortAllocator {
    /// The gateway port assignments that the EndpointSlices record.
    recorded: GatewayPortMap,
    /// The destinations (keys) that EndpointSlices assign to each gateway port. There are several if a slice was tampered
    /// with or written by a stale replica.
    claims: BTreeMap<u16, BTreeSet<GatewayPortKey>>,
    /// The gateway port assignments in the EndpointSlices after conflict resolution: each gateway port has only one
    /// destination (key).
    resolved: Arc<GatewayPortMap>,
    /// Gateway port allocations that no EndpointSlice records yet, for services that are being reconciled or await a retry.
    granted: GatewayPortMap,
    quarantined: BTreeMap<u16, QuarantinedPort>,
}

impl GatewayPortAllocator {
    /// The gateway port assignments that the EndpointSlices record, with exactly one destination (key) for each port.
    #[must_use]
    pub fn gateway_ports(&self) -> &Arc<GatewayPortMap> {
        &self.resolved
    }

    /// Whether an endpoint of a headless import has a gateway port.
    #[must_use]
    pub fn has_endpoint(&self, service: &ServiceKey, endpoint: &EndpointId) -> bool {
        let first = GatewayPortKey { service: service.clone(), endpoint: Some(endpoint.clone()), port: 0 };
        let is_it = |key: &GatewayPortKey| key.service == *service && key.endpoint.as_ref() == Some(endpoint);
        let next = |gateway_ports: &GatewayPortMap| {
            gateway_ports.range(first.clone()..).next().is_some_and(|(key, _)| is_it(key))
        };
        next(&self.recorded) || next(&self.granted)
    }

    /// The destinations (keys) that the EndpointSlices assign to this gateway port.
    pub fn owners(&self, gateway_port: u16) -> impl Iterator<Item = &GatewayPortKey> {
        self.claims.get(&gateway_port).into_iter().flatten()
    }

    /// Records the gateway ports that a service's slices now hold.
    pub fn record(&mut self, service: &ServiceKey, gateway_ports: &GatewayPortMap) {
        let first = GatewayPortKey { service: service.clone(), endpoint: None, port: 0 };
        let recorded = self.recorded.range(first..).take_while(|(key, _)| key.service == *service);
        let recorded: GatewayPortMap =
            recorded.map(|(key, gateway_port)| (key.clone(), *gateway_port)).collect();
        if recorded == *gateway_ports {
            return;
        }
        let removed =
            recorded.iter().filter(|(key, gateway_port)| gateway_ports.get(*key) != Some(*gateway_port));
        let added =
            gateway_ports.iter().filter(|(key, gateway_port)| recorded.get(*key) != Some(*gateway_port));
        let mut touched = BTreeSet::new();
        for (key, gateway_port) in removed {
            self.recorded.remove(key);
            if let Some(claims) = self.claims.get_mut(gateway_port) {
                claims.remove(key);
                if claims.is_empty() {
                    self.claims.remove(gateway_port);
                    self.quarantined.insert(*gateway_port, QuarantinedPort { key: key.clone(), until: None });
                }
            }
            Arc::make_mut(&mut self.resolved).remove(key);
            touched.insert(*gateway_port);
        }
        for (key, gateway_port) in added {
            self.recorded.insert(key.clone(), *gateway_port);
            self.claims.entry(*gateway_port).or_default().insert(key.clone());
            self.quarantined.remove(gateway_port);
            if self.granted.get(key) == Some(gateway_port) {
                self.granted.remove(key);
            }
            touched.insert(*gateway_port);
        }
        touched.into_iter().for_each(|gateway_port| self.resolve_conflict(gateway_port));
    }

    /// Resolves a gateway port that is assigned to several destinations (keys). The smallest key wins, so all agent replicas
    /// agree.
    fn resolve_conflict(&mut self, gateway_port: u16) {
        let settled = Arc::make_mut(&mut self.resolved);
        for (number, key) in self.claims.get(&gateway_port).into_iter().flatten().enumerate() {
            if number == 0 {
                settled.insert(key.clone(), gateway_port);
            } else {
                settled.remove(key);
            }
        }
    }

    /// The number of headless service endpoints that have their own gateway ports.
    fn endpoint_count(&self) -> usize {
        let keys = self.recorded.keys().chain(self.granted.keys());
        let endpoints = keys.filter_map(|key| Some((&key.service, key.endpoint.as_ref()?)));
        endpoints.collect::<BTreeSet<_>>().len()
    }

    /// Allocates the `wanted` gateway ports of a service, and keeps existing allocations. A destination is missing from the
    /// result if the port range is exhausted, or if `max_endpoints` headless endpoints already have ports. That limit exists
    /// because each such endpoint also uses a Service address.
    pub fn grant(
        &mut self,
        service: &ServiceKey,
        wanted: &BTreeSet<GatewayPortKey>,
        max_endpoints: usize,
    ) -> GatewayPortMap {
        self.granted.retain(|key, _| key.service != *service || wanted.contains(key));
        let mut addressed =
            if wanted.iter().any(|key| key.endpoint.is_some()) { self.endpoint_count() } else { 0 };
        let mut granted = GatewayPortMap::new();
        for key in wanted {
            let is_more = key.endpoint.as_ref().is_some_and(|endpoint| !self.has_endpoint(service, endpoint));
            if is_more && addressed >= max_endpoints {
                continue;
            }
            let mut existing = self.recorded.get(key).into_iter().chain(self.granted.get(key)).copied();
            let existing = existing
                .find(|gateway_port| self.is_free(*gateway_port, key))
                .or_else(|| self.previous_port(key));
            let Some(gateway_port) =
                existing.or_else(|| allocate_port(key, |gateway_port| self.is_free(gateway_port, key)))
            else {
                self.granted.remove(key);
                continue;
            };
            if self.recorded.get(key) != Some(&gateway_port) {
                self.granted.insert(key.clone(), gateway_port);
            }
            granted.insert(key.clone(), gateway_port);
            addressed += usize::from(is_more);
        }
        granted
    }

    /// The gateway port that the destination `key` released recently, if it is still quarantined (not yet free for other
    /// destinations).
    fn previous_port(&self, key: &GatewayPortKey) -> Option<u16> {
        let mut resting = self.quarantined.iter();
        resting
            .find(|(gateway_port, rest)| rest.key == *key && self.is_free(**gateway_port, key))
            .map(|(gateway_port, _)| *gateway_port)
    }

    /// Whether the destination `key` may use this gateway port. Assignments recorded in EndpointSlices take precedence over
    /// pending allocations.
    fn is_free(&self, gateway_port: u16, key: &GatewayPortKey) -> bool {
        if let Some(first) = self.claims.get(&gateway_port).and_then(BTreeSet::first) {
            return first == key;
        }
        let is_given = self.granted.iter().any(|(other, granted)| *granted == gateway_port && other != key);
        !is_given && self.quarantined.get(&gateway_port).is_none_or(|rest| rest.key == *key)
    }

    /// Frees the ports whose quarantine has ended.
    pub fn expire_quarantine(&mut self, now: Instant) {
        self.quarantined.retain(|_, rest| *rest.until.get_or_insert(now + PORT_QUARANTINE_PERIOD) > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(service: &str, port: u16) -> GatewayPortKey {
        GatewayPortKey { service: ServiceKey::parse(service).unwrap(), endpoint: None, port }
    }

    fn name(service: &str) -> ServiceKey {
        ServiceKey::parse(service).unwrap()
    }

    fn grant(allocator: &mut GatewayPortAllocator, key: &GatewayPortKey) -> Option<u16> {
        allocator.grant(&key.service, &[key.clone()].into(), 0).get(key).copied()
    }

    /// Simulates that the EndpointSlices of the key's service record this gateway port, or no port.
    fn record(allocator: &mut GatewayPortAllocator, key: &GatewayPortKey, gateway_port: Option<u16>) {
        let gateway_ports =
            gateway_port.map(|gateway_port| (key.clone(), gateway_port)).into_iter().collect();
        allocator.record(&key.service, &gateway_ports);
    }

    #[test]
    fn key_gets_a_stable_port_or_the_next_free_one() {
        let web = key("shop/web", 80);
        let first = allocate_port(&web, |_| true).unwrap();
        assert_eq!(allocate_port(&web, |_| true), Some(first));
        let second = allocate_port(&web, |gateway_port| gateway_port != first).unwrap();
        assert_eq!(
            second,
            if first == *GATEWAY_PORT_RANGE.end() { *GATEWAY_PORT_RANGE.start() } else { first + 1 }
        );
        assert_eq!(
            allocate_port(&web, |gateway_port| gateway_port == *GATEWAY_PORT_RANGE.start()),
            Some(20_000)
        );
        assert_eq!(
            allocate_port(&web, |gateway_port| gateway_port == *GATEWAY_PORT_RANGE.end()),
            Some(32_767)
        );
        assert_eq!(allocate_port(&web, |_| false), None, "every door is taken");
    }

    #[test]
    fn allocated_port_is_reserved_before_a_slice_records_it() {
        let (mut allocator, web, cart) =
            (GatewayPortAllocator::default(), key("shop/web", 80), key("shop/cart", 80));
        let gateway_port = grant(&mut allocator, &web).unwrap();
        assert!(!allocator.is_free(gateway_port, &cart) && allocator.is_free(gateway_port, &web));
        assert_eq!((grant(&mut allocator, &web), allocator.gateway_ports().len()), (Some(gateway_port), 0));
        record(&mut allocator, &web, Some(gateway_port));
        assert_eq!(**allocator.gateway_ports(), GatewayPortMap::from([(web.clone(), gateway_port)]));
        assert_eq!((grant(&mut allocator, &web), allocator.granted.len()), (Some(gateway_port), 0));
        allocator.grant(&web.service, &BTreeSet::new(), 0);
        assert!(!allocator.is_free(gateway_port, &cart), "while a slice has it");
    }

    #[test]
    fn released_port_is_quarantined_except_for_its_previous_owner() {
        let (mut allocator, web, cart) =
            (GatewayPortAllocator::default(), key("shop/web", 80), key("shop/cart", 80));
        let now = Instant::now();
        record(&mut allocator, &web, Some(20_007));
        record(&mut allocator, &web, None);
        let free = |allocator: &GatewayPortAllocator| [&web, &cart].map(|key| allocator.is_free(20_007, key));
        allocator.expire_quarantine(now);
        allocator.expire_quarantine(now + PORT_QUARANTINE_PERIOD - Duration::from_secs(1));
        assert_eq!(free(&allocator), [true, false]);
        assert_eq!(grant(&mut allocator.clone(), &web), Some(20_007));
        allocator.expire_quarantine(now + PORT_QUARANTINE_PERIOD);
        assert_eq!(free(&allocator), [true, true]);
    }

    #[test]
    fn port_conflict_is_won_by_the_first_key() {
        let (mut allocator, web, cart) =
            (GatewayPortAllocator::default(), key("shop/web", 80), key("shop/cart", 80));
        record(&mut allocator, &web, Some(20_007));
        record(&mut allocator, &cart, Some(20_007));
        assert_eq!(**allocator.gateway_ports(), GatewayPortMap::from([(cart.clone(), 20_007)]));
        assert_eq!(allocator.owners(20_007).collect::<Vec<_>>(), [&cart, &web]);
        let other = grant(&mut allocator, &web).unwrap();
        assert_ne!(other, 20_007);
        record(&mut allocator, &web, Some(other));
        assert_eq!(
            **allocator.gateway_ports(),
            GatewayPortMap::from([(cart.clone(), 20_007), (web.clone(), other)])
        );

        record(&mut allocator, &web, Some(20_007));
        record(&mut allocator, &cart, None);
        assert_eq!(**allocator.gateway_ports(), GatewayPortMap::from([(web, 20_007)]), "who is left has it");
    }

    #[test]
    fn remote_endpoints_cannot_exhaust_service_addresses() {
        let mut allocator = GatewayPortAllocator::default();
        let endpoint = |service: &str, number: usize, port: u16| {
            let letter = |shift: usize| char::from(b'a' + u8::try_from((number >> shift) & 15).unwrap());
            let id = EndpointId::parse(&format!("e-aaaaaaaaaa{}{}{}", letter(8), letter(4), letter(0)));
            GatewayPortKey { endpoint: Some(id.unwrap()), ..key(service, port) }
        };
        let both = |service: &str, number| [80, 81].map(|port| endpoint(service, number, port));
        let many: BTreeSet<GatewayPortKey> = (0..9).map(|n| endpoint("shop/db", n, 80)).collect();
        assert_eq!(allocator.grant(&name("shop/db"), &many, 10).len(), 9);
        let two = [both("shop/kv", 0), both("shop/kv", 1)].concat().into_iter().collect();
        let granted: Vec<GatewayPortKey> = allocator.grant(&name("shop/kv"), &two, 10).into_keys().collect();
        assert_eq!(granted, both("shop/kv", 0), "the last one, at all of its ports");
        assert_eq!(allocator.grant(&name("shop/db"), &many, 1).len(), 9, "who has an address keeps it");
        assert!(grant(&mut allocator, &key("shop/web", 80)).is_some(), "others need no address");
    }

    #[test]
    fn endpoint_is_known_by_any_of_its_ports() {
        let mut allocator = GatewayPortAllocator::default();
        let id = |text: &str| EndpointId::parse(text).unwrap();
        let (first, other) = (id("e-aaaaaaaaaaaaa"), id("e-bbbbbbbbbbbbb"));
        let one = GatewayPortKey { endpoint: Some(first.clone()), ..key("shop/db", 5432) };
        record(&mut allocator, &one, Some(20_001));
        assert!(
            allocator.has_endpoint(&one.service, &first) && !allocator.has_endpoint(&one.service, &other)
        );
        assert!(!allocator.has_endpoint(&key("shop/web", 80).service, &first));
    }
}
