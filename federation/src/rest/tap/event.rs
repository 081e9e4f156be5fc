//! Completes and filters the events of a tap, which may come from older agents and proxies.

use sealane_api::CallSide;
use sealane_api::requests::{Outcome, TappedRequest};
use sealane_core::diagnostics::requests::RequestOutcome;
use sealane_core::time::Millis;
use sealane_proto::WireEnum;
use sealane_proto::summary::v1 as pb;
use sealane_trust::clock::rfc3339;

pub(super) fn wire_outcome(outcome: Option<Outcome>) -> pb::RequestOutcome {
    match outcome {
        None => pb::RequestOutcome::Unspecified,
        Some(Outcome::Success) => pb::RequestOutcome::Success,
        Some(Outcome::Failure) => pb::RequestOutcome::Failure,
        Some(Outcome::Refused) => pb::RequestOutcome::Refused,
        Some(Outcome::Cancelled) => pb::RequestOutcome::Cancelled,
    }
}

/// The outcome of an older proxy's event, in which a cancellation looks like a dropped request. Only a proxy's own response has
/// a reason.
fn outcome_by_status(event: &pb::TapEvent) -> pb::RequestOutcome {
    match (event.status, event.grpc_status) {
        (0 | 500.., _) | (_, Some(2 | 4 | 13..=15)) => pb::RequestOutcome::Failure,
        _ if !event.reason.is_empty() => pb::RequestOutcome::Refused,
        (_, Some(12)) => pb::RequestOutcome::Failure,
        _ => pb::RequestOutcome::Success,
    }
}

/// Sets the reporting cluster, which speaks only for its own end, and what the proxy left out.
pub(super) fn complete(reporter: &str, mut event: pb::TapEvent) -> pb::TapEvent {
    if event.outcome() == pb::RequestOutcome::Unspecified {
        event.outcome = outcome_by_status(&event).into();
    }
    match event.side() {
        pb::Side::Called => {
            pb::TapEvent { to_cluster: reporter.to_owned(), endpoint: event.address.clone(), ..event }
        }
        _ => pb::TapEvent { from_cluster: reporter.to_owned(), ..event },
    }
}

/// Applies the filters that older agents and proxies ignore.
pub(super) fn is_wanted(filter: &pb::Tap, event: &pb::TapEvent) -> bool {
    [pb::RequestOutcome::Unspecified, event.outcome()].contains(&filter.outcome())
        && (!filter.audited_only || !event.audit.is_empty())
}

pub(super) fn to_api(event: pb::TapEvent, to_pod: String) -> TappedRequest {
    TappedRequest {
        at: rfc3339(Millis(event.at_ms)),
        side: if event.side() == pb::Side::Called { CallSide::Called } else { CallSide::Calling },
        proxy: event.proxy,
        from_cluster: event.from_cluster,
        from_workload: event.from_workload,
        to_cluster: event.to_cluster,
        backend: event.backend,
        route: event.route,
        address: event.address,
        method: event.method,
        path: event.path,
        grpc_status: event.grpc_status,
        duration_us: event.duration_us,
        retries: event.retries,
        encrypted: event.encrypted,
        reason: event.reason,
        audit: event.audit,
        client: event.client,
        host: event.host,
        status: Some(event.status).filter(|status| *status != 0),
        outcome: RequestOutcome::from_number(event.outcome, "outcome").ok().map(Outcome::from),
        to_pod,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Outcome::{Cancelled, Failure, Refused, Success};

    #[test]
    fn the_server_filters_the_events_of_older_proxies() {
        for (status, reason, reported, expected) in [
            (404, "", None, Success),
            (404, "no rule matches", None, Refused),
            (504, "timeout", None, Failure),
            (0, "", None, Failure),
            (0, "", Some(Cancelled), Cancelled),
        ] {
            let (reason, outcome) = (reason.to_owned(), wire_outcome(reported).into());
            let event = complete("east", pb::TapEvent { status, reason, outcome, ..Default::default() });
            let passing = [Success, Failure, Refused, Cancelled].into_iter().filter(|wanted| {
                is_wanted(
                    &pb::Tap { outcome: wire_outcome(Some(*wanted)).into(), ..Default::default() },
                    &event,
                )
            });
            assert_eq!(Vec::from_iter(passing), [expected]);
            assert!(is_wanted(&pb::Tap::default(), &event));
            assert!(!is_wanted(&pb::Tap { audited_only: true, ..Default::default() }, &event));
        }
    }
}
