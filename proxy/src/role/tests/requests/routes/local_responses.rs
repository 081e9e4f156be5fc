//! A rule's response filters on the errors that the proxy sends itself.

use super::*;

const FILTERS: &str = "{type: CORS, cors: {allowOrigins: ['*']}},
    {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: x-route, value: a}]}}";

#[tokio::test]
async fn response_filters_apply_to_the_proxys_own_errors() {
    let (_silent, app) = listener().await;
    let mut mesh = TestMesh::to(app).await;
    let rule = |fields: &str| http_route(&format!("{{filters: [{FILTERS}], {fields}}}"));
    let unknown_filter =
        format!("{{parentRefs: [{PARENT}], rules: [{{filters: [{FILTERS}, {{type: Unknown}}]}}]}}");
    for (status, route) in [
        (503, rule("backendRefs: [{name: empty, port: 80}]")),
        (504, rule("backendRefs: [CART], timeouts: {request: 10ms}")),
        (500, rule("backendRefs: [{name: missing, port: 80}]")),
        (500, unchecked_object(ObjectKind::HttpRoute, &unknown_filter)),
    ] {
        mesh.set_routing(&[route], &[("empty", &[])]);
        let (head, _) = mesh.send("GET / HTTP/1.1|Origin: https://a.example||").await.read_response().await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{head}");
        assert!(
            head.ends_with("|x-route: a|Access-Control-Allow-Origin: https://a.example|Vary: Origin||"),
            "{head}"
        );

        let mut request = h2_request(Method::GET, "/");
        *request.headers_mut() = headers(&[("origin", "https://a.example")]);
        let response = mesh.connect_h2().await.call(request).await;
        assert_eq!(response.status(), status);
        assert_eq!(response.headers()["x-route"], "a");
        assert_eq!(response.headers()["access-control-allow-origin"], "https://a.example");
    }
}
