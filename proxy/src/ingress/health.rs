//! Whether an ingress can serve, for the health checks of load balancers. Pure.

use crate::balance::EjectionState;
use crate::config::snapshot::ConfigSnapshot;
use sealane_ingress::config::Listener;
use sealane_ingress::hostname::HostPattern;
use sealane_route::table::Backend;

/// Why `/healthz` fails. Anyone may ask, so the texts name nothing of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unhealthy {
    #[error("the proxy is starting or stopping, or has no valid identity")]
    NotReady,
    #[error("no listener is usable")]
    NoListener,
    #[error("no usable listener has a route")]
    NoRoute,
    #[error("no route of this host name has a backend with a healthy endpoint")]
    NoEndpoint,
}

/// Checks that a listener is usable and has a route. With a host name, all its listeners must be usable, and a route must lead to an endpoint.
///
/// # Errors
/// Returns why the ingress cannot serve.
pub(crate) fn check(
    snapshot: &ConfigSnapshot,
    unbound_ports: &[u16],
    host: Option<&HostPattern>,
    now: u64,
) -> Result<(), Unhealthy> {
    let ingress = snapshot.ingress.as_ref().ok_or(Unhealthy::NotReady)?;
    let is_usable =
        |listener: &Listener| ingress.can_serve(listener) && !unbound_ports.contains(&listener.port);
    let Some(host) = host.map(HostPattern::as_str) else {
        let mut usable = ingress.listeners.iter().filter(|listener| is_usable(listener)).peekable();
        usable.peek().ok_or(Unhealthy::NoListener)?;
        let has_route = usable.any(|listener| ingress.routed_listeners.contains(&listener.name));
        return has_route.then_some(()).ok_or(Unhealthy::NoRoute);
    };
    let owners = ingress.ports.keys().filter_map(|port| ingress.router.listener(*port, host));
    let owners: Vec<_> = owners.collect();
    // A working plaintext listener must not hide a missing certificate.
    if owners.is_empty() || !owners.iter().all(|routes| is_usable(&routes.listener)) {
        return Err(Unhealthy::NoListener);
    }
    let rules = owners.iter().flat_map(|routes| routes.tables(host)).flat_map(|table| &table.routes().rules);
    let mut backends = rules.flat_map(|rule| &rule.backends).filter(|to| to.weight > 0);
    backends.any(|to| has_endpoint(snapshot, &to.backend, now)).then_some(()).ok_or(Unhealthy::NoEndpoint)
}

fn has_endpoint(snapshot: &ConfigSnapshot, backend: &Backend, now: u64) -> bool {
    snapshot.resolve_backend(None, backend).is_ok_and(|to| {
        let mut dialable = to.port.choices.iter().filter(|choice| choice.share > 0 && choice.dial.is_ok());
        dialable.any(|choice| choice.health.state(now) != EjectionState::Ejected)
    })
}
