//! Whether an ingress can serve, for the health checks of load balancers. Pure.

use crate::config::snapshot::{ConfigSnapshot, UpstreamChoice};
use sealane_balance::EjectionState;
use sealane_ingress::config::{Listener, ListenerProtocol};
use sealane_ingress::hostname::HostPattern;
use sealane_route::table::{Backend, Rule};
use std::collections::HashMap;
use std::sync::Arc;

/// Why `/healthz` fails. Anyone may ask, so the texts name nothing of the configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unhealthy {
    #[error("the proxy is starting or stopping, or has no valid identity")]
    NotReady,
    #[error("the cluster is drained; this Gateway still serves")]
    Drained,
    #[error("no listener is usable")]
    NoListener,
    #[error("no usable listener has a route")]
    NoRoute,
    #[error("no route of this host name has a backend with a healthy endpoint")]
    NoEndpoint {
        /// The endpoints that may have recovered.
        half_open: Vec<Arc<UpstreamChoice>>,
    },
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
    if ingress.is_drained {
        return Err(Unhealthy::Drained);
    }
    let is_usable =
        |listener: &Listener| ingress.can_serve(listener) && !unbound_ports.contains(&listener.port);
    let Some(host) = host.map(HostPattern::as_str) else {
        let mut usable = ingress.listeners.iter().filter(|listener| is_usable(listener)).peekable();
        usable.peek().ok_or(Unhealthy::NoListener)?;
        let has_route = usable.any(|listener| ingress.router.has_routes(listener));
        return has_route.then_some(()).ok_or(Unhealthy::NoRoute);
    };
    let owners = ingress.ports.keys().filter_map(|port| ingress.router.listener(*port, host));
    // A TCP listener matches every name, so it counts only for a name that no other listener has.
    let (tcp, named): (Vec<_>, Vec<_>) =
        owners.partition(|routes| routes.listener.protocol == ListenerProtocol::Tcp);
    let owners = if named.is_empty() { tcp } else { named };
    // A working plaintext listener must not hide a missing certificate.
    if owners.is_empty() || !owners.iter().all(|routes| is_usable(&routes.listener)) {
        return Err(Unhealthy::NoListener);
    }
    let rules = Vec::from_iter(owners.iter().flat_map(|routes| routes.reachable_rules(host)));
    if only_redirects(&rules, host) { Ok(()) } else { check_endpoints(snapshot, &rules, now) }
}

/// A redirect within the host name, such as to HTTPS, is not enough: it needs another rule to serve its target.
fn only_redirects(rules: &[&Rule<Backend>], host: &str) -> bool {
    let mut targets = rules.iter().filter_map(|rule| rule.filters.redirect.as_ref()?.hostname.as_deref());
    rules.iter().all(|rule| rule.backends.is_empty()) && targets.any(|target| target != host)
}

fn check_endpoints(snapshot: &ConfigSnapshot, rules: &[&Rule<Backend>], now: u64) -> Result<(), Unhealthy> {
    let backends = rules.iter().flat_map(|rule| &rule.backends).filter(|to| to.weight > 0);
    let resolved = backends.filter_map(|to| snapshot.resolve_backend(None, &to.backend).ok());
    // Many rules may name one port.
    let ports: HashMap<_, _> = resolved.map(|to| (Arc::as_ptr(&to.port), to.port)).collect();
    let choices = ports.values().flat_map(|port| port.choices.iter());
    let mut half_open = Vec::new();
    for choice in choices.filter(|choice| choice.share > 0 && choice.dial.is_ok()) {
        match choice.health.state(now) {
            EjectionState::Healthy => return Ok(()),
            EjectionState::HalfOpen => half_open.push(Arc::clone(choice)),
            EjectionState::Ejected => {}
        }
    }
    Err(Unhealthy::NoEndpoint { half_open })
}
