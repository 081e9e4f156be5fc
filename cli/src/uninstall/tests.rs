use super::*;
use kube::client::Body;
use serde_json::Value;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

/// The requests to a mock API server, as `VERB name` or `LIST token`.
type RequestLog = Arc<Mutex<Vec<String>>>;

/// The handler of a mock API server.
type MockHandler = fn(&http::Request<Body>, &RequestLog) -> (u16, Value);

fn api_server(requests: RequestLog, answer: MockHandler) -> Client {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (status, answer) = answer(&request, &requests);
        let response =
            http::Response::builder().status(status).body(Body::from(answer.to_string().into_bytes()));
        async move { Ok::<_, Infallible>(response.unwrap()) }
    });
    Client::new(service, "default")
}

fn import(name: &str) -> Value {
    let entry = json!({"manager": MANAGER_NAME, "operation": "Apply"});
    let labels = json!({"app.kubernetes.io/managed-by": MANAGER_NAME});
    json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata",
        "metadata": {"name": name, "namespace": "shop", "uid": name, "labels": labels, "managedFields": [entry]}})
}

/// A mock API server that lists four ServiceImports in two pages. The second page's continue token expires once.
fn imports(request: &http::Request<Body>, requests: &RequestLog) -> (u16, Value) {
    let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
    let mut requests = requests.lock().unwrap();
    if request.method() == http::Method::DELETE {
        requests.push(format!("DELETE {}", path.rsplit('/').next().unwrap()));
        return (200, json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success"}));
    }
    if !path.ends_with("/serviceimports") {
        let resources = json!([{"name": "serviceimports", "singularName": "", "namespaced": true,
            "kind": "ServiceImport", "verbs": []}]);
        return (200, json!({"kind": "APIResourceList", "groupVersion": "x", "resources": resources}));
    }
    assert!(query.contains("limit=500"), "{query}");
    let token = query.split('&').find_map(|pair| pair.strip_prefix("continue=")).unwrap_or_default();
    requests.push(format!("LIST {token}"));
    let (names, next) = match (token, requests.iter().filter(|a| *a == "LIST more").count()) {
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
async fn page_is_deleted_before_next_is_listed() {
    let requests = RequestLog::default();
    let cleaner = Uninstaller {
        client: api_server(requests.clone(), imports),
        namespace: "sealane-system".parse().unwrap(),
    };
    let (kind, label) = LABELLED_KINDS[0];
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
    assert_eq!(*requests.lock().unwrap(), expected);
}

/// A mock API server without ServiceExports. Agents wrote the conditions of one of its two AccessPolicies.
fn policies(request: &http::Request<Body>, requests: &RequestLog) -> (u16, Value) {
    let path = request.uri().path();
    requests.lock().unwrap().push(format!("{} {path}", request.method()));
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
    let requests = RequestLog::default();
    let client = api_server(requests.clone(), policies);
    let cleaner = Uninstaller { client, namespace: "sealane-system".parse().unwrap() };
    cleaner.remove_conditions().await.unwrap();
    let expected = [
        "GET /apis/multicluster.x-k8s.io/v1beta1",
        "GET /apis/multicluster.x-k8s.io/v1alpha1",
        "GET /apis/sealane.dev/v1alpha1",
        "GET /apis/sealane.dev/v1alpha1/accesspolicies",
        "PATCH /apis/sealane.dev/v1alpha1/namespaces/shop/accesspolicies/judged/status",
    ];
    assert_eq!(*requests.lock().unwrap(), expected);
}

#[test]
fn agents_that_linger_for_as_long_as_the_chart_allows_are_waited_for() {
    let schema = include_str!("../../../charts/sealane-cluster/values.schema.json");
    let schema: Value = serde_json::from_str(schema).unwrap();
    let linger = schema.pointer("/properties/agent/properties/lingerSeconds/maximum").unwrap();
    // The longest time that agents can take to stop: the shutdown delay (linger time), plus the 10 s that the chart adds.
    let longest = Duration::from_secs(linger.as_u64().unwrap() + 10);
    assert!(longest < AGENT_STOP_TIMEOUT, "{longest:?}");
}
