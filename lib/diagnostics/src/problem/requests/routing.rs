//! Corrects the impact of a problem where routes send requests to another backend than the service that callers dial.

use super::index::RequestIndex;
use crate::problem::formatting::{join_nonempty, list};
use crate::problem::{Code, Problem, ProblemSeverity};
use sealane_core::name::ServiceKey;

pub(super) fn adjust_impact(index: &RequestIndex<'_>, problem: &mut Problem) {
    if !problem.affects_traffic() || problem.code == Code::FaultInjected {
        return;
    }
    let dialled = index.services_routed_to(problem.services());
    problem.affected_services.extend(dialled);
    let Some(service) = problem.subject.service() else { return };

    // A lack of endpoints is an error as soon as a connection fails, so none has failed here.
    if problem.code == Code::NoEndpoints && problem.severity == ProblemSeverity::Warning {
        let backends = describe_other_backends(index, service);
        if !backends.is_empty() {
            problem.severity = ProblemSeverity::Notice;
            problem.affects = format!("no request, because routes send its requests to {backends}");
            problem.next_step = format!(
                "start its pods before a route uses them again. `sealane routes {service}` shows the backends"
            );
        }
        return;
    }
    let mut parents = index.services_routed_to(std::iter::once(service));
    parents.remove(service);
    if !parents.is_empty() {
        let routed = format!("routes send requests for {} to {service}", list(parents));
        problem.affects = join_nonempty([std::mem::take(&mut problem.affects), routed]);
    }
}

/// Lists the other services that got requests for `dialled`.
fn describe_other_backends(index: &RequestIndex<'_>, dialled: &ServiceKey) -> String {
    let backends = index.backends.values().filter(|backend| {
        backend.service != dialled && backend.flows.iter().any(|one| one.flow.edge.service == *dialled)
    });
    list(backends.map(|backend| backend.service))
}
