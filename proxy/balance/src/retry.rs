//! Decides whether a request is sent again: one pure function for both HTTP versions.
//!
//! There are two default retries. A request that reached no application goes to another endpoint, whatever its method. An
//! idempotent request is repeated once if a reused connection ends before any response byte. A route can add its own. All need
//! the request's bytes, which are kept up to a limit. The endpoint selector limits the number of attempts.

mod budget;
mod schedule;

pub use budget::RetryBudget;
pub use schedule::{Pushback, RetryDenial, RetryLimits, RetryRules, RetrySchedule};

/// The result of an attempt that a route may retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryCause {
    /// The head of a final response, with its gRPC status if the head has one.
    Response(u16, Option<u8>),
    /// An idempotent request got no response: it timed out, or its connection or stream broke.
    NoResponse,
    /// No endpoint was ready, or none accepted the request.
    NotDelivered,
}

/// The event after which a retry is considered. Unlike an outcome, it is known before the client gets any of the response.
#[derive(Debug, Clone, Copy)]
pub enum RetryTrigger {
    /// The head of a final response has arrived, and the client has none of it.
    Response {
        /// The HTTP status.
        status: u16,
        /// The gRPC status, if the head has one.
        grpc_status: Option<u8>,
    },
    /// The request provably reached no application.
    Unprocessed,
    /// The request got no connection: no endpoint is left, or the connect failed or timed out.
    NoConnection,
    /// A reused connection ended before any response byte. It may have been closing already.
    ReusedConnectionLost,
    /// The attempt timed out, or its connection or stream broke, before the response.
    NoResponse,
    /// Any other failure: the response is invalid or has begun, or the fault is the client's or the proxy's.
    Aborted,
}

/// What the retry decision needs to know about a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct RetryState {
    /// Whether all bytes sent so far are kept.
    pub is_replayable: bool,
    /// Whether the request's method is idempotent.
    pub is_idempotent: bool,
    /// Whether the request has had its [`RetryAction::Repeat`].
    pub is_repeated: bool,
    /// Whether an HTTP/1 client has closed its side, and so may no longer wait.
    pub has_client_closed: bool,
    /// Whether an HTTP/1 request is bound to one upstream connection.
    pub is_pinned: bool,
}

/// What follows an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryAction {
    /// Send the request again, because no application has seen it.
    Resend,
    /// Use the one default repetition of an idempotent request.
    Repeat,
    /// Retry if the route's retry policy and budget allow it.
    AskPolicy(RetryCause),
    /// The client gets the attempt's result.
    Finish,
}

/// Decides whether a retry is safe, and of which kind it is.
#[must_use]
pub fn decide_request_retry(trigger: RetryTrigger, request: RetryState) -> RetryAction {
    use RetryTrigger::{Aborted, NoConnection, NoResponse, Response, ReusedConnectionLost, Unprocessed};
    match trigger {
        _ if !request.is_replayable => RetryAction::Finish,
        Unprocessed => RetryAction::Resend,
        _ if request.has_client_closed || request.is_pinned => RetryAction::Finish,
        Response { status, grpc_status } => RetryAction::AskPolicy(RetryCause::Response(status, grpc_status)),
        NoConnection => RetryAction::AskPolicy(RetryCause::NotDelivered),
        _ if !request.is_idempotent => RetryAction::Finish,
        ReusedConnectionLost if !request.is_repeated => RetryAction::Repeat,
        ReusedConnectionLost | NoResponse => RetryAction::AskPolicy(RetryCause::NoResponse),
        Aborted => RetryAction::Finish,
    }
}

#[cfg(test)]
mod tests {
    use super::RetryAction::*;
    use super::RetryTrigger::*;
    use super::*;

    #[test]
    fn request_without_a_connection_may_be_retried_whatever_its_method() {
        let post = RetryState { is_replayable: true, ..RetryState::default() };
        assert_eq!(decide_request_retry(NoConnection, post), AskPolicy(RetryCause::NotDelivered));
        assert_eq!(
            decide_request_retry(NoConnection, RetryState { has_client_closed: true, ..post }),
            Finish
        );
    }

    #[test]
    fn request_is_retried_only_if_that_is_safe() {
        let response = Response { status: 503, grpc_status: None };
        let triggers = [Unprocessed, response, ReusedConnectionLost, NoResponse, Aborted];
        let by_status = AskPolicy(RetryCause::Response(503, None));
        let unanswered = AskPolicy(RetryCause::NoResponse);
        let get = RetryState { is_replayable: true, is_idempotent: true, ..RetryState::default() };
        for (request, expected) in [
            (get, [Resend, by_status, Repeat, unanswered, Finish]),
            (RetryState { is_repeated: true, ..get }, [Resend, by_status, unanswered, unanswered, Finish]),
            (RetryState { is_idempotent: false, ..get }, [Resend, by_status, Finish, Finish, Finish]),
            (RetryState { has_client_closed: true, ..get }, [Resend, Finish, Finish, Finish, Finish]),
            (RetryState { is_pinned: true, ..get }, [Resend, Finish, Finish, Finish, Finish]),
            (RetryState { is_replayable: false, ..get }, [Finish; 5]),
        ] {
            assert_eq!(
                triggers.map(|trigger| decide_request_retry(trigger, request)),
                expected,
                "{request:?}"
            );
        }
    }
}
