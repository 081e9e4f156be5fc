//! Invariants for any response of a forward proxy. Used by property tests and the fuzz target `proxy_answer`.

use super::{EgressTarget, ForwardProxy, MAX_REASON_CHARS, open};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncReadExt, join, sink};

/// Panics if the result depends on how the response is split, or if the error text is unsafe to log.
pub(crate) fn check(answer: &[u8]) {
    for proxy in ["http://p:3128", "socks5://me:secret@p"] {
        let opened = open_with_response(proxy, answer, &[]);
        for length in (0..answer.len()).step_by(answer.len() / 16 + 1) {
            let (first, rest) = answer.split_at(length);
            assert_eq!(open_with_response(proxy, first, rest), opened, "{proxy}, first {length} bytes");
        }
        if let Err(why) = opened {
            assert!(!why.chars().any(char::is_control), "{why:?}");
            assert!(why.chars().count() < MAX_REASON_CHARS + 200, "{why}");
        }
    }
}

/// Opens a tunnel through a proxy that sends its response in two parts and then closes.
fn open_with_response(proxy: &str, first: &[u8], rest: &[u8]) -> Result<(), String> {
    let proxy = ForwardProxy::parse("HTTPS_PROXY", proxy).expect("the proxy URL is valid");
    let target = EgressTarget { host: "fed.example".to_owned(), port: 7443, tls: true };
    let mut stream = join(first.chain(rest), sink());
    match pin!(open(&mut stream, &proxy, &target)).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(opened) => opened.map_err(|error| error.to_string()),
        Poll::Pending => panic!("all input is there, but the handshake is still pending"),
    }
}
