//! The CORS filter on the responses of an application.

use super::*;

const REQUEST: &str = "GET / HTTP/1.1|Origin: https://a.example||";
const ALLOW_ORIGIN: &str = "Access-Control-Allow-Origin: https://a.example";
const ALLOW_CREDENTIALS: &str = "Access-Control-Allow-Credentials: true";
const EXPOSE_ALL: &str = "allowCredentials: true, exposeHeaders: ['*']";

fn rule(fields: &str) -> String {
    format!(
        "{{filters: [{{type: CORS, cors: {{allowOrigins: ['https://a.example'], {fields}}}}}], backendRefs: [CART]}}"
    )
}

/// The header lines that the client gets if the application responds with `status` and `lines`.
async fn filtered(fields: &str, request: &str, status: u16, lines: &str) -> String {
    let (mesh, mut app) = routed(&rule(fields)).await;
    let mut client = mesh.send(request).await;
    app.expect(request).await.send(&format!("HTTP/1.1 {status} Any|{lines}||")).await;
    client.read_response().await.0.split_once('|').unwrap().1.trim_end_matches('|').to_owned()
}

#[tokio::test]
async fn response_to_a_request_without_origin_varies_by_origin() {
    assert_eq!(filtered("", GET, 204, "Vary: Accept").await, "Vary: Accept|Vary: Origin");
}

#[tokio::test]
async fn application_cannot_allow_more_than_the_filter() {
    let lines = format!("Access-Control-Allow-Origin: *|{ALLOW_CREDENTIALS}");
    assert_eq!(filtered("", REQUEST, 204, &lines).await, format!("{ALLOW_ORIGIN}|Vary: Origin"));
    assert_eq!(filtered("", &REQUEST.replace("a.example", "b.example"), 204, &lines).await, "Vary: Origin");
}

#[tokio::test]
async fn exposed_wildcard_with_credentials_lists_the_http1_headers() {
    let lines = "X-Total: 1|x-total: 2";
    let common = format!("{lines}|{ALLOW_ORIGIN}|{ALLOW_CREDENTIALS}|Vary: Origin");
    let names = "access-control-allow-credentials, access-control-allow-origin, vary, x-total";
    assert_eq!(
        filtered(EXPOSE_ALL, REQUEST, 204, lines).await,
        format!("{common}|Access-Control-Expose-Headers: {names}")
    );
    assert_eq!(filtered(EXPOSE_ALL, REQUEST, 304, lines).await, common);
    assert_eq!(
        filtered("exposeHeaders: ['*']", REQUEST, 204, lines).await,
        format!("{lines}|{ALLOW_ORIGIN}|Access-Control-Expose-Headers: *|Vary: Origin")
    );
}

#[tokio::test]
async fn exposed_wildcard_with_credentials_lists_the_http2_headers() {
    let (mut mesh, mut app, client) = H2App::meshed(MultiplexMode::Sessions).await;
    mesh.set_routing(&[http_route(&rule(EXPOSE_ALL))], &[]);
    let mut request = h2_request(Method::GET, "/");
    *request.headers_mut() = headers(&[("origin", "https://a.example")]);
    let (response, _send) = client.open(request, true).await;
    let (_request, mut respond) = app.accept().await;
    respond.send_response(Response::builder().header("x-total", "1").body(()).unwrap(), true).unwrap();
    assert_eq!(
        response_head(response).await.headers()["access-control-expose-headers"],
        "access-control-allow-credentials, access-control-allow-origin, vary, x-total"
    );
}
