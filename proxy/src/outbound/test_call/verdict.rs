//! Judges the response to a test request, by the outcome that the balancer and the metrics use.

use crate::config::app_protocol::RequestProtocol;
use crate::grpc_health::SERVING;
use crate::outbound::test_observer::{StepFailure, TestObservation, TestStep};
use crate::telemetry::requests::GRPC_UNIMPLEMENTED;
use http::StatusCode;
use sealane_balance::outcome::{AttemptRecord, Outcome};
use sealane_core::diagnostics::summary::truncate_text;
use sealane_http::ProxyErrorKind;
use sealane_proto::summary::v1::TestCallFailureReason as Reason;
use sealane_route::policy::GRPC_CODES;

const GRPC_OK: u8 = 0;

/// Describes a response that passes.
pub(super) fn judge(
    protocol: RequestProtocol,
    seen: &TestObservation,
    serving_status: Option<i32>,
) -> Result<String, StepFailure> {
    let AttemptRecord { status, grpc_status, .. } = seen.record;
    let outcome = match seen.record.outcome() {
        // The test client leaves before the end of a long body.
        Outcome::Cancelled => Outcome::of_response(status, grpc_status),
        outcome => outcome,
    };
    let answer = describe(protocol, seen);
    let fail = |reason, message: String| {
        let reason = if outcome == Outcome::Overload { Reason::RateLimited } else { reason };
        Err(StepFailure::new(TestStep::Answer, message).with_reason(reason))
    };
    if let Some(error) = &seen.own_error {
        let is_configured = outcome == Outcome::RefusedByMesh || error.kind() == ProxyErrorKind::Timeout;
        let reason = if is_configured { Reason::CallingProxyError } else { Reason::Other };
        return fail(reason, format!("the calling proxy answered {answer}: {}", error.details()));
    }
    if let Some(error) = &seen.called_proxy_error {
        let reason = if error.is_denial { Reason::CallerDenied } else { Reason::Other };
        return fail(
            reason,
            format!("the called proxy answered {answer}: {}", truncate_text(&error.details)),
        );
    }
    match (outcome, grpc_status) {
        (Outcome::BrokenResponse, _) => fail(Reason::Other, format!("the response broke off after {answer}")),
        (Outcome::Success, _) if seen.reached.is_none() => Ok(format!("{answer}, from the route")),
        (Outcome::Success, Some(GRPC_OK)) if serving_status == Some(SERVING) => {
            Ok(format!("{answer}: the health check reports SERVING"))
        }
        (Outcome::Success, Some(GRPC_OK)) => {
            fail(Reason::Other, "the application's gRPC health check does not report SERVING".to_owned())
        }
        (Outcome::Success, Some(GRPC_UNIMPLEMENTED)) => {
            Ok(format!("{answer}: the application responds, but has no health service"))
        }
        (Outcome::Success, Some(_)) => {
            Ok(format!("{answer}: the application responds, but does not report its health"))
        }
        (Outcome::Success, None) if protocol == RequestProtocol::Grpc => fail(
            Reason::Other,
            format!("the application answered the health check with {answer}, and no gRPC status"),
        ),
        // A client error is no fault of the service, but the user asked whether this path works.
        (Outcome::Success, None) if status < 400 => Ok(answer),
        _ => fail(Reason::Other, format!("the application answered {answer}")),
    }
}

fn describe(protocol: RequestProtocol, seen: &TestObservation) -> String {
    let AttemptRecord { status, grpc_status, .. } = seen.record;
    let version = if protocol == RequestProtocol::Http1 { "HTTP/1.1" } else { "HTTP/2" };
    let phrase = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
    let text = match grpc_status {
        Some(code) => format!("gRPC status {code} {}", GRPC_CODES.get(usize::from(code)).unwrap_or(&"")),
        None => format!("{version} {status} {}", phrase.unwrap_or_default()),
    };
    match seen.retries {
        0 => text.trim_end().to_owned(),
        retries => format!("{} (attempt {})", text.trim_end(), retries + 1),
    }
}
