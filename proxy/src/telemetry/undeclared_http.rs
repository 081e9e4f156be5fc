//! Records the ports that declare no protocol but receive HTTP, so that `sealane check` can suggest an `appProtocol`.

use sealane_core::name::ServiceKey;
use sealane_http::ClientProtocol;
use sealane_proto::Wire;
use sealane_proto::summary::v1 as wire;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The maximum number of ports in one report. Further ports wait for a later connection.
const MAX_PORTS: usize = 64;

/// The undeclared ports that received HTTP since the last report to the agent.
#[derive(Debug, Default)]
pub(crate) struct UndeclaredHttp {
    /// Whether each port received HTTP/2.
    ports: Mutex<BTreeMap<(ServiceKey, u16), bool>>,
}

impl UndeclaredHttp {
    fn ports(&self) -> MutexGuard<'_, BTreeMap<(ServiceKey, u16), bool>> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the protocol of a connection to an undeclared Service port. Ignores [`ClientProtocol::Opaque`].
    pub(crate) fn record(&self, service: &ServiceKey, port: u16, protocol: ClientProtocol) {
        if protocol == ClientProtocol::Opaque {
            return;
        }
        let (key, mut ports) = ((service.clone(), port), self.ports());
        if ports.len() < MAX_PORTS || ports.contains_key(&key) {
            *ports.entry(key).or_default() |= protocol == ClientProtocol::Http2;
        }
    }

    /// Takes the recorded ports; `None` if there are none.
    pub(crate) fn take_report(&self) -> Option<wire::UndeclaredHttpReport> {
        let encode = |((service, port), http2): ((ServiceKey, u16), bool)| wire::UndeclaredHttp {
            service: Some(service.to_wire()),
            port: port.into(),
            http2,
            local: false,
        };
        let ports: Vec<_> = std::mem::take(&mut *self.ports()).into_iter().map(encode).collect();
        (!ports.is_empty()).then_some(wire::UndeclaredHttpReport { ports })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_bounded_and_has_only_http_ports() {
        let (recorder, cart) = (UndeclaredHttp::default(), ServiceKey::parse("shop/cart").unwrap());
        recorder.record(&cart, 5432, ClientProtocol::Opaque);
        assert_eq!(recorder.take_report(), None);
        (1..200).for_each(|port| recorder.record(&cart, port, ClientProtocol::Http1));
        recorder.record(&cart, 1, ClientProtocol::Http2);
        recorder.record(&cart, 1, ClientProtocol::Http1);
        let ports = recorder.take_report().unwrap().ports;
        assert_eq!((ports.len(), ports[0].http2, ports[1].http2), (MAX_PORTS, true, false));
        assert_eq!(recorder.take_report(), None);
    }
}
