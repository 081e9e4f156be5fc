//! Allocates gateway ports, on which this cluster's gateways accept calls from pods without a proxy. Each stands for one
//! port of one import. Pure.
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
pub const DOORS: RangeInclusive<u16> = 20_000..=32_767;
/// How long a released port is not reassigned. It exceeds the lag of a watch, of kube-proxy's rule sync, and of a client
/// that resolved a headless name.
pub const REST: Duration = Duration::from_secs(120);

/// The destination of a gateway port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DoorKey {
    /// The imported service that the gateway port forwards to.
    pub service: ServiceKey,
    /// For a headless import, the target endpoint; `None` for any endpoint.
    pub endpoint: Option<EndpointId>,
    /// The port of the import.
    pub port: u16,
}

/// The gateway ports, as the cluster's EndpointSlices record them.
pub type Doors = BTreeMap<DoorKey, u16>;

/// The ready gateways of this cluster, each with the gateway ports that were probed open.
pub type Listening = BTreeMap<IpAddr, BTreeSet<u16>>;

impl DoorKey {
    /// Where the search for a free port starts. It is a hash, so most ports come back unchanged if all slices are lost.
    fn start(&self) -> u16 {
        let endpoint = self.endpoint.as_ref().map_or("", EndpointId::as_str);
        let hash = sealane_trust::sha256(format!("{}/{endpoint}/{}", self.service, self.port).as_bytes());
        u16::from_be_bytes([hash[0], hash[1]]) % count()
    }
}

fn count() -> u16 {
    DOORS.end() - DOORS.start() + 1
}

/// The first free port from the key's search offset; `None` if all are taken.
#[must_use]
pub fn allot(key: &DoorKey, is_free: impl Fn(u16) -> bool) -> Option<u16> {
    let start = key.start();
    (0..count()).map(|step| DOORS.start() + (start + step) % count()).find(|door| is_free(*door))
}

/// A released port.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rest {
    key: DoorKey,
    /// The end of the quarantine; set by the next `expire_quarantine`.
    until: Option<Instant>,
}

/// Tracks and allocates gateway ports.
#[derive(Debug, Clone, Default)]
pub struct Register {
    /// The assignments that slices record.
    recorded: Doors,
    /// The keys that claim each port. There are several if a slice was tampered with or written by a stale replica.
    claims: BTreeMap<u16, BTreeSet<DoorKey>>,
    /// The recorded assignments, without the losing claims.
    settled: Arc<Doors>,
    /// Allocations that no slice records yet, for services that are being reconciled or await a retry.
    given: Doors,
    resting: BTreeMap<u16, Rest>,
}

impl Register {
    /// The recorded gateway ports, each with exactly one key.
    #[must_use]
    pub fn doors(&self) -> &Arc<Doors> {
        &self.settled
    }

    /// Whether an endpoint of a headless import has a gateway port.
    #[must_use]
    pub fn knows(&self, service: &ServiceKey, endpoint: &EndpointId) -> bool {
        let first = DoorKey { service: service.clone(), endpoint: Some(endpoint.clone()), port: 0 };
        let is_it = |key: &DoorKey| key.service == *service && key.endpoint.as_ref() == Some(endpoint);
        let next = |doors: &Doors| doors.range(first.clone()..).next().is_some_and(|(key, _)| is_it(key));
        next(&self.recorded) || next(&self.given)
    }

    /// The keys that claim a port in the slices.
    pub fn owners(&self, door: u16) -> impl Iterator<Item = &DoorKey> {
        self.claims.get(&door).into_iter().flatten()
    }

    /// Records the gateway ports that a service's slices now hold.
    pub fn record(&mut self, service: &ServiceKey, doors: &Doors) {
        let first = DoorKey { service: service.clone(), endpoint: None, port: 0 };
        let known = self.recorded.range(first..).take_while(|(key, _)| key.service == *service);
        let known: Doors = known.map(|(key, door)| (key.clone(), *door)).collect();
        if known == *doors {
            return;
        }
        let gone = known.iter().filter(|(key, door)| doors.get(*key) != Some(*door));
        let come = doors.iter().filter(|(key, door)| known.get(*key) != Some(*door));
        let mut touched = BTreeSet::new();
        for (key, door) in gone {
            self.recorded.remove(key);
            if let Some(claims) = self.claims.get_mut(door) {
                claims.remove(key);
                if claims.is_empty() {
                    self.claims.remove(door);
                    self.resting.insert(*door, Rest { key: key.clone(), until: None });
                }
            }
            Arc::make_mut(&mut self.settled).remove(key);
            touched.insert(*door);
        }
        for (key, door) in come {
            self.recorded.insert(key.clone(), *door);
            self.claims.entry(*door).or_default().insert(key.clone());
            self.resting.remove(door);
            if self.given.get(key) == Some(door) {
                self.given.remove(key);
            }
            touched.insert(*door);
        }
        touched.into_iter().for_each(|door| self.settle(door));
    }

    /// Resolves conflicting claims to a port. The smallest key wins, so all replicas agree.
    fn settle(&mut self, door: u16) {
        let settled = Arc::make_mut(&mut self.settled);
        for (number, key) in self.claims.get(&door).into_iter().flatten().enumerate() {
            if number == 0 {
                settled.insert(key.clone(), door);
            } else {
                settled.remove(key);
            }
        }
    }

    /// The number of endpoints with their own gateway ports.
    fn addressed(&self) -> usize {
        let keys = self.recorded.keys().chain(self.given.keys());
        let endpoints = keys.filter_map(|key| Some((&key.service, key.endpoint.as_ref()?)));
        endpoints.collect::<BTreeSet<_>>().len()
    }

    /// Allocates the wanted ports of a service, keeping existing ones. A key is missing from the result if the range is
    /// exhausted, or if `max_endpoints` headless endpoints already have ports. Each such endpoint also uses a Service
    /// address.
    pub fn grant(&mut self, service: &ServiceKey, wanted: &BTreeSet<DoorKey>, most: usize) -> Doors {
        self.given.retain(|key, _| key.service != *service || wanted.contains(key));
        let mut addressed =
            if wanted.iter().any(|key| key.endpoint.is_some()) { self.addressed() } else { 0 };
        let mut granted = Doors::new();
        for key in wanted {
            let is_more = key.endpoint.as_ref().is_some_and(|endpoint| !self.knows(service, endpoint));
            if is_more && addressed >= most {
                continue;
            }
            let mut known = self.recorded.get(key).into_iter().chain(self.given.get(key)).copied();
            let known = known.find(|door| self.is_free(*door, key)).or_else(|| self.former(key));
            let Some(door) = known.or_else(|| allot(key, |door| self.is_free(door, key))) else {
                self.given.remove(key);
                continue;
            };
            if self.recorded.get(key) != Some(&door) {
                self.given.insert(key.clone(), door);
            }
            granted.insert(key.clone(), door);
            addressed += usize::from(is_more);
        }
        granted
    }

    /// The quarantined port that the key released recently.
    fn former(&self, key: &DoorKey) -> Option<u16> {
        let mut resting = self.resting.iter();
        resting.find(|(door, rest)| rest.key == *key && self.is_free(**door, key)).map(|(door, _)| *door)
    }

    /// Whether `key` may use the port. Recorded assignments take precedence over pending allocations.
    fn is_free(&self, door: u16, key: &DoorKey) -> bool {
        if let Some(first) = self.claims.get(&door).and_then(BTreeSet::first) {
            return first == key;
        }
        let is_given = self.given.iter().any(|(other, given)| *given == door && other != key);
        !is_given && self.resting.get(&door).is_none_or(|rest| rest.key == *key)
    }

    /// Frees the ports whose quarantine has ended.
    pub fn pass(&mut self, now: Instant) {
        self.resting.retain(|_, rest| *rest.until.get_or_insert(now + REST) > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(service: &str, port: u16) -> DoorKey {
        DoorKey { service: ServiceKey::parse(service).unwrap(), endpoint: None, port }
    }

    fn name(service: &str) -> ServiceKey {
        ServiceKey::parse(service).unwrap()
    }

    fn grant(register: &mut Register, key: &DoorKey) -> Option<u16> {
        register.grant(&key.service, &[key.clone()].into(), 0).get(key).copied()
    }

    /// Records this port, or none, for the key's service.
    fn record(register: &mut Register, key: &DoorKey, door: Option<u16>) {
        let doors = door.map(|door| (key.clone(), door)).into_iter().collect();
        register.record(&key.service, &doors);
    }

    #[test]
    fn a_key_finds_the_same_door_again_and_goes_on_to_the_next_where_it_is_taken() {
        let web = key("shop/web", 80);
        let first = allot(&web, |_| true).unwrap();
        assert_eq!(allot(&web, |_| true), Some(first));
        let second = allot(&web, |door| door != first).unwrap();
        assert_eq!(second, if first == *DOORS.end() { *DOORS.start() } else { first + 1 });
        assert_eq!(allot(&web, |door| door == *DOORS.start()), Some(20_000));
        assert_eq!(allot(&web, |door| door == *DOORS.end()), Some(32_767));
        assert_eq!(allot(&web, |_| false), None, "every door is taken");
    }

    #[test]
    fn a_door_that_was_given_out_is_taken_before_a_slice_records_it() {
        let (mut register, web, cart) = (Register::default(), key("shop/web", 80), key("shop/cart", 80));
        let door = grant(&mut register, &web).unwrap();
        assert!(!register.is_free(door, &cart) && register.is_free(door, &web));
        assert_eq!((grant(&mut register, &web), register.doors().len()), (Some(door), 0));
        record(&mut register, &web, Some(door));
        assert_eq!(**register.doors(), Doors::from([(web.clone(), door)]));
        assert_eq!((grant(&mut register, &web), register.given.len()), (Some(door), 0));
        register.grant(&web.service, &BTreeSet::new(), 0);
        assert!(!register.is_free(door, &cart), "while a slice has it");
    }

    #[test]
    fn what_was_given_up_rests_and_only_its_former_owner_gets_it_at_once() {
        let (mut register, web, cart) = (Register::default(), key("shop/web", 80), key("shop/cart", 80));
        let now = Instant::now();
        record(&mut register, &web, Some(20_007));
        record(&mut register, &web, None);
        let free = |register: &Register| [&web, &cart].map(|key| register.is_free(20_007, key));
        register.pass(now);
        register.pass(now + REST - Duration::from_secs(1));
        assert_eq!(free(&register), [true, false]);
        assert_eq!(grant(&mut register.clone(), &web), Some(20_007));
        register.pass(now + REST);
        assert_eq!(free(&register), [true, true]);
    }

    #[test]
    fn of_two_that_have_one_door_the_first_keeps_it_and_the_other_gets_another() {
        let (mut register, web, cart) = (Register::default(), key("shop/web", 80), key("shop/cart", 80));
        record(&mut register, &web, Some(20_007));
        record(&mut register, &cart, Some(20_007));
        assert_eq!(**register.doors(), Doors::from([(cart.clone(), 20_007)]));
        assert_eq!(register.owners(20_007).collect::<Vec<_>>(), [&cart, &web]);
        let other = grant(&mut register, &web).unwrap();
        assert_ne!(other, 20_007);
        record(&mut register, &web, Some(other));
        assert_eq!(**register.doors(), Doors::from([(cart.clone(), 20_007), (web.clone(), other)]));

        record(&mut register, &web, Some(20_007));
        record(&mut register, &cart, None);
        assert_eq!(**register.doors(), Doors::from([(web, 20_007)]), "who is left has it");
    }

    #[test]
    fn endpoints_of_other_networks_do_not_use_up_the_addresses_of_this_cluster() {
        let mut register = Register::default();
        let endpoint = |service: &str, number: usize, port: u16| {
            let letter = |shift: usize| char::from(b'a' + u8::try_from((number >> shift) & 15).unwrap());
            let id = EndpointId::parse(&format!("e-aaaaaaaaaa{}{}{}", letter(8), letter(4), letter(0)));
            DoorKey { endpoint: Some(id.unwrap()), ..key(service, port) }
        };
        let both = |service: &str, number| [80, 81].map(|port| endpoint(service, number, port));
        let many: BTreeSet<DoorKey> = (0..9).map(|n| endpoint("shop/db", n, 80)).collect();
        assert_eq!(register.grant(&name("shop/db"), &many, 10).len(), 9);
        let two = [both("shop/kv", 0), both("shop/kv", 1)].concat().into_iter().collect();
        let granted: Vec<DoorKey> = register.grant(&name("shop/kv"), &two, 10).into_keys().collect();
        assert_eq!(granted, both("shop/kv", 0), "the last one, at all of its ports");
        assert_eq!(register.grant(&name("shop/db"), &many, 1).len(), 9, "who has an address keeps it");
        assert!(grant(&mut register, &key("shop/web", 80)).is_some(), "others need no address");
    }

    #[test]
    fn an_endpoint_is_known_by_any_door_of_its_own() {
        let mut register = Register::default();
        let id = |text: &str| EndpointId::parse(text).unwrap();
        let (first, other) = (id("e-aaaaaaaaaaaaa"), id("e-bbbbbbbbbbbbb"));
        let one = DoorKey { endpoint: Some(first.clone()), ..key("shop/db", 5432) };
        record(&mut register, &one, Some(20_001));
        assert!(register.knows(&one.service, &first) && !register.knows(&one.service, &other));
        assert!(!register.knows(&key("shop/web", 80).service, &first));
    }
}
