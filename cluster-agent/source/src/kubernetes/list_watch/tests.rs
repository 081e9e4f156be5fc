use super::*;
use crate::kubernetes::partial_object;
use futures::StreamExt;
use http::{Request as HttpRequest, Response};
use kube::client::Body;
use sealane_core::kind::Kind;
use std::convert::Infallible;

/// An empty API server that paginates lists, and gives watches this response or none.
fn server(watched: Option<(u16, serde_json::Value)>) -> Client {
    let service = tower::service_fn(move |request: HttpRequest<Body>| {
        let query = request.uri().query().unwrap_or_default();
        let query_flags = (query.contains("watch=true"), query.contains("sendInitialEvents=true"));
        let watched = watched.clone();
        async move {
            let (code, body) = match (query_flags, watched) {
                ((true, true), _) => (422, serde_json::json!({"code": 422, "message": "no"})),
                ((true, false), Some(answer)) => answer,
                ((true, false), None) => std::future::pending().await,
                _ => (200, serde_json::json!({"metadata": {"resourceVersion": "5"}, "items": []})),
            };
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        }
    });
    Client::new(service, "shop")
}

#[tokio::test(start_paused = true)]
async fn optional_missing_kind_is_skipped_and_retried() {
    let service = tower::service_fn(|_: HttpRequest<Body>| async {
        let body = Body::from(b"404 page not found".to_vec());
        Ok::<_, Infallible>(Response::builder().status(404).body(body).unwrap())
    });
    let (_restored, receiver) = watch::channel(0);
    let mut stream =
        Box::pin(follow::<partial_object::SlimAccessPolicy>(Client::new(service, "shop"), receiver));
    for _ in 0..2 {
        assert!(matches!(
            stream.next().await,
            Some((Collection { kind: Kind::AccessPolicy, .. }, ListWatchEvent::NotServed))
        ));
    }
}

#[tokio::test]
async fn egress_policies_count_as_forbidden_only_if_their_crd_exists() {
    for (plural, exists) in [("accesspolicies", false), ("egresspolicies", true)] {
        let service = tower::service_fn(move |request: HttpRequest<Body>| async move {
            let resource = serde_json::json!({
                "name": plural, "singularName": "", "kind": "", "namespaced": true, "verbs": ["list"],
            });
            let (code, body) = if request.uri().path().ends_with("/egresspolicies") {
                (
                    403,
                    serde_json::json!({"status": "Failure", "code": 403, "reason": "Forbidden", "message": "no"}),
                )
            } else {
                (200, serde_json::json!({"groupVersion": "sealane.dev/v1alpha1", "resources": [resource]}))
            };
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        });
        let (_restored, receiver) = watch::channel(0);
        let mut stream =
            Box::pin(follow::<partial_object::SlimEgressPolicy>(Client::new(service, "shop"), receiver));
        match (stream.next().await.unwrap().1, exists) {
            (ListWatchEvent::Forbidden, true) | (ListWatchEvent::NotServed, false) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn kind_missing_from_discovery_is_listed_if_served() {
    let service = tower::service_fn(|request: HttpRequest<Body>| async move {
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let (code, body) = match (request.uri().path().ends_with("/accesspolicies"), is_watch) {
            (true, false) => (200, serde_json::json!({"metadata": {"resourceVersion": "5"}, "items": []})),
            (true, true) => (422, serde_json::json!({"code": 422, "message": "no"})),
            (false, _) => (404, serde_json::json!({"code": 404, "message": "no"})),
        };
        let body = Body::from(body.to_string().into_bytes());
        Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
    });
    let (_restored, receiver) = watch::channel(0);
    let mut stream =
        Box::pin(follow::<partial_object::SlimAccessPolicy>(Client::new(service, "shop"), receiver));
    loop {
        match stream.next().await {
            Some((Collection { kind: Kind::AccessPolicy, .. }, ListWatchEvent::Listed)) => return,
            Some((Collection { kind: Kind::AccessPolicy, .. }, ListWatchEvent::ListStarted)) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn kind_is_relisted_after_api_server_restore() {
    let (restored, receiver) = watch::channel(0);
    let mut stream = Box::pin(follow::<partial_object::SlimService>(server(None), receiver));
    for _ in 0..3 {
        while !matches!(
            stream.next().await,
            Some((Collection { kind: Kind::Service, .. }, ListWatchEvent::Listed))
        ) {}
        restored.send_modify(|times| *times += 1);
    }
}

/// The API server has compacted the watch's resource version, and reports 410 either as the response status or as a
/// watch event.
#[tokio::test(start_paused = true)]
async fn kind_is_relisted_after_watch_expiry() {
    let expired = serde_json::json!({
        "kind": "Status", "status": "Failure", "code": 410, "reason": "Expired", "message": "too old resource version: 5",
    });
    let event = serde_json::json!({"type": "ERROR", "object": expired});
    for answer in [(410, expired), (200, event)] {
        let (_restored, receiver) = watch::channel(0);
        let mut stream =
            Box::pin(follow::<partial_object::SlimService>(server(Some(answer.clone())), receiver));
        let lists = async {
            let mut lists = 0;
            while lists < 3 {
                match stream.next().await {
                    Some((_, ListWatchEvent::Listed)) => lists += 1,
                    Some((_, ListWatchEvent::ListStarted | ListWatchEvent::Resumed)) => {}
                    other => panic!("{answer:?}: nobody need know of it: {other:?}"),
                }
            }
        };
        timeout(Duration::from_secs(20), lists).await.expect("it is listed again and again");
    }
}
