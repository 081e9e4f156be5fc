//! Finds the requests and responses in the bytes of a connection that the proxy relays.
//!
//! Invariant: the observer only reads. It never delays, changes or refuses a byte. If it cannot follow a connection, it ignores
//! the rest of it.

mod fields;
mod http1;
mod http2;
mod outline;
#[cfg(test)]
mod tests;

use crate::budget::{Purpose, Reservation};
use crate::codec::detect::{Detection, detect};
use crate::limits::Limits;
use crate::proxy_status::ProxyStatus;
use http1::Http1Observer;
use http2::Http2Observer;
use sealane_balance::outcome::{AttemptEnd, AttemptRecord};
use sealane_route::matches::RouteRequest;

/// Gets the requests of one connection.
pub trait RequestRecorder {
    /// What the recorder keeps while a request is in flight.
    type Request;

    /// The head of a request has arrived. For HTTP/2, `traceparent` is the only header that it has.
    fn begin(&mut self, request: &impl RouteRequest) -> Self::Request;

    /// The head of the final response has passed, and more will follow. It may be called again for the same response.
    fn begin_response(&mut self, _request: &mut Self::Request) {}

    /// The response is complete, or the request has ended without that.
    fn end(&mut self, request: Self::Request, response: ObservedResponse);
}

/// What was seen of a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedResponse {
    /// Its `end` is `None` if the connection ended first. The observer does not know which side closed it.
    pub record: AttemptRecord,
    /// The details of a proxy's own error response.
    pub proxy_error: Option<String>,
}

impl ObservedResponse {
    fn new(status: u16, grpc_status: Option<u8>, error: Option<ProxyStatus<'_>>) -> Self {
        let sidecar_error = error.and_then(|error| error.outcome(status, grpc_status));
        ObservedResponse {
            record: AttemptRecord { status, grpc_status, sidecar_error, end: None },
            proxy_error: error.and_then(ProxyStatus::details),
        }
    }

    fn with_end(mut self, end: AttemptEnd) -> Self {
        self.record.end = Some(end);
        self
    }
}

/// The bytes of an incomplete head.
#[derive(Default)]
struct HeadBuffer {
    bytes: Vec<u8>,
    reservation: Reservation,
}

impl HeadBuffer {
    /// Appends bytes; `None` beyond the size limit of a head, or the memory budget.
    fn push(&mut self, bytes: &[u8], limits: &Limits) -> Option<()> {
        let length = self.bytes.len() + bytes.len();
        (length <= limits.max_head_bytes && self.reservation.try_cover(length, Purpose::Optional))
            .then(|| self.bytes.extend_from_slice(bytes))
    }
}

/// Observes one connection. Dropping it ends the requests in flight.
pub struct HttpObserver<R: RequestRecorder> {
    state: ObserverState<R::Request>,
    recorder: R,
    limits: Limits,
}

#[allow(clippy::large_enum_variant, reason = "a box would cost each HTTP/1 request a cache miss")]
enum ObserverState<T> {
    Detecting(Vec<u8>),
    Http1(Http1Observer<T>),
    Http2(Box<Http2Observer<T>>),
    Opaque,
}

impl<R: RequestRecorder> HttpObserver<R> {
    /// Creates the observer for a connection on which the client has sent nothing yet.
    pub fn new(recorder: R, limits: Limits) -> Self {
        HttpObserver { state: ObserverState::Detecting(Vec::new()), recorder, limits }
    }

    /// The recorder of this connection.
    pub fn recorder_mut(&mut self) -> &mut R {
        &mut self.recorder
    }

    /// Whether the rest of the connection is ignored.
    pub fn is_done(&self) -> bool {
        matches!(self.state, ObserverState::Opaque)
    }

    /// Whether the head of an HTTP/1 response has passed, and its body is not complete.
    pub fn is_in_http1_response(&self) -> bool {
        matches!(&self.state, ObserverState::Http1(observer) if observer.is_in_response())
    }

    /// Reads the next bytes that the client sent.
    pub fn on_client_bytes(&mut self, bytes: &[u8]) {
        let followed = match &mut self.state {
            ObserverState::Http1(observer) => {
                observer.on_client_bytes(bytes, &mut self.recorder, &self.limits)
            }
            ObserverState::Http2(observer) => {
                observer.on_client_bytes(bytes, &mut self.recorder, &self.limits)
            }
            ObserverState::Opaque => Some(()),
            ObserverState::Detecting(earlier) if earlier.is_empty() => return self.detect(bytes),
            ObserverState::Detecting(earlier) => {
                let all = [earlier, bytes].concat();
                return self.detect(&all);
            }
        };
        if followed.is_none() {
            self.state = ObserverState::Opaque;
        }
    }

    fn detect(&mut self, bytes: &[u8]) {
        self.state = match detect(bytes) {
            Detection::NeedMore => return self.state = ObserverState::Detecting(bytes.to_vec()),
            Detection::Http1 => ObserverState::Http1(Http1Observer::default()),
            Detection::Http2 => ObserverState::Http2(Box::default()),
            Detection::Opaque => ObserverState::Opaque,
        };
        self.on_client_bytes(bytes);
    }

    /// Reads the next bytes that the server sent.
    pub fn on_server_bytes(&mut self, mut bytes: &[u8]) {
        let followed = match &mut self.state {
            ObserverState::Http1(observer) => {
                let followed = observer.on_server_bytes(&mut bytes, &mut self.recorder, &self.limits);
                if let Some(request) = observer.upgraded.take() {
                    self.state = ObserverState::Http2(Box::new(Http2Observer::after_upgrade(request)));
                    return self.on_server_bytes(bytes);
                }
                followed
            }
            ObserverState::Http2(observer) => {
                observer.on_server_bytes(bytes, &mut self.recorder, &self.limits)
            }
            ObserverState::Opaque => Some(()),
            // An HTTP/2 server may send its SETTINGS frame first. Any other greeting is not HTTP.
            ObserverState::Detecting(earlier) if bytes.get(3) == Some(&crate::frame::SETTINGS) => {
                let earlier = std::mem::take(earlier);
                self.state = ObserverState::Http2(Box::default());
                self.on_client_bytes(&earlier);
                return self.on_server_bytes(bytes);
            }
            ObserverState::Detecting(_) => None,
        };
        if followed.is_none() {
            self.state = ObserverState::Opaque;
        }
    }
}

impl<R: RequestRecorder> Drop for HttpObserver<R> {
    fn drop(&mut self) {
        match std::mem::replace(&mut self.state, ObserverState::Opaque) {
            ObserverState::Http1(observer) => observer.close(&mut self.recorder),
            ObserverState::Http2(observer) => observer.close(&mut self.recorder),
            ObserverState::Detecting(_) | ObserverState::Opaque => {}
        }
    }
}

/// Observes any bytes, for the fuzz target in `tests/fuzz`. A byte of 0xff changes the direction.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    struct Discard;
    impl RequestRecorder for Discard {
        type Request = ();
        fn begin(&mut self, request: &impl RouteRequest) {
            assert!(request.target().starts_with(request.path()));
        }
        fn end(&mut self, (): (), _: ObservedResponse) {}
    }
    for start in [&b""[..], crate::codec::detect::HTTP2_PREFACE] {
        let mut observer = HttpObserver::new(Discard, Limits::default());
        observer.on_client_bytes(start);
        for (at, part) in bytes.split(|byte| *byte == 0xff).enumerate() {
            if at % 2 == 0 { observer.on_client_bytes(part) } else { observer.on_server_bytes(part) }
        }
    }
}
