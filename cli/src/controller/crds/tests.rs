use super::*;
use kube::client::Body;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

#[test]
fn file_must_hold_one_named_crd() {
    let parsed =
        parse_crd("kind: CustomResourceDefinition\nmetadata: {name: a.b}\nspec: {group: b}\n").unwrap();
    assert_eq!((parsed.name.as_str(), &parsed.object["spec"]["group"]), ("a.b", &json!("b")));
    // The CRD gets the chart's labels, and no others.
    let labels = json!({"app.kubernetes.io/name": "sealane-crds", "app.kubernetes.io/part-of": "sealane"});
    assert_eq!(parsed.object["metadata"], json!({"name": "a.b", "labels": labels, "annotations": {}}));
    for bad in ["kind: Service", "kind: CustomResourceDefinition\nmetadata: {}", "a: b: c"] {
        assert!(parse_crd(bad).is_err(), "{bad}");
    }
}

#[test]
fn replace_patch_has_resource_version_and_clears_conversion() {
    let metadata = json!({"name": "a.b", "labels": {"l": "1"}, "annotations": {"a": "1"}});
    let desired = json!({"metadata": metadata, "spec": {"group": "b"}});
    let expected = json!({
        "metadata": {"resourceVersion": "7", "labels": {"l": "1"}, "annotations": {"a": "1"}},
        "spec": {"group": "b", "conversion": null},
    });
    assert_eq!(replace_patch(&desired, Some("7".to_owned())), expected);
}

/// The state of a mock API server with at most one CRD. It refuses writes with another resourceVersion.
type StoredCrd = Arc<Mutex<Option<Value>>>;

fn api_server(stored: &StoredCrd) -> CrdApi {
    let stored = stored.clone();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let stored = stored.clone();
        async move {
            let method = request.method().clone();
            let sent = request.into_body().collect_bytes().await.unwrap();
            let (status, answer) = answer(&method, &sent, &mut stored.lock().unwrap());
            let response = http::Response::builder().status(status);
            Ok::<_, Infallible>(response.body(Body::from(answer.to_string().into_bytes())).unwrap())
        }
    });
    CrdApi::new(Client::new(service, "default"))
}

fn answer(method: &http::Method, sent: &[u8], stored: &mut Option<Value>) -> (u16, Value) {
    let refused = |code: u16| {
        let reason = if code == 404 { "NotFound" } else { "Conflict" };
        let mut status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure"});
        status["code"] = json!(code);
        status["reason"] = json!(reason);
        (code, status)
    };
    let served = json!({"conditions": [{"type": "Established", "status": "True"}]});
    match (method.as_str(), &mut *stored) {
        ("GET", None) => return refused(404),
        ("GET", Some(_)) => {}
        ("POST", None) => {
            let mut made: Value = serde_json::from_slice(sent).unwrap();
            made["metadata"]["resourceVersion"] = json!("1");
            made["status"] = served;
            *stored = Some(made);
        }
        ("PATCH", Some(held)) => {
            let change: Value = serde_json::from_slice(sent).unwrap();
            if change["metadata"]["resourceVersion"] != held["metadata"]["resourceVersion"] {
                return refused(409);
            }
            held["metadata"]["annotations"] = change["metadata"]["annotations"].clone();
            if !change["spec"].is_null() {
                held["spec"] = change["spec"].clone();
            }
        }
        _ => return refused(409),
    }
    (200, stored.clone().unwrap())
}

#[tokio::test]
async fn crd_is_created_replaced_or_left() {
    let text = |release: &str, group: &str| {
        let labels = json!({
            "app.kubernetes.io/name": "sealane-crds", "app.kubernetes.io/part-of": "sealane",
            "multicluster.x-k8s.io/release-version": release,
        });
        let metadata = json!({"name": "a.b", "labels": labels, "annotations": {"kept": release}});
        let kind = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"});
        let mut crd = kind;
        crd["metadata"] = metadata;
        crd["spec"] = json!({"group": group});
        parse_crd(&crd.to_string()).unwrap()
    };
    let stored = StoredCrd::default();
    let definitions = api_server(&stored);
    let found = || {
        let stored = stored.lock().unwrap().clone().unwrap();
        (stored["spec"]["group"].clone(), stored["metadata"]["annotations"]["kept"].clone())
    };
    definitions.install(&text("v0.5.0", "first"), CrdInstallMode::Auto).await.unwrap();
    assert_eq!(found(), (json!("first"), json!("v0.5.0")));
    definitions.install(&text("v0.5.0", "second"), CrdInstallMode::Auto).await.unwrap();
    assert_eq!(found(), (json!("second"), json!("v0.5.0")));
    // The existing CRD is newer, so it is only annotated.
    definitions.install(&text("v0.4.0", "third"), CrdInstallMode::Auto).await.unwrap();
    assert_eq!(found(), (json!("second"), json!("v0.4.0")));
    let refused = definitions.install(&text("v0.4.0", "third"), CrdInstallMode::Always).await.unwrap_err();
    assert!(refused.to_string().contains("would downgrade it"), "{refused}");
}
