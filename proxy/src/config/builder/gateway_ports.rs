//! Maps each gateway port, on which a gateway listens for pods without a proxy, to its import.
//!
//! Invariant: a port that two imports claim has no target. While a port moves from one import to another, callers are
//! refused and never reach the wrong import.

use crate::config::snapshot::Door;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The gateway ports of one import, by listen port.
pub(super) type OfImport = BTreeMap<u16, Arc<Door>>;

/// The gateway ports of all imports.
#[derive(Debug, Default)]
pub(super) struct Doors {
    open: OrdMap<u16, Arc<Door>>,
    claims: BTreeMap<u16, BTreeSet<Arc<Door>>>,
}

impl Doors {
    /// The ports that have exactly one target.
    pub(super) fn open(&self) -> OrdMap<u16, Arc<Door>> {
        self.open.clone()
    }

    /// Replaces the previous gateway ports of an import.
    pub(super) fn replace(&mut self, former: Option<&OfImport>, doors: &OfImport) {
        if former.map_or(doors.is_empty(), |former| former == doors) {
            return;
        }
        let mut changed: BTreeSet<u16> = doors.keys().copied().collect();
        for (listen, door) in former.into_iter().flatten() {
            changed.insert(*listen);
            if let Some(claims) = self.claims.get_mut(listen) {
                claims.remove(door);
            }
        }
        for (listen, door) in doors {
            self.claims.entry(*listen).or_default().insert(Arc::clone(door));
        }
        changed.into_iter().for_each(|listen| self.decide(listen));
    }

    fn decide(&mut self, listen: u16) {
        let claims = self.claims.get(&listen);
        let only = claims.filter(|c| c.len() == 1).and_then(BTreeSet::first).cloned();
        if claims.is_some_and(BTreeSet::is_empty) {
            self.claims.remove(&listen);
        }
        match only {
            Some(door) if self.open.get(&listen) == Some(&door) => {}
            Some(door) => drop(self.open.insert(listen, door)),
            None => drop(self.open.remove(&listen)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_import(service: &str, listen: &[u16]) -> OfImport {
        let door = Arc::new(Door { service: service.parse().unwrap(), port: 80, endpoint: None });
        listen.iter().map(|listen| (*listen, Arc::clone(&door))).collect()
    }

    #[test]
    fn a_port_that_two_imports_claim_leads_nowhere_until_one_lets_go() {
        let mut doors = Doors::default();
        let (cart, stock) = (of_import("shop/cart", &[20_000, 20_001]), of_import("shop/stock", &[20_001]));
        let open = |doors: &Doors| -> Vec<(u16, String)> {
            doors.open.iter().map(|(listen, door)| (*listen, door.service.to_string())).collect()
        };
        let of = |all: &[(u16, &str)]| -> Vec<(u16, String)> {
            all.iter().map(|(listen, service)| (*listen, (*service).to_owned())).collect()
        };
        doors.replace(None, &cart);
        assert_eq!(open(&doors), of(&[(20_000, "shop/cart"), (20_001, "shop/cart")]));
        doors.replace(None, &stock);
        assert_eq!(open(&doors), of(&[(20_000, "shop/cart")]));
        doors.replace(Some(&cart), &of_import("shop/cart", &[20_000]));
        assert_eq!(open(&doors), of(&[(20_000, "shop/cart"), (20_001, "shop/stock")]));
        let before = doors.open();
        doors.replace(Some(&stock), &stock);
        assert!(before.ptr_eq(&doors.open()), "what did not change is not made anew");
        doors.replace(Some(&stock), &OfImport::new());
        doors.replace(Some(&of_import("shop/cart", &[20_000])), &OfImport::new());
        assert!(doors.open.is_empty() && doors.claims.is_empty());
    }
}
