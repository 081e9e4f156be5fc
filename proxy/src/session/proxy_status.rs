//! Why a stream did not reach an application, and whether its connection can be retried.
//!
//! The called proxy sends the reason in the Proxy-Status header (RFC 9209). Each error type used here means that no byte of
//! the client was written to an application. An unknown response counts as possibly processed.
//! During a handshake, the called proxy sends the same reasons as TLS alerts.

use crate::balance::retry::{FailureCause, ReplayState};
use crate::tls;
use http::{HeaderMap, HeaderValue, StatusCode};
use rustls::AlertDescription;
use std::fmt;
use std::io;

const PROXY_STATUS: &str = "proxy-status";

/// Why the called proxy refuses a stream or a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamRefusal {
    /// No application is ready, or accepts the connection.
    Application,
    /// The caller is not authorized.
    Denied,
    /// The called proxy does not serve the requested service.
    Unknown,
    /// The called proxy's connection limit is reached.
    Full,
    /// The proxy does not support this kind of request.
    Request,
}

impl StreamRefusal {
    const ALL: [StreamRefusal; 5] = [
        StreamRefusal::Application,
        StreamRefusal::Denied,
        StreamRefusal::Unknown,
        StreamRefusal::Full,
        StreamRefusal::Request,
    ];

    /// The refusal that an error stands for, whether it came as a response or as a TLS alert; `None` for other errors.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        if let Some(UnacceptedStream::Refused { why, .. }) = UnacceptedStream::of(error) {
            return Some(why);
        }
        match tls::alert_of(error)? {
            AlertDescription::InternalError => Some(StreamRefusal::Application),
            AlertDescription::UnrecognisedName => Some(StreamRefusal::Unknown),
            // rustls sends `certificate_unknown` if the verifier rejects an identity. An expired or untrusted certificate has
            // an alert of its own.
            AlertDescription::CertificateUnknown | AlertDescription::AccessDenied => {
                Some(StreamRefusal::Denied)
            }
            _ => None,
        }
    }

    /// The HTTP status code and header value that encode this refusal.
    fn status_and_header(self) -> (StatusCode, &'static str) {
        match self {
            StreamRefusal::Application => {
                (StatusCode::SERVICE_UNAVAILABLE, "sealane; error=destination_unavailable")
            }
            StreamRefusal::Denied => (StatusCode::FORBIDDEN, "sealane; error=http_request_denied"),
            StreamRefusal::Unknown => {
                (StatusCode::INTERNAL_SERVER_ERROR, "sealane; error=destination_not_found")
            }
            StreamRefusal::Full => {
                (StatusCode::SERVICE_UNAVAILABLE, "sealane; error=connection_limit_reached")
            }
            StreamRefusal::Request => (StatusCode::BAD_REQUEST, "sealane; error=http_request_error"),
        }
    }

    /// The HTTP response for this refusal.
    pub(crate) fn response(self) -> http::Response<()> {
        let (status, value) = self.status_and_header();
        let mut answer = http::Response::new(());
        *answer.status_mut() = status;
        answer.headers_mut().insert(PROXY_STATUS, HeaderValue::from_static(value));
        answer
    }

    /// Parses a refusal from response headers; `None` if there is no known one.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(PROXY_STATUS)?.to_str().ok()?;
        StreamRefusal::ALL.into_iter().find(|refusal| refusal.status_and_header().1 == value)
    }
}

impl fmt::Display for StreamRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StreamRefusal::Application => "the application is not ready, or accepts no connections on its port",
            StreamRefusal::Denied => "this caller is not authorized: an AccessPolicy refuses it, the service is not exported to its cluster, or its cluster's identity grant lacks its namespace",
            StreamRefusal::Unknown => "it does not serve this service or endpoint",
            StreamRefusal::Full => "its connection limit is reached",
            StreamRefusal::Request => "it does not support this kind of request",
        })
    }
}

/// How a stream ended before an application accepted it, as far as this side knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnacceptedStream {
    /// The called proxy refused the stream.
    #[error("the remote proxy refused the connection: {why}")]
    Refused {
        /// Why the called proxy refused the stream.
        why: StreamRefusal,
        /// Whether the peer had accepted other streams on this session before it refused this one.
        was_confirmed: bool,
    },
    /// The session ended before the called proxy processed the stream.
    #[error("the session ended before the proxy at the other end accepted the connection")]
    NotProcessed {
        /// Whether the peer had accepted other streams on this session before the session ended.
        was_confirmed: bool,
    },
    /// There was no response, so the stream may have been processed.
    #[error("the remote proxy did not respond")]
    Unanswered {
        /// Whether the peer had accepted other streams on this session before this one got no response.
        was_confirmed: bool,
    },
}

impl UnacceptedStream {
    /// Extracts an `UnacceptedStream` from a relay's I/O error, if it holds one.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<UnacceptedStream>().copied()
    }

    /// Classifies the failure for the retry decision. If the session carried other streams before, it may just have closed,
    /// or only its own endpoint may have failed. So a new session is tried, which reaches another endpoint or is refused in
    /// its handshake. A session that never carried a stream counts as a failed handshake.
    pub(crate) fn failure_cause(self, replay: ReplayState) -> FailureCause {
        match self {
            UnacceptedStream::Refused { was_confirmed: true, .. }
            | UnacceptedStream::NotProcessed { was_confirmed: true } => FailureCause::SessionClosed,
            UnacceptedStream::Refused { .. } | UnacceptedStream::NotProcessed { .. } => {
                FailureCause::CertRejected
            }
            UnacceptedStream::Unanswered { was_confirmed: true } if replay == ReplayState::NothingRead => {
                FailureCause::SessionClosed
            }
            UnacceptedStream::Unanswered { .. } => FailureCause::Peer,
        }
    }
}

impl From<UnacceptedStream> for io::Error {
    fn from(ending: UnacceptedStream) -> Self {
        io::Error::other(ending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::retry::{RetryDecision, decide_retry};

    #[test]
    fn refusals_round_trip_and_unknown_ones_are_ignored() {
        for refusal in StreamRefusal::ALL {
            let answer = refusal.response();
            assert!(!answer.status().is_success());
            assert_eq!(StreamRefusal::read(answer.headers()), Some(refusal));
        }
        let read = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(PROXY_STATUS, HeaderValue::from_static(value));
            StreamRefusal::read(&headers)
        };
        assert_eq!(read("sealane; error=connection_terminated"), None);
        assert_eq!(read("other; error=destination_unavailable"), None);
        assert_eq!(StreamRefusal::read(&HeaderMap::new()), None);
    }

    #[test]
    fn alerts_map_to_refusals_unless_a_certificate_is_at_fault() {
        use AlertDescription as A;
        for (alert, expected) in [
            (A::InternalError, Some(StreamRefusal::Application)),
            (A::UnrecognisedName, Some(StreamRefusal::Unknown)),
            (A::CertificateUnknown, Some(StreamRefusal::Denied)),
            (A::CertificateExpired, None),
            (A::UnknownCA, None),
        ] {
            assert_eq!(StreamRefusal::of(&io::Error::other(rustls::Error::AlertReceived(alert))), expected);
        }
    }

    #[test]
    fn only_unprocessed_streams_are_retried() {
        use ReplayState::{Buffered, NothingRead, Unreplayable};
        use RetryDecision::{EjectAndFail, EjectAndRetry, Fail, RetrySameEndpoint};
        let refused =
            |was_confirmed| UnacceptedStream::Refused { why: StreamRefusal::Application, was_confirmed };
        for (ending, expected) in [
            (refused(true), [RetrySameEndpoint, RetrySameEndpoint, Fail]),
            (refused(false), [EjectAndRetry, EjectAndRetry, EjectAndFail]),
            (
                UnacceptedStream::NotProcessed { was_confirmed: true },
                [RetrySameEndpoint, RetrySameEndpoint, Fail],
            ),
            (
                UnacceptedStream::NotProcessed { was_confirmed: false },
                [EjectAndRetry, EjectAndRetry, EjectAndFail],
            ),
            (UnacceptedStream::Unanswered { was_confirmed: true }, [RetrySameEndpoint, Fail, Fail]),
            (UnacceptedStream::Unanswered { was_confirmed: false }, [EjectAndRetry, Fail, Fail]),
        ] {
            let judged = [NothingRead, Buffered, Unreplayable]
                .map(|replay| decide_retry(ending.failure_cause(replay), replay));
            assert_eq!(judged, expected, "{ending:?}");
        }
        assert_eq!(UnacceptedStream::of(&refused(true).into()), Some(refused(true)));
        assert_eq!(UnacceptedStream::of(&io::ErrorKind::BrokenPipe.into()), None);
    }
}
