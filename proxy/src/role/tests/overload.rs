//! Many callers at once, as after a restart of a gateway.

use super::*;
use crate::balance::hello_limit::MAX_UNANSWERED_HELLOS;
use std::io::Write as _;

/// Connects and sends a ClientHello, without letting the proxy run.
fn send_hello(to: SocketAddr, hello: &[u8]) -> std::net::TcpStream {
    let mut stream = std::net::TcpStream::connect(to).unwrap();
    stream.write_all(hello).unwrap();
    stream
}

/// Each call returns different bytes.
fn client_hello() -> Vec<u8> {
    crate::tls::client_hello::tests::real("p80.cart.shop.svc.clusterset.local")
}

#[tokio::test]
async fn callers_that_left_in_the_listen_queue_get_no_handshake() {
    let chain = ProxyChain::to(greeting_app("served").await).await;
    let sidecar = chain.server.sidecar().await;
    for _ in 0..40 {
        drop(send_hello(sidecar, &client_hello()));
    }
    let skipped = "turned_away_total{reason=\"closed_early\"} 40";
    eventually(skipped, || chain.server.context.metrics.text().contains(skipped)).await;
    assert_eq!(read_response(chain.entry).await.as_deref(), Ok("served"));
}

#[tokio::test]
async fn a_slow_sidecar_gets_few_hellos_and_then_that_of_the_newest_waiting_caller() {
    let mut chain = ProxyChain::to(closed_address()).await;
    let (sidecar, address) = listener().await;
    chain
        .gateway
        .apply(vec![inbound(vec![target("e-aaaaaaaaaaaaa", Some(address), closed_address())], &["east"])]);
    let wait_for_callers = async |count: usize| {
        let active = || chain.gateway.context.metrics.active(TrafficDirection::Gateway).get();
        eventually("the gateway has these callers", || usize::try_from(active()) == Ok(count)).await;
    };
    let hellos: Vec<_> = (0..MAX_UNANSWERED_HELLOS + 3).map(|_| client_hello()).collect();
    let (mut callers, mut forwarded) = (Vec::new(), Vec::new());
    for hello in &hellos {
        callers.push(send_hello(chain.gateway_address, hello));
        wait_for_callers(callers.len()).await;
    }
    callers.pop();
    wait_for_callers(callers.len()).await;
    for _ in 0..MAX_UNANSWERED_HELLOS {
        forwarded.push(sidecar.accept().await.unwrap().0);
    }
    // The first byte of a ServerHello.
    forwarded[0].write_u8(22).await.unwrap();
    let (mut next, _) = tokio::time::timeout(WAIT_TIMEOUT, sidecar.accept()).await.unwrap().unwrap();
    let newest = &hellos[callers.len() - 1];
    let mut received = vec![0; newest.len()];
    next.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, newest);
}
