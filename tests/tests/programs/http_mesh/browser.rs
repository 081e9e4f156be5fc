//! Chromium loads a page and opens a WebSocket through an ingress. Both use HTTP/2, and the server speaks only HTTP/1.1.

use anyhow::{Context, Result, ensure};
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::BASE64;
use sealane_demo::harness::ingress::{HOST, HTTP_PORT, HTTPS_PORT, LocalIngress};
use sealane_lab::fixtures::http_mesh::{self as fixture, APP_PORT};
use sealane_tests::third_party::browser::{HeadlessBrowser, chromium, site_options};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// From RFC 6455, section 1.3.
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const CLOSE_OPCODE: u8 = 8;
/// The second message is larger than the flow-control window.
const PAGE: &str = r#"<!doctype html><title>Shop</title><script type="module">
const protocol = performance.getEntriesByType("navigation")[0].nextHopProtocol;
const cookies = await (await fetch("/cookies")).text();
const sent = ["hello", "0123456789".repeat(300000)], echoed = [];
const socket = new WebSocket(`wss://${location.host}/echo`);
socket.onopen = () => sent.forEach((message) => socket.send(message));
socket.onmessage = ({data}) => {
  echoed.push(data === sent[echoed.length]);
  if (echoed.length === sent.length) socket.close(4000);
};
socket.onclose = ({code, wasClean}) => { window.result = {protocol, cookies, echoed, code, wasClean}; };
</script>"#;

#[test]
fn a_browser_loads_a_page_with_a_websocket_through_an_ingress() {
    let program = match chromium() {
        Ok(program) => program,
        Err(error) => {
            return skip("a_browser_loads_a_page_with_a_websocket_through_an_ingress", &format!("{error:#}"));
        }
    };
    in_lab(async |lab| {
        let (_federation, east, mut west) = fixture::start_clusters(lab).await?;
        let pod = fixture::server_pod(lab, &west, "site", 1).meshed();
        let mut server = JoinSet::new();
        server.spawn(serve(TcpListener::bind((pod.address, APP_PORT)).await?));
        west.start_pod(pod).await?;
        west.add_endpoint("site", "site-1", APP_PORT)?;
        fixture::export(&west, "site")?;
        let address = lab.address(east.spec().block, 200);
        let ingress = LocalIngress::start(&east, address, "site").await?;
        fixture::wait_for_status(ingress.socket(HTTP_PORT), "/", 200).await?;

        let options = site_options(HOST, address, &ingress.certificate)?;
        let mut browser = HeadlessBrowser::start(&program, lab, &options).await?;
        browser.open(&format!("https://{HOST}:{HTTPS_PORT}/")).await?;
        browser.until("'result' in window", WAIT_TIMEOUT).await?;
        let (result, errors) = (browser.evaluate("result").await?, browser.errors());
        let expected = json!({"protocol": "h2", "cookies": "a=1; b=2", "echoed": [true, true], "code": 4000, "wasClean": true});
        ensure!(result == expected && errors.is_empty(), "{result} {errors:?}");
        let status = browser.websocket_status();
        ensure!(status == Some(200), "the WebSocket did not use HTTP/2: its status is {status:?}");
        browser.close().await
    });
}

async fn serve(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        connections.spawn(serve_connection(BufReader::new(stream)));
    }
}

fn first_header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(": "));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

async fn serve_connection(mut stream: BufReader<TcpStream>) -> Result<()> {
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let length = stream.read_line(&mut head).await?;
            ensure!(length > 0, "the connection closed");
        }
        let body = match head.lines().next() {
            Some("GET /echo HTTP/1.1") => return echo_frames(stream, &head).await,
            Some("GET /cookies HTTP/1.1") => first_header(&head, "cookie").unwrap_or_default(),
            _ => PAGE,
        };
        let headers = "Content-Type: text/html\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2";
        let response =
            format!("HTTP/1.1 200 OK\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await?;
    }
}

/// Accepts a WebSocket, and returns each frame without its mask.
async fn echo_frames(mut stream: BufReader<TcpStream>, head: &str) -> Result<()> {
    let key = first_header(head, "sec-websocket-key").context("the upgrade has no key")?;
    let accept = BASE64
        .encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{WEBSOCKET_GUID}").as_bytes()).as_ref());
    let start = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket";
    let response = format!("{start}\r\nSec-WebSocket-Accept: {accept}\r\n\r\n");
    stream.write_all(response.as_bytes()).await?;
    loop {
        let [flags, masked_length] = stream.read_u16().await?.to_be_bytes();
        let (length, extra_bytes): (u64, usize) = match masked_length & 0x7f {
            126 => (stream.read_u16().await?.into(), 2),
            127 => (stream.read_u64().await?, 8),
            short => (short.into(), 0),
        };
        let mask = stream.read_u32().await?.to_be_bytes();
        let mut payload = vec![0_u8; usize::try_from(length)?];
        stream.read_exact(&mut payload).await?;
        let mut frame = vec![flags, masked_length & 0x7f];
        frame.extend_from_slice(&length.to_be_bytes()[8 - extra_bytes..]);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        stream.write_all(&frame).await?;
        if flags & 0x0f == CLOSE_OPCODE {
            return Ok(());
        }
    }
}
