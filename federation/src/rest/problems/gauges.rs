//! Computes the values of the federation-wide gauges.

use crate::metrics::Watched;
use crate::rest::service::weigh_service;
use crate::summaries::Collected;
use sealane_core::compute::Computation;
use sealane_core::diagnostics::problem::Problem;
use sealane_core::identity::ServerId;
use sealane_core::state::State;
use std::collections::BTreeMap;

impl Watched {
    pub(crate) fn of(me: ServerId, state: &State, problems: &[Problem], collected: &Collected) -> Self {
        let mut counts = BTreeMap::new();
        for problem in problems {
            *counts.entry((problem.code, problem.severity)).or_insert(0) += 1;
        }
        let (mut conflicts, mut empty) = (BTreeMap::new(), BTreeMap::new());
        let computation = Computation::new(state);
        for service in state.services() {
            let (disagreements, ready) = weigh_service(&computation, &service);
            if disagreements > 0 {
                conflicts.insert(service.clone(), i64::try_from(disagreements).unwrap_or(i64::MAX));
            }
            if ready == 0 {
                empty.insert(service, 1);
            }
        }
        // A server that returned its health is reachable, even if its full report timed out.
        let reachable = collected.servers.iter();
        let reachable =
            reachable.map(|(id, server)| (*id, server.health.is_some() || !collected.silent.contains(id)));
        Watched {
            problems: counts,
            reachable: reachable.collect(),
            own: collected.servers.get(&me).and_then(|server| server.health.clone()),
            conflicts,
            empty,
        }
    }
}
