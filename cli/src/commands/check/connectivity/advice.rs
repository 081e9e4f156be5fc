//! What to do about the failed step of a test call.

use super::failure::{TestCallFailure, TestCallStep, called_cluster};
use sealane_api::ask::{Hop, TestCallFailureReason};
use sealane_api::{AgentMessage, Cause, ForeignObject};
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind};
use sealane_diagnostics::problem::Code;

/// The advice for a failed call to a ForeignService.
pub(super) fn foreign_advice(failure: TestCallFailure<'_>, foreign: &[ForeignObject]) -> Option<String> {
    foreign.iter().find(|object| object.kind == ForeignKind::Service.as_str())?;
    let mut unusable = foreign.iter().filter(|object| {
        [ForeignHealth::Untrusted, ForeignHealth::NotAccepted]
            .iter()
            .any(|health| object.state == health.as_str())
    });
    Some(match unusable.next_back() {
        Some(ForeignObject { kind, name, message, .. }) => format!("{kind} {name}: {message}"),
        None if failure.step == TestCallStep::Connection => "check the ForeignMesh's gateways, or without any the ForeignService's host".to_owned(),
        None => "check the ForeignService's host and identities, the ForeignMesh's dialect, and that the other mesh trusts this \
                 cluster (`sealane mesh show`) and admits this caller"
            .to_owned(),
    })
}

/// For a call that was denied, what the called cluster reports about its AccessPolicies.
pub(super) fn denial(failure: TestCallFailure<'_>, access: &[AgentMessage]) -> Option<String> {
    if failure.reason != TestCallFailureReason::CallerDenied {
        return None;
    }
    let (_, cluster) = failure.at.rsplit_once(" in ")?;
    let there = access.iter().filter(|entry| entry.cluster == cluster);
    let messages: Vec<&str> = there.map(|entry| entry.message.as_str()).collect();
    (!messages.is_empty()).then(|| format!("the called cluster denied this caller: {}", messages.join("; ")))
}

/// The advice for the failed step of a test call. If the servers explain why there is no route, returns their explanation.
/// Returns `None` if the call went to an exporter whose failure cause is already known.
pub(super) fn advice(
    failure: TestCallFailure<'_>,
    hops: &[Hop],
    causes: &[Cause],
    no_route_reasons: &[String],
) -> Option<String> {
    if !no_route_reasons.is_empty() && matches!(failure.step, TestCallStep::View | TestCallStep::Endpoint) {
        return Some(no_route_reasons.join(" "));
    }
    let explains = |cause: &Cause| {
        cause.code != Code::CallsFail.as_str() && called_cluster(hops) == Some(&cause.cluster)
    };
    if failure.step != TestCallStep::Name && causes.iter().any(explains) { None } else { hint(failure) }
}

/// The advice for a call that failed at this step.
pub(super) fn hint(failure: TestCallFailure<'_>) -> Option<String> {
    Some(match failure.reason {
        TestCallFailureReason::HandshakeTimeout => format!(
            "the proxy at {} takes connections, but does not answer: check whether the sidecar of that \
             pod, or the gateway, hangs, and restart it",
            failure.at
        ),
        TestCallFailureReason::WrongPeerIdentity => {
            "the proxy that answered has a different identity than the exporter publishes for this pod: \
             compare the Pod's serviceAccountName with the identity of its sidecar, and check whether \
             another pod has this address now"
                .to_owned()
        }
        TestCallFailureReason::CallerDenied if matches!(failure.status, Some(300..=399 | 401)) => {
            "the request reached the called proxy, where an AccessPolicy refused it. A test request has no token and no \
             cookie, so a 401 or a login redirect is expected: use --http with a path that needs no login, or leave it out"
                .to_owned()
        }
        TestCallFailureReason::CallerDenied if failure.step == TestCallStep::Answer => {
            "an AccessPolicy refused the request at the called proxy: `sealane explain` names the policy and the cause".to_owned()
        }
        TestCallFailureReason::CallerDenied => {
            "the called side denied this caller, probably by an AccessPolicy: `sealane explain` names the policy, and the \
             callers that it denied"
                .to_owned()
        }
        TestCallFailureReason::RateLimited => {
            "a rate limit refused the request: that of a TrafficPolicy, or the application's own".to_owned()
        }
        TestCallFailureReason::CallingProxyError => usual_hint(TestCallStep::Route)?.to_owned(),
        TestCallFailureReason::Other if matches!(failure.status, Some(400..=499)) => {
            "the mesh delivered the request, and the application rejected it: check the path of --http".to_owned()
        }
        TestCallFailureReason::Other => usual_hint(failure.step)?.to_owned(),
    })
}

/// The default troubleshooting hint for a failed step of a test call.
fn usual_hint(step: TestCallStep) -> Option<&'static str> {
    Some(match step {
        TestCallStep::Name => {
            "`sealane dns plan --kube-context CONTEXT` shows what the cluster's DNS server lacks, and `sealane explain` why an import \
             has no address. The next steps use no DNS"
        }
        TestCallStep::View => {
            "`sealane explain` says why callers of this cluster have no route to the service"
        }
        TestCallStep::Identity => {
            "the proxy needs a valid certificate: check that its cluster's agent runs, and read the proxy's log"
        }
        TestCallStep::Route => {
            "a route or a TrafficPolicy decided this: `sealane routes` and `sealane policies` show them"
        }
        TestCallStep::Endpoint => {
            "no exporting cluster is available: `sealane explain` lists them with the reasons"
        }
        TestCallStep::Connection => {
            "check that the gateway or pod runs, and that no firewall or NetworkPolicy blocks its port"
        }
        TestCallStep::Encryption => {
            "check that a proxy of that cluster runs at this address, and that nothing in between terminates TLS. If a \
             certificate was refused, compare their clocks. After a HandshakeFailure, compare --post-quantum on both sides"
        }
        TestCallStep::Application => {
            "the connection reaches the called cluster: check the application's pods, and the AccessPolicies \
             there"
        }
        TestCallStep::Answer => {
            "the request reaches the application, and fails there: read the application's log"
        }
        TestCallStep::Other => return None,
    })
}
