//! The imports that pods without a proxy call through this cluster's gateway ports.
//!
//! Invariant: such a call is always forwarded to another cluster's gateway, never directly to a pod or to a gateway of this
//! cluster.

use super::Outbound;
use crate::gateway_ports::{DoorKey, Doors};
use crate::shared_map::{self, Shared};
use sealane_core::model::service::Traffic;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::view::{Candidate, Import, Path};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An import that has gateway ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entrance {
    /// The import, with only the candidates behind other clusters' gateways.
    pub import: Arc<Import>,
    /// The traffic policy.
    pub traffic: Traffic,
    /// The import's gateway ports, each with its listen port.
    pub doors: Vec<(DoorKey, u16)>,
}

/// All imports that have gateway ports. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Entrances {
    all: Shared<ServiceKey, Entrance>,
    /// The last inputs, kept for incremental updates.
    imports: Shared<ServiceKey, Outbound>,
    doors: Arc<Doors>,
}

impl Entrance {
    /// Builds the entry for an import; `None` if it has no gateway port.
    fn of(outbound: &Outbound, own: &ClusterName, doors: &Doors) -> Option<Self> {
        let import = &outbound.import;
        let first = DoorKey { service: import.service.clone(), endpoint: None, port: 0 };
        let its = doors.range(first..).take_while(|(key, _)| key.service == import.service);
        let doors: Vec<(DoorKey, u16)> = its.map(|(key, listen)| (key.clone(), *listen)).collect();
        if doors.is_empty() {
            return None;
        }
        let leads = |c: &Candidate| c.cluster != *own && matches!(c.path, Path::Gateway { .. });
        let import = if import.candidates.iter().all(leads) {
            import.clone()
        } else {
            let candidates = import.candidates.iter().filter(|c| leads(c)).cloned().collect();
            Arc::new(Import { candidates, ..Import::clone(import) })
        };
        Some(Entrance { import, traffic: outbound.traffic, doors })
    }
}

impl Entrances {
    /// All entries, by service.
    #[must_use]
    pub fn all(&self) -> &Shared<ServiceKey, Entrance> {
        &self.all
    }

    /// Applies the imports and the gateway ports. Returns whether anything changed.
    pub(super) fn follow(
        &mut self,
        own: &ClusterName,
        imports: &Shared<ServiceKey, Outbound>,
        doors: &Arc<Doors>,
    ) -> bool {
        let mut changed: BTreeSet<ServiceKey> =
            shared_map::changed(&self.imports, imports).cloned().collect();
        if !Arc::ptr_eq(&self.doors, doors) {
            changed.extend(moved(&self.doors, doors).chain(moved(doors, &self.doors)));
        }
        let mut differs = false;
        for service in &changed {
            let made = imports.get(service).and_then(|outbound| Entrance::of(outbound, own, doors));
            differs |= shared_map::set(&mut self.all, service, made);
        }
        (self.imports, self.doors) = (imports.clone(), doors.clone());
        differs
    }
}

/// The services whose gateway ports are missing or different in `others`.
fn moved<'a>(doors: &'a Doors, others: &'a Doors) -> impl Iterator<Item = ServiceKey> + 'a {
    let differs = move |(key, listen): &(&'a DoorKey, &'a u16)| others.get(*key) != Some(*listen);
    doors.iter().filter(differs).map(|(key, _)| key.service.clone())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{World, catalog, direct, gateway_candidate, held, import, name, own, peer};
    use super::super::{Common, Item, ItemKey, Role, Told};
    use super::*;
    use crate::catalog::endpoint_id;
    use sealane_core::model::service::Tier;
    use sealane_core::view::ViewItem;

    fn door(service: &str, endpoint: Option<&str>, port: u16) -> DoorKey {
        DoorKey { service: name(service), endpoint: endpoint.map(endpoint_id), port }
    }

    fn doors(doors: &[(&DoorKey, u16)]) -> Arc<Doors> {
        Arc::new(doors.iter().map(|(key, listen)| (DoorKey::clone(key), *listen)).collect())
    }

    #[test]
    fn a_gateway_with_doors_is_told_imports_as_it_may_call_them_and_a_released_one_none() {
        let far = gateway_candidate("west", Tier::Remote);
        let candidates = vec![direct("east", Tier::Local), direct("edge", Tier::Remote), far.clone()];
        let items = [import("shop/web", candidates), import("shop/near", vec![direct("edge", Tier::Remote)])];
        let items = items.into_iter().map(ViewItem::Import).chain([peer("west")]).collect();
        let mut common = World::new(held(1, items), catalog(&[])).make(&Common::default());
        let (any, one, other) =
            (door("shop/web", None, 80), door("shop/web", Some("web-0"), 80), door("shop/gone", None, 80));
        let first = doors(&[(&any, 20_000), (&one, 20_001), (&other, 20_002)]);
        assert!(common.open(&own(), &first));
        assert!(!common.open(&own(), &first), "nothing changed");

        let (mut gateway, mut released) = (Told::with_doors(), Told::default());
        let now = Arc::new(common.clone());
        let (upserts, _) = gateway.tell(&Role::Gateway, &now);
        let Item::Entrance(entrance) = &upserts[0] else { panic!("{upserts:?}") };
        assert_eq!(
            (entrance.import.service.clone(), &entrance.import.candidates),
            (name("shop/web"), &vec![far])
        );
        assert_eq!(entrance.doors, [(any.clone(), 20_000), (one, 20_001)]);
        let (peers, _) = released.tell(&Role::Gateway, &now);
        assert_eq!(upserts[1..], peers[..], "all else is the same");

        // A changed port is sent, and an import without gateway ports is not sent to gateways.
        assert!(common.open(&own(), &doors(&[(&any, 20_009)])));
        let (upserts, deletes) = gateway.tell(&Role::Gateway, &Arc::new(common.clone()));
        let Item::Entrance(entrance) = &upserts[0] else { panic!("{upserts:?}") };
        assert_eq!((upserts.len(), &entrance.doors, deletes), (1, &vec![(any, 20_009)], vec![]));
        assert!(common.open(&own(), &doors(&[])));
        let now = Arc::new(common);
        assert_eq!(gateway.tell(&Role::Gateway, &now), (vec![], vec![ItemKey::Outbound(name("shop/web"))]));
        assert_eq!(released.tell(&Role::Gateway, &now), (vec![], vec![]));
    }
}
