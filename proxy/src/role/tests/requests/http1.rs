//! HTTP/1: both ends see the bytes that they would see without the mesh.

use super::*;

const CHUNKED_HEAD: &str = "HTTP/1.1 200 OK|Transfer-Encoding: chunked||";
const CHUNKED_OK: &str = "HTTP/1.1 200 OK|Transfer-Encoding: chunked||2|ok|0||";

/// Requests and responses that pass unchanged, and leave the client's connection open.
const UNCHANGED: &[(&str, &str)] = &[
    // Case 6: spelling, order, whitespace and the reason phrase.
    (
        "POST /soap HTTP/1.1|SOAPAction: a|hOsT: cart|X-B: 1|x-a:2|X-B:  3 |X-Empty:|content-LENGTH: 2||hi",
        "HTTP/1.1 302 Look Here|Location: /x|Set-Cookie: b=1|ETag: \"x\"|set-cookie: a=2|Content-Length: 0||",
    ),
    (GET, "HTTP/1.1 200 |Content-Length: 0||"),
    // Case 7: HTTP/1.0 with keep-alive.
    (
        "GET / HTTP/1.0|Connection: keep-alive||",
        "HTTP/1.0 200 OK|Connection: keep-alive|Content-Length: 2||ok",
    ),
    // Case 9: the target is neither decoded nor normalized.
    ("GET /f?name=a%26b HTTP/1.1|Host: cart||", OK),
    ("GET //a/../b%2fc;d?q={\"x\"}^`%zz HTTP/1.1|Host: cart||", OK),
    ("GET http://www.example.com/x HTTP/1.1|Host: www.example.com||", OK),
    ("OPTIONS * HTTP/1.1|Host: cart||", OK),
    ("PROPFIND /dav HTTP/1.1|Host: cart||", OK),
    // Cases 10 to 12: underscores, no added header, and any `Host`.
    ("GET / HTTP/1.1|Host: cart|trace_id: 1|X-Name: Zoë||", OK),
    ("GET / HTTP/1.1|Host: cart|X-Forwarded-Proto: https||", OK),
    ("GET / HTTP/1.1|Host: www.example.com||", OK),
    // Case 16: no invented framing.
    (GET, OK),
    ("POST / HTTP/1.1|Host: cart|Content-Length: 0||", OK),
    ("POST / HTTP/1.1|Host: cart||", OK),
    ("GET / HTTP/1.1|Host: cart|Content-Length: 2||hi", OK),
    // Case 17: trailers, chunk boundaries and chunk extensions.
    (
        "POST / HTTP/1.1|Host: cart|Transfer-Encoding: chunked|Trailer: X-Sum||1|a|0A;x=y|0123456789|0|X-Sum: 1||",
        "HTTP/1.1 200 OK|Transfer-Encoding: chunked||2;x|ok|a|0123456789|0|X-Sum: 1||",
    ),
    // Case 21: an upgrade that is only offered.
    ("GET / HTTP/1.1|Host: cart|Connection: Upgrade|Upgrade: websocket||", OK),
    // Responses without a body.
    ("HEAD / HTTP/1.1|Host: cart||", "HTTP/1.1 200 OK|Content-Length: 100||"),
    ("HEAD / HTTP/1.1|Host: cart||", CHUNKED_HEAD),
    ("DELETE / HTTP/1.1|Host: cart||", "HTTP/1.1 204 No Content||"),
    (GET, "HTTP/1.1 304 Not Modified|Content-Length: 100||"),
    // An informational response.
    (GET, "HTTP/1.1 103 Early Hints|Link: </a.css>; rel=preload||HTTP/1.1 200 OK|Content-Length: 2||ok"),
    // A refused CONNECT is no tunnel.
    ("CONNECT db:5432 HTTP/1.1|Host: db:5432||", "HTTP/1.1 403 Forbidden|Content-Length: 2||no"),
    // Case 36: a 503 is not retried.
    (POST, "HTTP/1.1 503 Service Unavailable|Content-Length: 0||"),
    (GET, OK),
];

async fn play_unchanged(bytewise: bool) {
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.connect().await;
        client.bytewise = bytewise;
        for (request, response) in UNCHANGED {
            let server = app.exchange(&mut client, request, response).await;
            app.release(server);
        }
        client.half_close().await;
        client.expect_eof().await;
        app.assert_no_request();
        mesh.expect_requests(503, "", 1).await;
    }
}

/// Cases 6, 7, 9 to 12, 16, 17, 21 and 36; HEAD, 204, 304 and 103.
#[tokio::test]
async fn messages_pass_unchanged() {
    play_unchanged(false).await;
}

/// Case 26: the same messages, one byte at a time.
#[tokio::test]
async fn messages_pass_unchanged_byte_by_byte() {
    play_unchanged(true).await;
}

/// Sends `request` until it arrives on a reused connection, and returns that connection.
async fn send_on_reused_connection(client: &mut RawConn, app: &mut RawApp, request: &str) -> RawConn {
    for _ in 0..10 {
        let first = app.exchange(client, GET, OK).await;
        let peer = first.peer;
        app.release(first);
        // The pool trusts a connection that has stayed open for a while.
        advance(Duration::from_millis(60)).await;
        client.send(request).await;
        let mut server = app.expect(request).await;
        if server.peer == peer {
            return server;
        }
        server.send(OK).await;
        client.expect(OK).await;
        app.release(server);
    }
    panic!("no connection was reused");
}

/// Case 1: the proxy closes an idle upstream connection, and keeps the client's.
#[tokio::test]
async fn idle_upstream_connection_is_closed() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.connect().await;
    app.exchange(&mut client, GET, OK).await.expect_closed().await;
    app.exchange(&mut client, POST, OK).await;
}

/// Case 1: a connection that the application closed while idle is not reused.
#[tokio::test]
async fn connection_closed_while_idle_is_not_reused() {
    join_all(MODES.map(async |mode| {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.connect().await;
        for _ in 0..3 {
            let mut server = app.exchange(&mut client, POST, OK).await;
            server.half_close().await;
            server.expect_closed().await;
        }
    }))
    .await;
}

/// Case 1: an idempotent request is retried once if its reused connection dies before a response byte.
#[tokio::test]
async fn idempotent_request_is_retried_once() {
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.connect().await;
        drop(send_on_reused_connection(&mut client, &mut app, GET).await);
        let mut server = app.expect(GET).await;
        server.send(OK).await;
        client.expect(OK).await;
        app.release(server);

        send_on_reused_connection(&mut client, &mut app, GET).await.reset();
        drop(app.expect(GET).await);
        client.expect_eof().await;
        app.assert_no_request();
    }
}

/// Case 36: a POST is not retried, and the client's connection ends as the application's did.
#[tokio::test]
async fn post_is_not_retried() {
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.connect().await;
        drop(send_on_reused_connection(&mut client, &mut app, POST).await);
        client.expect_eof().await;

        let mut client = mesh.connect().await;
        send_on_reused_connection(&mut client, &mut app, POST).await.reset();
        client.expect_reset().await;
        app.assert_no_request();
    }
}

/// Case 2: NTLM and Negotiate pin an upstream connection to one client.
#[tokio::test]
async fn connection_authentication_pins_the_upstream_connection() {
    for scheme in ["NTLM", "Negotiate"] {
        let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
        let login = format!("GET / HTTP/1.1|Host: cart|Authorization: {scheme} x||");
        let challenge = format!("HTTP/1.1 401 Unauthorized|WWW-Authenticate: {scheme} y|Content-Length: 0||");
        let (mut user, mut other) = (mesh.connect().await, mesh.connect().await);
        let mut pinned = app.exchange(&mut user, &login, &challenge).await;
        for request in [login.as_str(), GET] {
            // `pinned` is not released, so this exchange passes only on another connection.
            let shared = app.exchange(&mut other, POST, OK).await;
            app.release(shared);
            user.send(request).await;
            pinned.expect(request).await;
            pinned.send(OK).await;
            user.expect(OK).await;
        }
        drop(user);
        pinned.expect_closed().await;
    }
}

/// Cases 3 and 5: `Connection: close` of a GET closes only the client's connection.
#[tokio::test]
async fn connection_close_is_confirmed_and_not_forwarded() {
    let response = format!("HTTP/1.1 200 OK|Content-Length: {}||{}", 128 * KIB, "x".repeat(128 * KIB));
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        for _ in 0..3 {
            let mut client = mesh.send("GET / HTTP/1.1|Connection: close|Host: cart||").await;
            let mut server = app.expect(GET).await;
            let ((), (received, error)) = tokio::join!(server.send(&response), client.read_to_close());
            assert_eq!(error, None);
            assert!(
                received.contains("\r\nConnection: close\r\n"),
                "the response does not announce the close"
            );
            assert!(received.replacen("Connection: close\r\n", "", 1) == crlf(&response));
            app.release(server);
        }
    }
}

/// A pod that closes its connection, as in a shutdown, does not close the client's.
#[tokio::test]
async fn application_close_keeps_the_client_connection() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.send(GET).await;
    let mut server = app.expect(GET).await;
    server.send("HTTP/1.1 200 OK|Connection: close|Content-Length: 2||ok").await;
    client.expect(OK).await;
    server.expect_eof().await;
    app.exchange(&mut client, POST, OK).await;
}

/// Some servers send no length, and close only because the request asks for it.
#[tokio::test]
async fn removed_connection_close_still_ends_a_response_without_length() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.send("GET / HTTP/1.1|Connection: close|Host: cart||").await;
    let mut server = app.expect(GET).await;
    server.send("HTTP/1.1 200 OK||until close").await;
    server.expect_eof().await;
    drop(server);
    assert_eq!(client.read_to_close().await, (crlf("HTTP/1.1 200 OK||until close"), None));
}

/// Case 4, after bytes that follow the request.
#[tokio::test]
async fn reset_after_a_pipelined_request_reaches_the_application() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let client = mesh.send(&format!("{GET}{GET}")).await;
    let mut server = app.expect(GET).await;
    client.reset();
    server.expect_closed().await;
}

/// Cases 3 and 7: responses that end the client's connection pass unchanged.
#[tokio::test]
async fn last_responses_pass_unchanged_and_close() {
    // The flag says whether the application's close ends the body.
    let exchanges = [
        (GET, "HTTP/1.1 200 OK||until close", true),
        ("GET / HTTP/1.0||", "HTTP/1.0 200 OK||until close", true),
        ("GET / HTTP/1.0|Host: cart||", "HTTP/1.0 200 OK|Content-Length: 2||ok", false),
    ];
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        for bytewise in [false, true] {
            for (request, response, close_delimited) in exchanges {
                let mut client = mesh.connect().await;
                client.bytewise = bytewise;
                let mut server = app.exchange(&mut client, request, response).await;
                if close_delimited {
                    server.half_close().await;
                }
                client.expect_eof().await;
            }
        }
    }
}

/// Case 4: a client's reset closes the upstream connection, before and during the response.
#[tokio::test]
async fn client_reset_reaches_the_application() {
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        for partial_response in ["", CHUNKED_HEAD] {
            let mut client = mesh.connect().await;
            let mut server = app.exchange(&mut client, GET, partial_response).await;
            client.reset();
            server.expect_closed().await;
        }
    }
}

/// Cases 14 and 15: a response with ambiguous framing is repaired, and its connection is not reused.
#[tokio::test]
async fn ambiguous_response_is_repaired() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    for extra in ["Transfer-Encoding: chunked", "Content-Length: 2"] {
        let mut client = mesh.send(GET).await;
        let mut server = app.expect(GET).await;
        server.send(&format!("HTTP/1.1 200 OK|{extra}|Transfer-Encoding: chunked||2|ok|0||")).await;
        client.expect(CHUNKED_OK).await;
        // `server` is not released, so this exchange passes only on another connection.
        let next = app.exchange(&mut mesh.connect().await, POST, OK).await;
        app.release(next);
        server.expect_closed().await;
    }
}

/// Case 18: a truncated response ends the client's connection as the application ended its own.
#[tokio::test]
async fn truncated_response_ends_the_connection_in_the_same_way() {
    // The flag says whether the application resets its connection or closes it.
    let responses = [
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||2|ok|", false),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked||2|ok|", true),
        ("HTTP/1.1 200 OK|Content-Length: 10||half", false),
        ("HTTP/1.1 200 OK||half", true),
    ];
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        for (response, reset) in responses {
            let mut client = mesh.connect().await;
            let mut server = app.exchange(&mut client, GET, response).await;
            if reset {
                server.reset();
                client.expect_reset().await;
            } else {
                server.half_close().await;
                client.expect_eof().await;
            }
        }
    }
}

/// Case 19: only the application answers `Expect: 100-continue`.
#[tokio::test]
async fn expect_continue_is_answered_by_the_application() {
    let head = "PUT / HTTP/1.1|Host: cart|Expect: 100-continue|Content-Length: 4||";
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut client = mesh.connect().await;
    let mut server = app.exchange(&mut client, head, "HTTP/1.1 100 Continue||").await;
    client.send("data").await;
    server.expect("data").await;
    server.send(OK).await;
    client.expect(OK).await;
    app.release(server);

    let redirect = "HTTP/1.1 307 Temporary Redirect|Location: /x|Content-Length: 0||";
    client.send(head).await;
    let mut server = app.expect(head).await;
    server.send(redirect).await;
    let (received, _) = client.read_to_close().await;
    assert_eq!(received.replacen("Connection: close\r\n", "", 1), crlf(redirect));
    server.expect_closed().await;
}

/// Case 20: the client gets a response that the application sends, and follows with a close, during the upload.
#[tokio::test]
async fn early_response_reaches_an_uploading_client() {
    let body = payload(30 * MIB);
    let head = format!("POST / HTTP/1.1|Host: cart|Content-Length: {}||", body.len());
    let response = crlf("HTTP/1.1 413 Too Large|Connection: close|Content-Length: 2||no");
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let (mut read, mut write) = mesh.send(&head).await.io.into_inner().into_split();
        let body = body.clone();
        tokio::spawn(async move { write.write_all(&body).await });
        let mut server = app.expect(&head).await;
        server.read_bytes(1).await;
        server.io.write_all(response.as_bytes()).await.unwrap();
        server.reset();
        let mut received = vec![0; response.len()];
        within("the response", read.read_exact(&mut received)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&received), response);
    }
}

/// Case 22 and CONNECT: a tunnel keeps the bytes that follow the response head, and passes a half-close.
#[tokio::test]
async fn upgrade_and_connect_open_a_tunnel() {
    let handshakes = [
        (
            "GET / HTTP/1.1|Host: cart|Connection: Upgrade|Upgrade: foo/1||",
            "HTTP/1.1 101 Switching Protocols|Connection: Upgrade|Upgrade: foo/1||first bytes",
        ),
        (
            "GET /ws HTTP/1.1|Host: cart|Connection: keep-alive, Upgrade|Upgrade: websocket||",
            "HTTP/1.1 101 Switching Protocols|upgrade: websocket|connection: upgrade||",
        ),
        ("CONNECT db:5432 HTTP/1.1|Host: db:5432||", "HTTP/1.1 200 Connection Established||first bytes"),
    ];
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        for (request, response) in handshakes {
            let mut client = mesh.connect().await;
            let mut server = app.exchange(&mut client, request, response).await;
            client.send("\0not HTTP||").await;
            client.half_close().await;
            server.expect("\0not HTTP||").await;
            server.expect_eof().await;
            server.send("last bytes").await;
            drop(server);
            client.expect("last bytes").await;
            client.expect_eof().await;
        }
    }
}

/// Case 23: each event passes at once, and the pool's idle timeout does not apply to an open exchange.
#[tokio::test]
async fn long_poll_and_event_stream_outlast_the_idle_timeout() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let mut poll_client = mesh.send(GET).await;
    let mut poll_server = app.expect(GET).await;
    let mut client = mesh.connect().await;
    let mut server = app.exchange(&mut client, GET, CHUNKED_HEAD).await;
    advance(Duration::from_millis(1500)).await;
    for event in ["3|one|", "3|two|", "0||"] {
        server.send(event).await;
        client.expect(event).await;
    }
    poll_server.send(OK).await;
    poll_client.expect(OK).await;
}

/// Cases 24, 26 and 27: nothing waits for detection on a port that is not declared as HTTP.
#[tokio::test]
async fn opaque_port_does_not_wait_for_the_client() {
    let mut mesh = TestMesh::to(greeting_app("welcome").await).await;
    mesh.app_protocol = Some("tcp");
    mesh.configure();
    mesh.connect().await.expect("welcome").await;

    let (mut mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    mesh.app_protocol = Some("tcp");
    mesh.configure();
    app.exchange(&mut mesh.connect().await, "PING", "PONG").await;
}

/// Case 27: other protocols pass an HTTP port as opaque TCP.
#[tokio::test]
async fn other_protocols_pass_an_http_port() {
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        for first_bytes in ["\x16\x03\x01\x02\x00\x01", "\0\0\0\x08", "*1|$4|PING|", "SSH-2.0-test|"] {
            let mut client = mesh.connect().await;
            let mut server = app.exchange(&mut client, first_bytes, "\0reply").await;
            client.half_close().await;
            server.expect_eof().await;
        }
    }
}

/// Pipelining: requests that arrive together are answered in order, also after a half-close.
#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let exchanges = [(GET, CHUNKED_OK), (POST, "HTTP/1.1 204 No Content||"), (GET, OK)];
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.send(&exchanges.map(|(request, _)| request).concat()).await;
        client.half_close().await;
        for (request, response) in exchanges {
            let mut server = app.expect(request).await;
            server.send(response).await;
            client.expect(response).await;
            app.release(server);
        }
        client.expect_eof().await;
    }
}

/// Half-close: a client that stops sending after its request gets the response.
#[tokio::test]
async fn half_closed_client_gets_its_response() {
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.send(POST).await;
        client.half_close().await;
        app.expect(POST).await.send(OK).await;
        client.expect(OK).await;
        client.expect_eof().await;
    }
}

/// Large bodies: uploads and downloads arrive intact, with a length and in chunks.
#[tokio::test]
async fn large_bodies_arrive_intact() {
    let plain = payload(3 * MIB).to_vec();
    let mut chunked = Vec::new();
    for chunk in plain.chunks(50_000) {
        chunked.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        chunked.extend_from_slice(chunk);
        chunked.extend_from_slice(b"\r\n");
    }
    chunked.extend_from_slice(b"0\r\n\r\n");
    let length = format!("Content-Length: {}", plain.len());
    for mode in MODES {
        let (mesh, mut app) = RawApp::meshed(mode).await;
        let mut client = mesh.connect().await;
        for (framing, body) in [(length.as_str(), &plain), ("Transfer-Encoding: chunked", &chunked)] {
            let head = format!("PUT / HTTP/1.1|Host: cart|{framing}||");
            client.send(&head).await;
            let mut server = app.expect(&head).await;
            let ((), uploaded) = tokio::join!(client.send_bytes(body), server.read_bytes(body.len()));
            assert!(uploaded == *body, "{mode:?}, {framing}: the upload differs");

            let head = format!("HTTP/1.1 200 OK|{framing}||");
            server.send(&head).await;
            client.expect(&head).await;
            let ((), downloaded) = tokio::join!(server.send_bytes(body), client.read_bytes(body.len()));
            assert!(downloaded == *body, "{mode:?}, {framing}: the download differs");
            app.release(server);
        }
    }
}
