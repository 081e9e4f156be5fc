//! The name and the status of a span, by OpenTelemetry's semantic conventions for HTTP and gRPC.
//!
//! Invariant: the span of every request with the outcome `failure` is an error.

use super::RequestDetail;
use crate::telemetry::requests::{GRPC_UNIMPLEMENTED, RequestStatus};
use sealane_core::diagnostics::requests::RequestOutcome;
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_route::policy::GRPC_CODES;

/// Stands for a method that is not known, so that span names stay few.
const OTHER_METHOD: &str = "_OTHER";
const KNOWN_METHODS: [&str; 10] =
    ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE", "QUERY"];
const GRPC_OK: u8 = 0;
const GRPC_CANCELLED: u8 = 1;
/// The errors of a server's span: `UNKNOWN`, `DEADLINE_EXCEEDED`, `UNIMPLEMENTED`, `INTERNAL`, `UNAVAILABLE` and `DATA_LOSS`.
const GRPC_SERVER_ERRORS: [u8; 6] = [2, 4, 12, 13, 14, 15];

/// What the conventions derive from a request and its status. The `rpc_` fields are `None` for plain HTTP.
pub(super) struct SpanMeaning<'a> {
    pub(super) name: &'a str,
    pub(super) http_method: &'static str,
    pub(super) rpc_method: Option<&'a str>,
    pub(super) rpc_method_original: Option<&'a str>,
    pub(super) rpc_status: Option<&'static str>,
    /// `None` if the span is no error.
    pub(super) error_type: Option<String>,
}

fn grpc_name(code: u8) -> &'static str {
    GRPC_CODES.get(usize::from(code)).unwrap_or(&"UNKNOWN")
}

/// Whether a text has the form `package.Service/Method`.
fn is_grpc_method(text: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte))
    };
    text.split_once('/').is_some_and(|(service, method)| is_name(service) && is_name(method))
}

impl<'a> SpanMeaning<'a> {
    pub(super) fn of(detail: &'a RequestDetail, side: ConnectionSide, status: RequestStatus) -> Self {
        let (is_client, outcome) = (side == ConnectionSide::Calling, status.class());
        let is_grpc = detail.is_grpc || status.grpc.is_some();
        let grpc =
            status.grpc.or((is_grpc && outcome == RequestOutcome::Cancelled).then_some(GRPC_CANCELLED));
        let grpc_error =
            grpc.filter(|code| if is_client { *code != GRPC_OK } else { GRPC_SERVER_ERRORS.contains(code) });
        let error_type = match (grpc_error, status.http) {
            (Some(code), _) => Some(grpc_name(code).to_owned()),
            (None, 0) => (outcome != RequestOutcome::Cancelled).then(|| "no_response".to_owned()),
            (None, http) => (outcome == RequestOutcome::Failure || http >= if is_client { 400 } else { 500 })
                .then(|| grpc.map_or_else(|| http.to_string(), |code| grpc_name(code).to_owned())),
        };
        let http_method = KNOWN_METHODS.into_iter().find(|known| *known == detail.method);
        let requested = detail.path.strip_prefix('/').filter(|_| is_grpc);
        let rpc_method = requested
            .filter(|method| is_grpc_method(method) && (is_client || grpc != Some(GRPC_UNIMPLEMENTED)));
        SpanMeaning {
            name: if is_grpc { rpc_method.unwrap_or("grpc") } else { http_method.unwrap_or("HTTP") },
            http_method: http_method.unwrap_or(OTHER_METHOD),
            rpc_method: is_grpc.then(|| rpc_method.unwrap_or(OTHER_METHOD)),
            rpc_method_original: requested.filter(|_| rpc_method.is_none()),
            rpc_status: grpc.map(grpc_name),
            error_type,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_balance::outcome::Outcome;

    /// The name and the error type of the client's span, and of the server's.
    fn spans(detail: &RequestDetail, http: u16, grpc: Option<u8>, outcome: Outcome) -> [String; 2] {
        [ConnectionSide::Calling, ConnectionSide::Called].map(|side| {
            let meaning = SpanMeaning::of(detail, side, RequestStatus { http, grpc, outcome });
            format!("{} {}", meaning.name, meaning.error_type.as_deref().unwrap_or("-"))
        })
    }

    #[test]
    fn http_spans_fail_by_side_and_not_by_cancellation() {
        let get = RequestDetail::new(b"GET", b"/a/b", None);
        for (http, outcome, expected) in [
            (200, Outcome::Success, ["GET -", "GET -"]),
            (404, Outcome::Success, ["GET 404", "GET -"]),
            (403, Outcome::RefusedByMesh, ["GET 403", "GET -"]),
            (504, Outcome::Timeout, ["GET 504", "GET 504"]),
            (0, Outcome::BrokenResponse, ["GET no_response", "GET no_response"]),
            (0, Outcome::Cancelled, ["GET -", "GET -"]),
        ] {
            assert_eq!(spans(&get, http, None, outcome), expected, "{http} {outcome:?}");
        }
        let purge = RequestDetail::new(b"PURGE", b"/", None);
        assert_eq!(spans(&purge, 200, None, Outcome::Success), ["HTTP -", "HTTP -"]);
    }

    #[test]
    fn grpc_spans_name_their_method_and_show_the_proxys_own_errors() {
        let call = |path| RequestDetail { is_grpc: true, ..RequestDetail::new(b"POST", path, None) };
        for (grpc, outcome, expected) in [
            (Some(0), Outcome::Success, ["a.B/C -", "a.B/C -"]),
            (Some(4), Outcome::Timeout, ["a.B/C DEADLINE_EXCEEDED", "a.B/C DEADLINE_EXCEEDED"]),
            (Some(7), Outcome::RefusedByMesh, ["a.B/C PERMISSION_DENIED", "a.B/C -"]),
            (Some(12), Outcome::RefusedByMesh, ["a.B/C UNIMPLEMENTED", "grpc UNIMPLEMENTED"]),
            (None, Outcome::Cancelled, ["a.B/C CANCELLED", "a.B/C -"]),
        ] {
            assert_eq!(spans(&call(b"/a.B/C"), 200, grpc, outcome), expected, "{grpc:?} {outcome:?}");
        }
        assert_eq!(spans(&call(b"/users/7/cart"), 200, Some(0), Outcome::Success), ["grpc -", "grpc -"]);
    }
}
