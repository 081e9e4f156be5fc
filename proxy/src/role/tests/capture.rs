//! Tests of transparent capture with real kernel redirects, in a private network namespace.

use super::*;
use crate::outbound::capture;
use std::io::Write as _;
use std::process::{Command, Stdio};

const CAPTURE: &str = "127.0.0.1:15001";
const IMPORT: [u8; 4] = [10, 77, 0, 1];
const ELSEWHERE: [u8; 4] = [10, 77, 0, 2];

/// Rules as a user would write them: redirect all traffic without the proxy's mark.
const RULES: &str = "table ip capture {
  chain output {
    type nat hook output priority -100;
    meta mark 0x5ea1 return
    ip daddr 10.77.0.0/16 tcp dport 1-65535 redirect to :15001
  }
}";

/// Runs the test below as root in a private namespace.
#[test]
fn kernel_redirect_is_followed() {
    let script = "ip link set lo up && ip route add local 10.77.0.0/16 dev lo && printf '%s' \"$RULES\" | nft -f - || exit 77
        exec \"$EXE\" --exact role::tests::capture::inside_the_namespace --ignored --nocapture --test-threads 1";
    let output = Command::new("unshare")
        .args(["-rn", "sh", "-c", script])
        .env("RULES", RULES)
        .env("EXE", std::env::current_exe().unwrap())
        .stdin(Stdio::null())
        .output();
    match output {
        Ok(output) if output.status.success() => {
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains("1 passed"), "{text}");
        }
        Ok(output) if output.status.code() != Some(77) && output.status.code() != Some(1) => {
            panic!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        }
        other => {
            assert!(std::env::var_os("CI").is_none(), "needs unshare, ip and nft: {other:?}");
            let line = "capture: needs unshare, ip and nft, and the right to use them";
            eprintln!("!!!! SKIPPED {line}: {other:?}");
            if let Some(list) = std::env::var_os("SEALANE_SKIPPED") {
                let mut list = std::fs::OpenOptions::new().append(true).open(list).unwrap();
                writeln!(list, "{line}").unwrap();
            }
        }
    }
}

#[tokio::test]
#[ignore = "only inside the namespace that the test above makes"]
async fn inside_the_namespace() {
    assert!(capture::may_mark(), "root of the namespace may mark");
    let mut chain = ProxyChain::to(greeting_app("west").await).await;
    let capture: SocketAddr = CAPTURE.parse().unwrap();
    let client = &mut chain.client;
    // The test chain's calling proxy does not mark its sockets. Captured connections need a proxy that does, so create one.
    let mut marking = TestProxy::with(client.context.identity.clone(), &chain.east, vec![capture]);
    let accepted = [chain.west.id("ns/shop/sa/cart")];
    let via = by_gateway("west", Tier::Remote, chain.gateway_address, &accepted);
    let ConfigItem::Outbound(mut import) = outbound(vec![via]) else { unreachable!() };
    import.addresses = vec![IpAddr::from(IMPORT)];
    marking.apply(vec![
        ConfigItem::Peer(chain.east.peer(true)),
        ConfigItem::Peer(chain.west.peer(false)),
        ConfigItem::Outbound(import),
    ]);
    let context = Arc::get_mut(&mut marking.context).unwrap();
    context.mark = Some(capture::SOCKET_MARK);
    tokio::spawn(capture::serve(Arc::clone(&marking.context), TcpListener::bind(capture).await.unwrap()));

    assert_eq!(
        read_response((IpAddr::from(IMPORT), 80).into()).await.as_deref(),
        Ok("west"),
        "an import, by its address"
    );
    assert_eq!(marking.connections("outbound", 1).await[0]["peer_cluster"], "west");

    let plain = TcpListener::bind((IpAddr::from(ELSEWHERE), 0)).await.unwrap();
    let elsewhere = plain.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = plain.accept().await.unwrap();
        stream.write_all(b"untouched").await.unwrap();
    });
    assert_eq!(read_response(elsewhere).await.as_deref(), Ok("untouched"), "no import");
    let passed = &marking.connections("passthrough", 1).await[0];
    assert_eq!(passed["upstream"], elsewhere.to_string());

    assert!(read_response(capture).await.is_err(), "made to the listener itself");
    let metrics = marking.context.metrics.text();
    assert!(metrics.contains("turned_away_total{reason=\"made_to_the_capture_listener\"} 1"), "{metrics}");
}
