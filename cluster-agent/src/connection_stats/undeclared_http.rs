//! The undeclared ports on which this replica's proxies saw HTTP. Pure.

use sealane_agent_model::index::ClusterIndex;
use sealane_core::diagnostics::summary::UndeclaredHttpPort;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;

/// How long a port is reported after its last HTTP connection began.
const TTL_MS: u64 = 3_600_000;
/// The maximum number of stored ports. The least recently seen one is evicted.
const MAX_PORTS: usize = 256;

/// When each port was last reported, and whether it received HTTP/2.
#[derive(Debug, Default)]
pub(super) struct UndeclaredHttpPorts(BTreeMap<(ServiceKey, u16), (u64, bool)>);

impl UndeclaredHttpPorts {
    pub(super) fn record(&mut self, seen: UndeclaredHttpPort, now: u64) {
        let (last_seen, http2) = self.0.entry((seen.service, seen.port)).or_default();
        (*last_seen, *http2) = (now, *http2 || seen.http2);
        if self.0.len() > MAX_PORTS
            && let Some(oldest) = self.0.iter().min_by_key(|(_, seen)| seen.0).map(|(key, _)| key.clone())
        {
            self.0.remove(&oldest);
        }
    }

    /// The ports that have not expired, and that the local Service or the import still does not declare.
    pub(super) fn report(
        &mut self,
        index: &ClusterIndex,
        is_undeclared_import: impl Fn(&ServiceKey, u16) -> bool,
        now: u64,
    ) -> Vec<UndeclaredHttpPort> {
        self.0.retain(|_, (last_seen, _)| now.saturating_sub(*last_seen) < TTL_MS);
        let ports = self.0.iter().map(|((service, port), (_, http2))| {
            let mut own = index.services.get(service).into_iter().flat_map(|own| &own.facts.ports);
            let local = own.any(|own| own.port == *port && own.is_undeclared());
            UndeclaredHttpPort { service: service.clone(), port: *port, http2: *http2, local }
        });
        ports.filter(|seen| seen.local || is_undeclared_import(&seen.service, seen.port)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::{FieldErrors, service};
    use serde_json::json;

    fn seen(port: u16) -> UndeclaredHttpPort {
        UndeclaredHttpPort {
            service: ServiceKey::parse("shop/cart").unwrap(),
            port,
            http2: false,
            local: false,
        }
    }

    #[test]
    fn only_recent_and_undeclared_ports_are_reported() {
        let ports = json!([{"name": "web", "port": 1}, {"name": "http", "port": 2}, {"name": "raw", "port": 3},
            {"name": "db", "port": 4, "appProtocol": "mysql"}]);
        let metadata =
            json!({"namespace": "shop", "name": "cart", "annotations": {"sealane.dev/opaque-ports": "raw"}});
        let object = serde_json::from_value(json!({"metadata": metadata, "spec": {"ports": ports}})).unwrap();
        let mut index = ClusterIndex::default();
        index.services.extend(service::reduce(object, &mut FieldErrors::new()));
        let mut recorded = UndeclaredHttpPorts::default();
        (1..=6).for_each(|port| recorded.record(seen(port), 0));
        let expected = [UndeclaredHttpPort { local: true, ..seen(1) }, seen(5)];
        assert_eq!(recorded.report(&index, |_, port| port == 5, TTL_MS - 1), expected);
        assert_eq!(recorded.report(&index, |_, _| true, TTL_MS), []);
    }

    #[test]
    fn least_recently_seen_port_is_evicted() {
        let mut recorded = UndeclaredHttpPorts::default();
        (1..=257).for_each(|port| recorded.record(seen(port), port.into()));
        let ports = recorded.report(&ClusterIndex::default(), |_, _| true, 300);
        assert_eq!((ports.len(), ports[0].port), (MAX_PORTS, 2));
    }
}
