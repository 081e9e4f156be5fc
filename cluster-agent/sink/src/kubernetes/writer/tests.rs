use super::super::api::McsApiVersions;
use super::super::events::EventRateLimiter;
use super::*;
use crate::kubernetes::cache::object::OwnedFieldsDigest;
use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use serde_json::json;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

#[test]
fn quota_and_webhook_reject_one_effect_and_throttling_stops_all() {
    let answer = |code, message: &str| Status { code, message: message.to_owned(), ..Status::default() };
    let judged = |status: Status| (is_refusal(&status), flow_after(Some(&status)));
    assert_eq!(judged(answer(403, "exceeded quota: small")), (true, EffectFlow::Failed));
    assert_eq!(judged(answer(422, "endpoints: Too many")), (true, EffectFlow::Failed));
    assert_eq!(judged(answer(500, "failed calling webhook \"guard\"")), (true, EffectFlow::Failed));
    assert_eq!(
        judged(answer(500, ".endpoints[0].hints.forNodes: field not declared in schema")),
        (true, EffectFlow::Failed)
    );
    assert_eq!(judged(answer(409, "already exists")), (false, EffectFlow::Failed));
    let unready = "spec.clusterIPs: Invalid value: [\"10.96.0.1\"]: failed to allocate IP 10.96.0.1: allocator not ready";
    assert_eq!(judged(answer(422, unready)), (false, EffectFlow::Abort));
    assert_eq!(judged(answer(429, "too many requests")), (false, EffectFlow::Abort));
    assert_eq!(judged(answer(500, "etcdserver: leader changed")), (false, EffectFlow::Abort));
    assert_eq!(judged(answer(503, "unavailable")), (false, EffectFlow::Abort));
    assert_eq!(flow_after(None), EffectFlow::Abort);
}

/// An API server that rejects the creation of every slice, and records its requests.
fn quota(requests: &Arc<Mutex<Vec<String>>>) -> Client {
    let requests = requests.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
        let name = path.split("/shop/").last().unwrap_or_default().to_owned();
        requests.lock().unwrap().push(format!("{method} {name}"));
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

fn key(kind: SinkKind, object: &str) -> ObjectKey {
    ObjectKey { kind, namespace: "shop".parse().unwrap(), name: object.to_owned() }
}

fn apply(key: ObjectKey, part: ObjectPart, resource_version: Option<&str>) -> SinkEffect {
    let body = json!({ "metadata": { "name": key.name, "namespace": "shop" } });
    let digest = OwnedFieldsDigest::of(key.kind, part, &body);
    let (content, resource_version, force) = (digest, resource_version.map(str::to_owned), false);
    SinkEffect::Apply(ApplyRequest {
        key,
        part,
        body,
        digest,
        content,
        resource_version,
        force,
        claims_fields: false,
    })
}

#[tokio::test]
async fn rejected_effect_skips_only_its_dependents() {
    let requests = Arc::default();
    let resources =
        SinkApiResources::new(quota(&requests), McsApiVersions { imports: "v1beta1", exports: "v1beta1" });
    let recorder = SinkEventRecorder::new(
        resources.clone(),
        "replica",
        Arc::new(Mutex::new(EventRateLimiter::new(Instant::now()))),
    );
    let writer = SinkEffectExecutor { resources, recorder, leadership: Leadership::single_replica() };
    let delete = |name: &str, endpoints_move| SinkEffect::Delete {
        key: key(SinkKind::Slice, name),
        uid: "u".to_owned(),
        version: "1".to_owned(),
        endpoints_move,
    };
    let effects = vec![
        apply(key(SinkKind::Slice, "new"), ObjectPart::Main, None),
        apply(key(SinkKind::Import, "web"), ObjectPart::Status, Some("7")),
        delete("alive", true),
        delete("dead", false),
    ];
    let done = writer.execute("shop/web".parse().unwrap(), effects).await;
    let expected =
        ["PATCH endpointslices/new", "PATCH serviceimports/web/status", "DELETE endpointslices/dead"];
    assert_eq!(*requests.lock().unwrap(), expected);
    let refused: Vec<String> = done
        .outcomes
        .iter()
        .filter_map(|outcome| match outcome {
            EffectOutcome::Refused { target, error, .. } => Some(format!("{}: {error}", target.0)),
            _ => None,
        })
        .collect();
    assert_eq!(refused, ["EndpointSlice shop/new: exceeded quota: small"]);
}
