//! A mock API server that has one object of each kind, and can fail for some kinds.

use http::{Request, Response};
use hyper::body::{Body as HttpBody, Bytes, Frame};
use kube::Client;
use kube::client::Body;
use sealane_core::kind::Kind;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// The delay that a 429 asks for. It exceeds the source's own backoff.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(11);

/// How the requests for a kind differ from normal ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Forbidden,
    TooManyRequests,
    InternalError,
    Timeout,
    /// No watch tells of the deleted objects.
    DeletedCrd,
    NoObjects,
}

#[derive(Clone, Default)]
pub(super) struct MockApiServer(Arc<Mutex<MockState>>);

#[derive(Default)]
struct MockState {
    faults: BTreeMap<Kind, Fault>,
    /// When each request was answered with 429.
    rate_limited: Vec<Instant>,
}

/// A whole response, or a watch without events that the client's idle timeout ends.
enum MockBody {
    Whole(Option<Bytes>),
    IdleWatch,
}

impl HttpBody for MockBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            MockBody::Whole(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            MockBody::IdleWatch => Poll::Pending,
        }
    }
}

impl MockApiServer {
    pub(super) fn set(&self, kind: Kind, fault: Option<Fault>) {
        let faults = &mut self.0.lock().unwrap().faults;
        faults.remove(&kind);
        faults.extend(fault.map(|fault| (kind, fault)));
    }

    /// The shortest time between two requests that got 429.
    pub(super) fn shortest_retry(&self) -> Option<Duration> {
        self.0.lock().unwrap().rate_limited.windows(2).map(|pair| pair[1] - pair[0]).min()
    }

    pub(super) fn client(&self) -> Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let response = server.0.lock().unwrap().respond(&request);
            async move {
                match response {
                    Some(response) => Ok::<_, Infallible>(response),
                    None => std::future::pending().await,
                }
            }
        });
        Client::new(service, "shop")
    }
}

impl MockState {
    /// `None` if the server does not respond.
    fn respond(&mut self, request: &Request<Body>) -> Option<Response<MockBody>> {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        let plural = path.rsplit('/').next();
        let Some(kind) = Kind::ALL.into_iter().find(|kind| Some(kind.plural()) == plural) else {
            return Some(response(200, self.discovery(path).to_string()));
        };
        let status = |code| response(code, json!({"code": code, "message": "no"}).to_string());
        let list = |items: Vec<Value>| {
            response(200, json!({"metadata": {"resourceVersion": "5"}, "items": items}).to_string())
        };
        Some(match self.faults.get(&kind) {
            Some(Fault::Forbidden) => status(403),
            Some(Fault::InternalError) => status(500),
            Some(Fault::DeletedCrd) => response(404, "404 page not found".to_owned()),
            Some(Fault::Timeout) => return None,
            Some(Fault::TooManyRequests) => {
                self.rate_limited.push(Instant::now());
                let mut response = response(429, "Too many requests, please try again later.".to_owned());
                response.headers_mut().insert("retry-after", RETRY_AFTER.as_secs().into());
                response
            }
            _ if query.contains("sendInitialEvents") => status(422),
            _ if query.contains("watch=true") => Response::new(MockBody::IdleWatch),
            Some(Fault::NoObjects) => list(Vec::new()),
            None => list(vec![object(kind)]),
        })
    }

    fn discovery(&self, path: &str) -> Value {
        let is_served = |kind: &Kind| {
            kind.is_custom()
                && path.contains(kind.group())
                && self.faults.get(kind) != Some(&Fault::DeletedCrd)
        };
        let resource = |kind: Kind| json!({"name": kind.plural(), "singularName": "", "kind": kind.name(), "namespaced": true, "verbs": []});
        let resources: Vec<Value> = Kind::ALL.into_iter().filter(is_served).map(resource).collect();
        json!({"groupVersion": path.trim_start_matches("/apis/"), "resources": resources})
    }
}

fn response(code: u16, body: String) -> Response<MockBody> {
    Response::builder().status(code).body(MockBody::Whole(Some(body.into()))).unwrap()
}

/// An object that the agent indexes.
fn object(kind: Kind) -> Value {
    let service = json!([{"group": "", "kind": "Service", "name": "web"}]);
    let mut object = match kind {
        Kind::Service => json!({"spec": {"clusterIP": "10.96.0.5", "ports": [{"port": 80}]}}),
        Kind::EndpointSlice => json!({"addressType": "IPv4", "endpoints": []}),
        Kind::Pod => json!({"status": {"phase": "Running", "podIP": "10.1.0.5"}}),
        Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute => {
            json!({"spec": {"parentRefs": service}})
        }
        Kind::TrafficPolicy | Kind::BackendTlsPolicy => json!({"spec": {"targetRefs": service}}),
        Kind::ReferenceGrant => json!({"spec": {"from": [], "to": []}}),
        Kind::Secret => json!({"type": "kubernetes.io/tls", "data": {}}),
        Kind::ConfigMap => json!({"data": {"ca.crt": ""}}),
        _ => json!({"spec": {}}),
    };
    object["metadata"] = json!({
        "name": "web", "namespace": kind.is_namespaced().then_some("shop"), "resourceVersion": "5",
        "labels": {"kubernetes.io/service-name": "web"},
    });
    object
}
