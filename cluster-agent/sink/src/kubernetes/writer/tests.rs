use super::super::api::Versions;
use super::super::events::Limiter;
use super::*;
use crate::kubernetes::cache::object::Digest;
use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use serde_json::json;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

#[test]
fn a_quota_and_a_webhook_refuse_one_step_and_a_busy_api_server_all_of_them() {
    let answer = |code, message: &str| Status { code, message: message.to_owned(), ..Status::default() };
    let judged = |status: Status| (is_refusal(&status), went(Some(&status)));
    assert_eq!(judged(answer(403, "exceeded quota: small")), (true, Went::Badly));
    assert_eq!(judged(answer(422, "endpoints: Too many")), (true, Went::Badly));
    assert_eq!(judged(answer(500, "failed calling webhook \"guard\"")), (true, Went::Badly));
    assert_eq!(
        judged(answer(500, ".endpoints[0].hints.forNodes: field not declared in schema")),
        (true, Went::Badly)
    );
    assert_eq!(judged(answer(409, "already exists")), (false, Went::Badly));
    let unready = "spec.clusterIPs: Invalid value: [\"10.96.0.1\"]: failed to allocate IP 10.96.0.1: allocator not ready";
    assert_eq!(judged(answer(422, unready)), (false, Went::Nowhere));
    assert_eq!(judged(answer(429, "too many requests")), (false, Went::Nowhere));
    assert_eq!(judged(answer(500, "etcdserver: leader changed")), (false, Went::Nowhere));
    assert_eq!(judged(answer(503, "unavailable")), (false, Went::Nowhere));
    assert_eq!(went(None), Went::Nowhere);
}

/// An API server that rejects the creation of every slice, and records its requests.
fn quota(asked: &Arc<Mutex<Vec<String>>>) -> Client {
    let asked = asked.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
        let name = path.split("/shop/").last().unwrap_or_default().to_owned();
        asked.lock().unwrap().push(format!("{method} {name}"));
        let (code, body) = match method.as_str() {
            "PATCH" if name.starts_with("endpointslices") => {
                let message = "exceeded quota: small";
                (403, json!({ "kind": "Status", "status": "Failure", "message": message, "code": 403 }))
            }
            _ => {
                let metadata =
                    json!({ "name": "web", "namespace": "shop", "uid": "u", "resourceVersion": "8" });
                (200, json!({ "apiVersion": "v1", "kind": "Any", "metadata": metadata }))
            }
        };
        let answer = Response::builder().status(code).body(Body::from(body.to_string().into_bytes()));
        async move { Ok::<_, Infallible>(answer.unwrap()) }
    });
    Client::new(service, "shop")
}

fn key(kind: Kind, object: &str) -> ObjectKey {
    ObjectKey { kind, namespace: "shop".parse().unwrap(), name: object.to_owned() }
}

fn apply(key: ObjectKey, part: Part, over: Option<&str>) -> Effect {
    let body = json!({ "metadata": { "name": key.name, "namespace": "shop" } });
    let digest = Digest::of(key.kind, part, &body);
    let (content, over, force) = (digest, over.map(str::to_owned), false);
    Effect::Apply(Apply { key, part, body, digest, content, over, force, claims: false })
}

#[tokio::test]
async fn a_refused_step_keeps_back_only_what_depends_on_it() {
    let asked = Arc::default();
    let resources = Resources::new(quota(&asked), Versions { imports: "v1beta1", exports: "v1beta1" });
    let teller =
        Teller::new(resources.clone(), "replica", Arc::new(Mutex::new(Limiter::new(Instant::now()))));
    let writer = Writer { resources, teller, leadership: Leadership::alone() };
    let delete = |name: &str, moves| Effect::Delete {
        key: key(Kind::Slice, name),
        uid: "u".to_owned(),
        version: "1".to_owned(),
        moves,
    };
    let effects = vec![
        apply(key(Kind::Slice, "new"), Part::Main, None),
        apply(key(Kind::Import, "web"), Part::Status, Some("7")),
        delete("alive", true),
        delete("dead", false),
    ];
    let done = writer.work("shop/web".parse().unwrap(), effects).await;
    let expected =
        ["PATCH endpointslices/new", "PATCH serviceimports/web/status", "DELETE endpointslices/dead"];
    assert_eq!(*asked.lock().unwrap(), expected);
    let refused: Vec<String> = done
        .outcomes
        .iter()
        .filter_map(|outcome| match outcome {
            Outcome::Refused { target, error, .. } => Some(format!("{}: {error}", target.0)),
            _ => None,
        })
        .collect();
    assert_eq!(refused, ["EndpointSlice shop/new: exceeded quota: small"]);
}
