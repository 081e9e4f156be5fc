//! Runs one round of TCP probes against a cluster's endpoints.
//!
//! The agent half-closes each connection (RFC 9293, section 3.6) and waits for data or a close. The kernel accepts
//! connections even for a hung process, but only a running process closes one.

use super::state::{EndpointProbe, ProbeMode, ProbeResponse};
use futures::stream::{FuturesUnordered, StreamExt};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// How long an endpoint may take to accept and close a connection: slightly less than the probe interval.
const ROUTINE_PROBE_TIMEOUT: Duration = Duration::from_millis(900);
/// The timeout of a decisive probe (one to an endpoint's real port, even if that may harm it), which is sent only once
/// instead of every round. It allows for a TCP retransmission after a second.
const DECISIVE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many decisive probes (those to an endpoint's real port, even if that may harm it) start immediately, and the hedge
/// delay after which the others start if no process has responded.
const INITIAL_DECISIVE_PROBES: usize = 3;
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// Runs one round of probes. Once an endpoint's process responds, cancels the remaining decisive probes (those to the real
/// port of endpoints that an empty connection may harm).
pub(super) async fn probe_round(
    questions: Vec<EndpointProbe>,
    permits: &Semaphore,
) -> Vec<(EndpointProbe, ProbeResponse)> {
    let mut routine = questions.iter().filter(|question| question.mode == ProbeMode::Routine).count();
    let mut decisive = 0;
    let mut pending: FuturesUnordered<_> = questions
        .into_iter()
        .map(|question| {
            decisive += usize::from(question.mode == ProbeMode::Decisive);
            let waits = question.mode == ProbeMode::Decisive && decisive > INITIAL_DECISIVE_PROBES;
            let pause = if waits { HEDGE_DELAY } else { Duration::ZERO };
            async move {
                sleep(pause).await;
                (question, probe(question, permits).await)
            }
        })
        .collect();
    let (mut answers, mut responded) = (Vec::new(), false);
    while let Some((question, answer)) = pending.next().await {
        routine -= usize::from(question.mode == ProbeMode::Routine);
        responded |= matches!(answer, ProbeResponse::Responded(_));
        answers.push((question, answer));
        if responded && routine == 0 {
            break;
        }
    }
    answers
}

async fn probe(question: EndpointProbe, permits: &Semaphore) -> ProbeResponse {
    let Ok(_place) = permits.acquire().await else { return ProbeResponse::NoResponse };
    let probe_timeout =
        if question.mode == ProbeMode::Decisive { DECISIVE_PROBE_TIMEOUT } else { ROUTINE_PROBE_TIMEOUT };
    timeout(probe_timeout, connect(question.address())).await.unwrap_or(ProbeResponse::NoResponse)
}

async fn connect(target: SocketAddr) -> ProbeResponse {
    let began = Instant::now();
    let connected = TcpStream::connect(target).await;
    let time = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
    match connected {
        Ok(stream) => {
            if responds_to_close(stream).await {
                ProbeResponse::Responded(time)
            } else {
                ProbeResponse::NoResponse
            }
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => ProbeResponse::Refused(time),
        Err(_) => ProbeResponse::NoResponse,
    }
}

/// Half-closes the connection. Returns whether the peer sends data or closes too.
async fn responds_to_close(mut stream: TcpStream) -> bool {
    let shutdown = stream.shutdown().await;
    // Read any greeting that the probed server sends: closing a socket with unread data would reset the connection.
    match shutdown.and(stream.read(&mut [0; 512]).await) {
        Ok(_) => true,
        Err(error) => matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::NotConnected),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::peer_probe::targets::{ProbeEndpoint, ProbeTolerance};
    use tokio::net::TcpListener;

    fn question(at: SocketAddr, mode: ProbeMode) -> EndpointProbe {
        EndpointProbe { target: ProbeEndpoint { at, program: ProbeTolerance::Delicate }, mode }
    }

    async fn answer(at: SocketAddr, mode: ProbeMode) -> ProbeResponse {
        let round = probe_round(vec![question(at, mode)], &Semaphore::new(1)).await;
        let [(_, answer)] = &round[..] else { panic!("{round:?}") };
        *answer
    }

    #[tokio::test]
    async fn probe_distinguishes_response_refusal_and_unaccepted_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(
            matches!(answer(address, ProbeMode::Routine).await, ProbeResponse::Refused(_)),
            "port 0 is nobody's"
        );
        // The kernel completes the TCP handshake, but the process never calls `accept`, so the probe gets no response.
        assert_eq!(answer(address, ProbeMode::Decisive).await, ProbeResponse::NoResponse);
        let closing = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut read = Vec::new();
                stream.read_to_end(&mut read).await.unwrap();
            }
        };
        let heard = tokio::select! {
            () = closing => ProbeResponse::NoResponse,
            heard = answer(address, ProbeMode::Decisive) => heard,
        };
        assert!(matches!(heard, ProbeResponse::Responded(_)), "{heard:?}");
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = closed.local_addr().unwrap();
        assert!(matches!(answer(address, ProbeMode::Decisive).await, ProbeResponse::Refused(_)));
    }

    #[tokio::test]
    async fn remaining_probes_are_cancelled_after_first_response() {
        let greeting = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let spared = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (first, last) = (greeting.local_addr().unwrap(), spared.local_addr().unwrap());
        let greets = async {
            loop {
                greeting.accept().await.unwrap().0.write_all(b"hello").await.unwrap();
            }
        };
        let mut questions = vec![question(first, ProbeMode::Decisive); INITIAL_DECISIVE_PROBES];
        questions.push(question(last, ProbeMode::Decisive));
        let permits = Semaphore::new(8);
        let answers = tokio::select! {
            () = greets => Vec::new(),
            answers = probe_round(questions, &permits) => answers,
        };
        assert!(matches!(answers[..], [(_, ProbeResponse::Responded(_))]), "{answers:?}");
        let came = timeout(HEDGE_DELAY * 2, spared.accept()).await;
        assert!(came.is_err(), "{came:?}");
    }
}
