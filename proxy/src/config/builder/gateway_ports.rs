//! Maps each gateway port, on which a gateway listens for pods without a proxy, to its import.
//!
//! Invariant: a port that two imports claim has no target. While a port moves from one import to another, callers are
//! refused and never reach the wrong import.

use crate::config::snapshot::GatewayPortTarget;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The gateway ports of one import, by listen port.
pub(super) type ImportGatewayPorts = BTreeMap<u16, Arc<GatewayPortTarget>>;

/// The gateway ports of all imports.
#[derive(Debug, Default)]
pub(super) struct GatewayPortTable {
    open: OrdMap<u16, Arc<GatewayPortTarget>>,
    claims: BTreeMap<u16, BTreeSet<Arc<GatewayPortTarget>>>,
}

impl GatewayPortTable {
    /// The gateway ports that exactly one import claims, each with its target.
    pub(super) fn open(&self) -> OrdMap<u16, Arc<GatewayPortTarget>> {
        self.open.clone()
    }

    /// Replaces the previous gateway ports of an import.
    pub(super) fn replace(
        &mut self,
        previous: Option<&ImportGatewayPorts>,
        gateway_ports: &ImportGatewayPorts,
    ) {
        if previous.map_or(gateway_ports.is_empty(), |previous| previous == gateway_ports) {
            return;
        }
        let mut changed: BTreeSet<u16> = gateway_ports.keys().copied().collect();
        for (listen, gateway_port) in previous.into_iter().flatten() {
            changed.insert(*listen);
            if let Some(claims) = self.claims.get_mut(listen) {
                claims.remove(gateway_port);
            }
        }
        for (listen, gateway_port) in gateway_ports {
            self.claims.entry(*listen).or_default().insert(Arc::clone(gateway_port));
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
            Some(gateway_port) if self.open.get(&listen) == Some(&gateway_port) => {}
            Some(gateway_port) => drop(self.open.insert(listen, gateway_port)),
            None => drop(self.open.remove(&listen)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_import(service: &str, listen: &[u16]) -> ImportGatewayPorts {
        let gateway_port =
            Arc::new(GatewayPortTarget { service: service.parse().unwrap(), port: 80, endpoint: None });
        listen.iter().map(|listen| (*listen, Arc::clone(&gateway_port))).collect()
    }

    #[test]
    fn port_claimed_by_two_imports_has_no_target_until_one_releases_it() {
        let mut gateway_ports = GatewayPortTable::default();
        let (cart, recv_buffer) =
            (of_import("shop/cart", &[20_000, 20_001]), of_import("shop/stock", &[20_001]));
        let open = |gateway_ports: &GatewayPortTable| -> Vec<(u16, String)> {
            gateway_ports
                .open
                .iter()
                .map(|(listen, gateway_port)| (*listen, gateway_port.service.to_string()))
                .collect()
        };
        let of = |all: &[(u16, &str)]| -> Vec<(u16, String)> {
            all.iter().map(|(listen, service)| (*listen, (*service).to_owned())).collect()
        };
        gateway_ports.replace(None, &cart);
        assert_eq!(open(&gateway_ports), of(&[(20_000, "shop/cart"), (20_001, "shop/cart")]));
        gateway_ports.replace(None, &recv_buffer);
        assert_eq!(open(&gateway_ports), of(&[(20_000, "shop/cart")]));
        gateway_ports.replace(Some(&cart), &of_import("shop/cart", &[20_000]));
        assert_eq!(open(&gateway_ports), of(&[(20_000, "shop/cart"), (20_001, "shop/stock")]));
        let before = gateway_ports.open();
        gateway_ports.replace(Some(&recv_buffer), &recv_buffer);
        assert!(before.ptr_eq(&gateway_ports.open()), "what did not change is not made anew");
        gateway_ports.replace(Some(&recv_buffer), &ImportGatewayPorts::new());
        gateway_ports.replace(Some(&of_import("shop/cart", &[20_000])), &ImportGatewayPorts::new());
        assert!(gateway_ports.open.is_empty() && gateway_ports.claims.is_empty());
    }
}
