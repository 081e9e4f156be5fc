//! Messages that both ends accept, and that the HTTP/2 library alone would refuse.

use super::raw_http2::{RawPeer, add_mirror, block, connect};
use super::*;
use crate::frame::{DATA, END_HEADERS, END_STREAM, HEADERS, RST_STREAM};

const WINDOW: u32 = 65_535;
const GET: &str = ":method=GET|:scheme=http|:authority=a|:path=/";

#[tokio::test(start_paused = true)]
async fn filters_mirrors_and_the_application_see_the_host_and_target_as_sent() {
    for (fields, expected) in [
        (":scheme=http|:path=/a?b|host=cart", "cart /a ?b"),
        (":scheme=https|:path=/|host=cart", "cart / "),
        (":scheme=http|:path=/", " / "),
        (":scheme=http|:authority=ipv4:10.0.0.1:80,10.0.0.2:80|:path=/a", "ipv4:10.0.0.1:80,10.0.0.2:80 /a "),
        (":scheme=http|:authority=10.0.0.1:80%2C10.0.0.2:80|:path=/a", "10.0.0.1:80%2C10.0.0.2:80 /a "),
        (":scheme=https|:authority=/run/a.sock|:path=/<a>|host=/run/a.sock", "/run/a.sock /<a> "),
        (":scheme=http|:authority=|:path=/", " / "),
        (":scheme=https|:authority=a|:path=/`a`?q=\"b\"", "a /`a` ?q=\"b\""),
    ] {
        let (fields, (mirror, mut mirror_app)) = (format!(":method=GET|{fields}"), TestProxy::new());
        let (mut client, mut app) = connect(WINDOW, move |seen, plan| {
            assert_eq!(seen, expected);
            add_mirror(plan, &mirror);
        })
        .await;
        client.send_head(END_STREAM, 1, &fields).await;
        let mut server = RawPeer::server(&mut app, WINDOW).await;
        assert_eq!(server.head().await, fields);
        assert_eq!(RawPeer::server(&mut mirror_app, WINDOW).await.head().await, fields);

        let indexed: Vec<u8> =
            (0..fields.split('|').count() as u8).rev().map(|age| 0x80 + 62 + age).collect();
        client.send(HEADERS, END_HEADERS | END_STREAM, 3, &indexed).await;
        assert_eq!(server.head().await, fields);
    }
}

#[tokio::test(start_paused = true)]
async fn rewrites_replace_carried_values() {
    for (sent, host, target, expected) in [
        (":path=/a|host=a", None, Some("/b"), ":path=/b|host=a"),
        (":path=/a|host=a", Some("b"), None, ":authority=b|:path=/a"),
        (":authority=/a|:path=/<", Some("b"), None, ":authority=b|:path=/<"),
        (":authority=/a|:path=/<", None, Some("/"), ":authority=/a|:path=/"),
        (":authority=a|:path=/a/<", None, Some("/b/<"), ":authority=a|:path=/b/<"),
        (":authority=a|:path=/<#/../b", None, None, ":authority=a|:path=/<"),
    ] {
        let (mut client, mut app) = connect(WINDOW, move |_, plan| {
            (plan.host, plan.target) = (host.map(String::from), target.map(Vec::from));
        })
        .await;
        client.send_head(END_STREAM, 1, &format!(":method=GET|:scheme=https|{sent}")).await;
        let head = RawPeer::server(&mut app, WINDOW).await.head().await;
        assert_eq!(head, format!(":method=GET|:scheme=https|{expected}"));
    }
}

#[tokio::test(start_paused = true)]
async fn ambiguous_requests_are_refused_and_the_connection_goes_on() {
    let (mut client, mut app) = connect(WINDOW, |_, _| {}).await;
    let refused = [
        ":authority=/a|:path=/|host=b",
        ":authority=|:path=/|host=b",
        ":authority=/a|:authority=b|:path=/",
        ":path=/|x=y|:authority=/a",
        ":authority=a b|:path=/",
        ":authority=a|:path=/<|:path=/",
        ":authority=a|:path=/a HTTP/1.1",
        ":authority=a|:path=/<\r\n",
        ":authority=a|:path=http://b/<",
        ":authority=/a|:path=/|transfer-encoding=chunked",
    ];
    for (stream, fields) in (1..).step_by(2).zip(refused) {
        client.send_head(END_STREAM, stream, &format!(":method=GET|:scheme=http|{fields}")).await;
        assert_eq!(client.next(RST_STREAM).await.0.stream, stream);
    }
    client.send_head(END_STREAM, 101, ":method=GET|:scheme=http|:path=/|host=a|host=b").await;
    assert!(client.head().await.starts_with(":status=400"));

    client.send_head(0, 103, GET).await;
    client.send_head(END_STREAM, 103, ":method=GET|:scheme=https|:path=/<|grpc-status=0").await;
    let mut server = RawPeer::server(&mut app, WINDOW).await;
    assert_eq!(server.head().await, GET);
    assert_eq!(server.head().await, "grpc-status=0", "trailers get no carrier");
}

#[tokio::test(start_paused = true)]
async fn response_without_a_body_keeps_its_content_length() {
    for (method, status) in [("HEAD", 200), ("GET", 304), ("GET", 204)] {
        for (kind, flags, end) in [(DATA, 0, Vec::new()), (HEADERS, END_HEADERS, block("a=b"))] {
            let (mut client, mut app) = connect(WINDOW, |_, _| {}).await;
            client.send_head(END_STREAM, 1, &GET.replace("GET", method)).await;
            let mut server = RawPeer::server(&mut app, WINDOW).await;
            server.head().await;
            let head = format!(":status={status}|content-length=5");
            server.send_head(0, 1, &head).await;
            server.send(kind, flags | END_STREAM, 1, &end).await;
            assert_eq!(client.head().await, head);
            assert!(client.next(kind).await.0.has(END_STREAM));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn response_loses_headers_that_mean_nothing_in_http2() {
    let (mut client, mut app) = connect(WINDOW, |_, _| {}).await;
    client.send_head(END_STREAM, 1, GET).await;
    let mut server = RawPeer::server(&mut app, WINDOW).await;
    server.head().await;
    server.send_head(0, 1, ":status=100|content-length=0").await;
    server
        .send_head(0, 1, ":status=200|connection=keep-alive|upgrade=h2|transfer-encoding=chunked|a=b")
        .await;
    server.send(DATA, END_STREAM, 1, b"ok").await;
    assert_eq!([client.head().await, client.head().await], [":status=100", ":status=200|other=b"]);
    assert_eq!(client.next(DATA).await.1, b"ok");

    client.send_head(END_STREAM, 3, GET).await;
    server.head().await;
    server.send_head(0, 3, ":status=200|transfer-encoding=gzip").await;
    assert!(client.head().await.starts_with(":status=502"));
}
