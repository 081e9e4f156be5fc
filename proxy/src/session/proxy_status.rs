//! Why a stream did not reach an application, and whether its connection can be retried.
//!
//! The called proxy sends the reason in the Proxy-Status header (RFC 9209). Each error type used here means that no byte of
//! the client was written to an application. An unknown response counts as possibly processed.

use crate::balance::retry::{Broke, Taken};
use http::{HeaderMap, HeaderValue, StatusCode};
use std::fmt;
use std::io;

const PROXY_STATUS: &str = "proxy-status";

/// Why the called proxy refuses a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The called application is not responding.
    Application,
    /// The caller is not authorized.
    Denied,
    /// The requested service is not served there.
    Unknown,
    /// Its connection limit is reached.
    Full,
    /// The proxy does not support this kind of request.
    Request,
}

impl Refusal {
    const ALL: [Refusal; 5] =
        [Refusal::Application, Refusal::Denied, Refusal::Unknown, Refusal::Full, Refusal::Request];

    /// The HTTP status code and header value that encode this refusal.
    fn words(self) -> (StatusCode, &'static str) {
        match self {
            Refusal::Application => {
                (StatusCode::SERVICE_UNAVAILABLE, "sealane; error=destination_unavailable")
            }
            Refusal::Denied => (StatusCode::FORBIDDEN, "sealane; error=http_request_denied"),
            Refusal::Unknown => (StatusCode::INTERNAL_SERVER_ERROR, "sealane; error=destination_not_found"),
            Refusal::Full => (StatusCode::SERVICE_UNAVAILABLE, "sealane; error=connection_limit_reached"),
            Refusal::Request => (StatusCode::BAD_REQUEST, "sealane; error=http_request_error"),
        }
    }

    /// The HTTP response for this refusal.
    pub(crate) fn answer(self) -> http::Response<()> {
        let (status, said) = self.words();
        let mut answer = http::Response::new(());
        *answer.status_mut() = status;
        answer.headers_mut().insert(PROXY_STATUS, HeaderValue::from_static(said));
        answer
    }

    /// Parses a refusal from response headers; `None` if there is no known one.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let said = headers.get(PROXY_STATUS)?.to_str().ok()?;
        Refusal::ALL.into_iter().find(|refusal| refusal.words().1 == said)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Application => "its application is not responding",
            Refusal::Denied => "this caller is not authorized",
            Refusal::Unknown => "it does not serve this service, or no longer",
            Refusal::Full => "its connection limit is reached",
            Refusal::Request => "it does not support this kind of request",
        })
    }
}

/// How a stream ended before an application accepted it, as far as this side knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Ending {
    /// The called proxy refused it.
    #[error("the remote proxy refused the connection: {why}")]
    Refused {
        /// The reason.
        why: Refusal,
        /// Whether the session had carried other streams.
        was_proven: bool,
    },
    /// The session ended before the called proxy processed the stream.
    #[error("the session ended before the proxy at the other end accepted the connection")]
    Unbegun {
        /// Whether the session had carried other streams.
        was_proven: bool,
    },
    /// There was no response, so the stream may have been processed.
    #[error("the remote proxy did not respond")]
    Unanswered {
        /// Whether the session had carried other streams.
        was_proven: bool,
    },
}

impl Ending {
    /// Extracts this from a relay's error.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<Ending>().copied()
    }

    /// Classifies the failure for the retry decision. A session that carried other streams may just have closed, or its one
    /// endpoint of several may have failed since. A new session then reaches another endpoint, or is refused in its
    /// handshake. A session that never carried a stream counts as a failed handshake.
    pub(crate) fn broke(self, taken: Taken) -> Broke {
        match self {
            Ending::Refused { was_proven: true, .. } | Ending::Unbegun { was_proven: true } => Broke::Session,
            Ending::Refused { .. } | Ending::Unbegun { .. } => Broke::Refused,
            Ending::Unanswered { was_proven: true } if taken == Taken::Nothing => Broke::Session,
            Ending::Unanswered { .. } => Broke::Peer,
        }
    }
}

impl From<Ending> for io::Error {
    fn from(ending: Ending) -> Self {
        io::Error::other(ending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::retry::{Then, judge};

    #[test]
    fn what_is_said_is_understood_and_nothing_else() {
        for refusal in Refusal::ALL {
            let answer = refusal.answer();
            assert!(!answer.status().is_success());
            assert_eq!(Refusal::read(answer.headers()), Some(refusal));
        }
        let read = |said: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(PROXY_STATUS, HeaderValue::from_static(said));
            Refusal::read(&headers)
        };
        assert_eq!(read("sealane; error=connection_terminated"), None);
        assert_eq!(read("other; error=destination_unavailable"), None);
        assert_eq!(Refusal::read(&HeaderMap::new()), None);
    }

    #[test]
    fn only_what_no_application_heard_is_said_again() {
        use Taken::{Kept, Lost, Nothing};
        use Then::{Again, Blamed, Elsewhere, Over};
        let refused = |was_proven| Ending::Refused { why: Refusal::Application, was_proven };
        for (ending, expected) in [
            (refused(true), [Again, Again, Over]),
            (refused(false), [Elsewhere, Elsewhere, Blamed]),
            (Ending::Unbegun { was_proven: true }, [Again, Again, Over]),
            (Ending::Unbegun { was_proven: false }, [Elsewhere, Elsewhere, Blamed]),
            (Ending::Unanswered { was_proven: true }, [Again, Over, Over]),
            (Ending::Unanswered { was_proven: false }, [Elsewhere, Over, Over]),
        ] {
            let judged = [Nothing, Kept, Lost].map(|taken| judge(ending.broke(taken), taken));
            assert_eq!(judged, expected, "{ending:?}");
        }
        assert_eq!(Ending::of(&refused(true).into()), Some(refused(true)));
        assert_eq!(Ending::of(&io::ErrorKind::BrokenPipe.into()), None);
    }
}
