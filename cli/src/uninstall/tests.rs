use super::*;
use kube::client::Body;
use serde_json::Value;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

/// The requests to a mock API server, as `VERB name` or `LIST token`.
type Asked = Arc<Mutex<Vec<String>>>;

/// The handler of a mock API server.
type Answer = fn(&http::Request<Body>, &Asked) -> (u16, Value);

fn api_server(asked: Asked, answer: Answer) -> Client {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (status, answer) = answer(&request, &asked);
        let response =
            http::Response::builder().status(status).body(Body::from(answer.to_string().into_bytes()));
        async move { Ok::<_, Infallible>(response.unwrap()) }
    });
    Client::new(service, "default")
}

fn import(name: &str) -> Value {
    let entry = json!({"manager": MANAGER, "operation": "Apply"});
    let labels = json!({"app.kubernetes.io/managed-by": MANAGER});
    json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata",
        "metadata": {"name": name, "namespace": "shop", "uid": name, "labels": labels, "managedFields": [entry]}})
}

/// Four ServiceImports in two pages. The second page's continue token expires once.
fn imports(request: &http::Request<Body>, asked: &Asked) -> (u16, Value) {
    let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
    let mut asked = asked.lock().unwrap();
    if request.method() == http::Method::DELETE {
        asked.push(format!("DELETE {}", path.rsplit('/').next().unwrap()));
        return (200, json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success"}));
    }
    if !path.ends_with("/serviceimports") {
        let resources = json!([{"name": "serviceimports", "singularName": "", "namespaced": true,
            "kind": "ServiceImport", "verbs": []}]);
        return (200, json!({"kind": "APIResourceList", "groupVersion": "x", "resources": resources}));
    }
    assert!(query.contains("limit=500"), "{query}");
    let token = query.split('&').find_map(|pair| pair.strip_prefix("continue=")).unwrap_or_default();
    asked.push(format!("LIST {token}"));
    let (names, next) = match (token, asked.iter().filter(|a| *a == "LIST more").count()) {
        ("", 0) => (["a", "b"], "more"),
        ("", _) => (["c", "d"], "end"),
        ("end", _) => (["e", "f"], ""),
        _ => {
            let status = json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure",
                "message": "The provided continue parameter is too old", "reason": "Expired", "code": 410});
            return (410, status);
        }
    };
    let list = json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList",
        "metadata": {"continue": next}, "items": names.map(import)});
    (200, list)
}

#[tokio::test]
async fn a_page_is_deleted_before_the_next_one_is_asked_for() {
    let asked = Asked::default();
    let cleaner =
        Cleaner { client: api_server(asked.clone(), imports), namespace: "sealane-system".parse().unwrap() };
    let (kind, label) = &LABELLED[0];
    cleaner.delete_labelled(kind, label).await.unwrap();
    let expected = [
        "LIST ",
        "DELETE a",
        "DELETE b",
        "LIST more",
        "LIST ",
        "DELETE c",
        "DELETE d",
        "LIST end",
        "DELETE e",
        "DELETE f",
    ];
    assert_eq!(*asked.lock().unwrap(), expected);
}

/// A mock API server without ServiceExports. Agents wrote the conditions of one of its two AccessPolicies.
fn policies(request: &http::Request<Body>, asked: &Asked) -> (u16, Value) {
    let path = request.uri().path();
    asked.lock().unwrap().push(format!("{} {path}", request.method()));
    if request.method() == http::Method::PATCH {
        return (200, import("judged"));
    }
    if path.ends_with("/accesspolicies") {
        let mut bare = import("bare");
        bare["metadata"]["managedFields"] = json!([]);
        let list = json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": {},
            "items": [import("judged"), bare]});
        return (200, list);
    }
    if path.ends_with("/sealane.dev/v1alpha1") {
        let resources = json!([{"name": "accesspolicies", "singularName": "", "namespaced": true,
            "kind": "AccessPolicy", "verbs": []}]);
        return (200, json!({"kind": "APIResourceList", "groupVersion": "x", "resources": resources}));
    }
    let status = json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure",
        "message": "not found", "reason": "NotFound", "code": 404});
    (404, status)
}

#[tokio::test]
async fn policies_lose_the_conditions_that_agents_gave_them() {
    let asked = Asked::default();
    let client = api_server(asked.clone(), policies);
    let cleaner = Cleaner { client, namespace: "sealane-system".parse().unwrap() };
    cleaner.take_back_conditions().await.unwrap();
    let expected = [
        "GET /apis/multicluster.x-k8s.io/v1beta1",
        "GET /apis/multicluster.x-k8s.io/v1alpha1",
        "GET /apis/sealane.dev/v1alpha1",
        "GET /apis/sealane.dev/v1alpha1/accesspolicies",
        "PATCH /apis/sealane.dev/v1alpha1/namespaces/shop/accesspolicies/judged/status",
    ];
    assert_eq!(*asked.lock().unwrap(), expected);
}

#[test]
fn agents_that_linger_for_as_long_as_the_chart_allows_are_waited_for() {
    let schema = include_str!("../../../charts/sealane-cluster/values.schema.json");
    let schema: Value = serde_json::from_str(schema).unwrap();
    let linger = schema.pointer("/properties/agent/properties/lingerSeconds/maximum").unwrap();
    // After the linger time the chart gives them 10 s to stop.
    let longest = Duration::from_secs(linger.as_u64().unwrap() + 10);
    assert!(longest < ENDING, "{longest:?}");
}
