//! Tracks which of this cluster's gateways are alive. [`run_port_prober`] checks which gateway ports they listen on.
//!
//! With a single agent, liveness comes from the gateways' connections to it. With replicas each sees only some gateways, so
//! it comes from their readiness in the API server. Without information, gateways count as alive.
//!
//! An address is draining when all gateways behind it are. A load balancer's address stays ready during a rolling update.

mod denial_events;
mod external_address;
mod port_probe;
mod probe_schedule;
mod system_pods;

pub use denial_events::keep_telling_refused;
pub use external_address::{Outlook, Outside, follow_outside};
pub use port_probe::{Doorbell, keep_ringing};
pub use system_pods::{Home, Lookout, Ready};

use crate::proxy_api::registry::Proxies;
use sealane_agent_model::gateway_state::{GatewayState, GatewayStates, Living};
use sealane_agent_model::index::Index;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::name::ServiceKey;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

const LOOK: Duration = Duration::from_secs(1);
/// How long a gateway may be absent before it counts as down, also after the agent starts. A gateway that restarts, or
/// reconnects to a restarted agent, is back by then.
const GONE: Duration = Duration::from_secs(30);

/// The source of gateway liveness.
#[derive(Debug, Clone)]
pub enum Witness {
    /// The gateways' connections to this agent.
    Connections(watch::Receiver<BTreeMap<u64, ProxyStatus>>),
    /// The endpoints of the gateways' Service.
    Service(Arc<RwLock<Index>>, ServiceKey),
}

impl Witness {
    /// Uses the proxy connections of an agent without replicas.
    #[must_use]
    pub fn of(proxies: &Proxies) -> Self {
        Witness::Connections(proxies.subscribe())
    }

    /// The current gateway states; `None` if the source knows no gateway at all.
    fn say(&self) -> Option<GatewayStates> {
        match self {
            Witness::Connections(proxies) => {
                let proxies = proxies.borrow();
                let gateways = proxies.values().filter(|proxy| proxy.role == "gateway");
                Some(best_states(gateways.map(|gateway| {
                    let state = if gateway.draining { GatewayState::Draining } else { GatewayState::Ready };
                    (place(&gateway.inbound_address), state)
                })))
            }
            Witness::Service(index, service) => {
                let index = index.read().unwrap_or_else(PoisonError::into_inner);
                let mut slices = index.slices_of(service).peekable();
                slices.peek()?;
                let states = slices.flat_map(|(_, slice)| &slice.endpoints).filter_map(|endpoint| {
                    if index.is_ready(endpoint, index.pod_of(&service.namespace, endpoint)) {
                        return Some((None, GatewayState::Ready));
                    }
                    endpoint.terminating.then_some((None, GatewayState::Draining))
                });
                Some(best_states(states))
            }
        }
    }
}

/// Keeps the best state of each address.
fn best_states(states: impl Iterator<Item = (Option<SocketAddr>, GatewayState)>) -> GatewayStates {
    let mut best = GatewayStates::new();
    for (address, state) in states {
        best.entry(address).and_modify(|known| *known = state.max(*known)).or_insert(state);
    }
    best
}

/// The address that a gateway reports; `None` for a wildcard address.
fn place(inbound_address: &str) -> Option<SocketAddr> {
    inbound_address.parse::<SocketAddr>().ok().filter(|at| !at.ip().is_unspecified())
}

/// The last-seen time and state of each gateway.
#[derive(Debug)]
struct Seen {
    since: Instant,
    last: BTreeMap<Option<SocketAddr>, (Instant, GatewayState)>,
}

impl Seen {
    fn new(now: Instant) -> Self {
        Seen { since: now, last: BTreeMap::new() }
    }

    fn see(&mut self, now: Instant, said: Option<GatewayStates>) -> Living {
        let Some(said) = said else { return Living::default() };
        self.last.extend(said.into_iter().map(|(gateway, state)| (gateway, (now, state))));
        self.last.retain(|_, (seen, _)| now.duration_since(*seen) < GONE);
        Living {
            gateways: self.last.iter().map(|(gateway, (_, state))| (*gateway, *state)).collect(),
            complete: now.duration_since(self.since) >= GONE,
        }
    }
}

/// Publishes gateway liveness until stopped.
pub async fn follow(witness: Witness, living: watch::Sender<Living>, stop: CancellationToken) {
    let mut seen = Seen::new(Instant::now());
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = looks.tick() => {}
        }
        let now = seen.see(Instant::now(), witness.say());
        if watch_ext::tell(&living, now.clone()) {
            tracing::debug!(living = ?now, "gateway liveness changed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use GatewayState::{Down, Draining, Ready};
    use sealane_agent_model::catalog::testing::{endpoint, key, slice};
    use sealane_agent_model::index::{Change, SliceEndpoint};
    use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};

    fn at(address: &str) -> GatewayAddress {
        let at: SocketAddr = address.parse().unwrap();
        GatewayAddress { host: GatewayHost::Ip(at.ip()), port: at.port() }
    }

    #[test]
    fn an_address_answers_where_a_living_gateway_may_be_behind_it() {
        let all = [at("10.0.0.1:15443"), at("10.0.0.2:15443")];
        let answers = |living: &[&str], address: &GatewayAddress| {
            let gateways = living.iter().map(|at| (place(at), Ready)).collect();
            Living { gateways, complete: true }.state_at(address, &all) == Ready
        };
        let outside = at("203.0.113.1:443");
        let table: [(&[&str], &GatewayAddress, bool); 7] = [
            (&[], &all[0], false),
            (&["10.0.0.1:15443"], &all[0], true),
            (&["10.0.0.1:15443"], &all[1], false),
            // The port in --gateway is wrong.
            (&["10.0.0.1:15444"], &all[0], false),
            // Behind a load balancer or NAT.
            (&["0.0.0.0:15443"], &all[0], true),
            (&["10.0.0.9:15443"], &outside, true),
            (&["10.0.0.1:15443"], &outside, false),
        ];
        for (living, address, expected) in table {
            assert_eq!(answers(living, address), expected, "{living:?} {address}");
        }
        assert_eq!(Living::default().state_at(&all[0], &all), Ready);
    }

    #[test]
    fn an_address_is_draining_when_all_gateways_behind_it_are() {
        let all = [at("10.0.0.1:15443"), at("10.0.0.2:15443")];
        let living = |gateways: &[(&str, GatewayState)]| Living {
            gateways: best_states(gateways.iter().map(|(at, state)| (place(at), *state))),
            complete: false,
        };
        let states = |living: Living| all.each_ref().map(|address| living.state_at(address, &all));
        let first = living(&[("10.0.0.1:15443", Draining)]);
        assert_eq!(states(first.with_draining_as_ready()), [Ready, Ready]);
        assert_eq!(states(first), [Draining, Ready]);
        assert_eq!(states(living(&[("0.0.0.0:15443", Ready), ("0.0.0.0:15443", Draining)])), [Ready, Ready]);
        assert_eq!(
            states(living(&[("10.0.0.8:15443", Draining), ("10.0.0.9:15443", Ready)])),
            [Ready, Ready]
        );
        assert_eq!(states(living(&[("0.0.0.0:15443", Draining)])), [Draining, Draining]);
    }

    #[test]
    fn with_replicas_of_the_agent_the_api_server_tells() {
        let index = Arc::new(RwLock::new(Index::default()));
        let witness = Witness::Service(index.clone(), key());
        assert_eq!(witness.say(), None, "it has no such Service");
        let ready = endpoint("10.1.0.1", None);
        let starting = SliceEndpoint { ready: false, ..ready.clone() };
        let lingering = SliceEndpoint { ready: false, terminating: true, ..endpoint("10.1.0.2", None) };
        let table = [
            (vec![ready, lingering.clone()], Some(Ready)),
            (vec![starting.clone(), lingering], Some(Draining)),
            (vec![starting], None),
        ];
        for (endpoints, expected) in table {
            index.write().unwrap().apply(Change::Put(slice(endpoints)));
            assert_eq!(witness.say().unwrap().get(&None).copied(), expected);
        }
    }

    #[test]
    fn a_gateway_is_gone_after_a_while_and_an_agent_that_just_started_does_not_know() {
        let (begun, all) = (Instant::now(), [at("10.0.0.1:15443")]);
        let mut seen = Seen::new(begun);
        let mut see = |after: u64, said: Option<GatewayState>| {
            let said = said.map(|state| (place("10.0.0.1:15443"), state)).into_iter().collect();
            seen.see(begun + Duration::from_secs(after), Some(said)).state_at(&all[0], &all)
        };
        assert_eq!(see(0, None), Ready);
        assert_eq!(see(20, Some(Ready)), Ready);
        assert_eq!(see(49, None), Ready);
        assert_eq!(see(50, None), Down);
        assert_eq!(see(51, Some(Ready)), Ready);
        assert_eq!(see(52, Some(Draining)), Draining);
        assert_eq!(see(200, Some(Draining)), Draining, "a long linger");
        assert_eq!(see(229, None), Draining);
        assert_eq!(see(230, None), Down);
        assert_eq!(seen.see(begun + 10 * GONE, None), Living::default(), "nobody tells");
    }
}
