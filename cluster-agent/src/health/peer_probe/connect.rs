//! Runs one round of TCP probes against a cluster's endpoints.
//!
//! The agent half-closes each connection (RFC 9293, section 3.6) and waits for data or a close. The kernel accepts
//! connections even for a hung process, but only a running process closes one.

use super::state::{Answer, Manner, Question};
use futures::stream::{FuturesUnordered, StreamExt};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// How long an endpoint may take to accept and close a connection: slightly less than the probe interval.
const ANSWER: Duration = Duration::from_millis(900);
/// The timeout of a decisive probe, which is sent only once. It allows for a TCP retransmission after a second.
const LOOK: Duration = Duration::from_secs(2);
/// How many decisive probes start immediately, and the delay after which the others start if no process has responded.
const FIRST: usize = 3;
const HEAD_START: Duration = Duration::from_millis(300);

/// Runs all probes. Once a process responds, the remaining decisive probes are cancelled.
pub(super) async fn round(questions: Vec<Question>, room: &Semaphore) -> Vec<(Question, Answer)> {
    let mut gentle = questions.iter().filter(|question| question.manner == Manner::Gently).count();
    let mut earnest = 0;
    let mut asked: FuturesUnordered<_> = questions
        .into_iter()
        .map(|question| {
            earnest += usize::from(question.manner == Manner::InEarnest);
            let waits = question.manner == Manner::InEarnest && earnest > FIRST;
            let pause = if waits { HEAD_START } else { Duration::ZERO };
            async move {
                sleep(pause).await;
                (question, ask(question, room).await)
            }
        })
        .collect();
    let (mut answers, mut spoken) = (Vec::new(), false);
    while let Some((question, answer)) = asked.next().await {
        gentle -= usize::from(question.manner == Manner::Gently);
        spoken |= matches!(answer, Answer::Speech(_));
        answers.push((question, answer));
        if spoken && gentle == 0 {
            break;
        }
    }
    answers
}

async fn ask(question: Question, room: &Semaphore) -> Answer {
    let Ok(_place) = room.acquire().await else { return Answer::Silence };
    let patience = if question.manner == Manner::InEarnest { LOOK } else { ANSWER };
    timeout(patience, connect(question.address())).await.unwrap_or(Answer::Silence)
}

async fn connect(target: SocketAddr) -> Answer {
    let began = Instant::now();
    let connected = TcpStream::connect(target).await;
    let time = u32::try_from(began.elapsed().as_micros()).unwrap_or(u32::MAX);
    match connected {
        Ok(stream) => {
            if ends(stream).await {
                Answer::Speech(time)
            } else {
                Answer::Silence
            }
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Answer::Refusal(time),
        Err(_) => Answer::Silence,
    }
}

/// Half-closes the connection. Returns whether the peer sends data or closes too.
async fn ends(mut stream: TcpStream) -> bool {
    let ours = stream.shutdown().await;
    // Read a possible greeting: closing with unread data would reset the connection.
    match ours.and(stream.read(&mut [0; 512]).await) {
        Ok(_) => true,
        Err(error) => matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::NotConnected),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::peer_probe::targets::{Place, Program};
    use tokio::net::TcpListener;

    fn question(at: SocketAddr, manner: Manner) -> Question {
        Question { place: Place { at, program: Program::Delicate }, manner }
    }

    async fn answer(at: SocketAddr, manner: Manner) -> Answer {
        let round = round(vec![question(at, manner)], &Semaphore::new(1)).await;
        let [(_, answer)] = &round[..] else { panic!("{round:?}") };
        *answer
    }

    #[tokio::test]
    async fn a_program_speaks_a_kernel_refuses_and_a_connection_that_nobody_takes_is_no_answer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(matches!(answer(address, Manner::Gently).await, Answer::Refusal(_)), "port 0 is nobody's");
        // The kernel accepts the connection although the process does not.
        assert_eq!(answer(address, Manner::InEarnest).await, Answer::Silence);
        let closing = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut read = Vec::new();
                stream.read_to_end(&mut read).await.unwrap();
            }
        };
        let heard = tokio::select! {
            () = closing => Answer::Silence,
            heard = answer(address, Manner::InEarnest) => heard,
        };
        assert!(matches!(heard, Answer::Speech(_)), "{heard:?}");
        drop(listener);
        assert!(matches!(answer(address, Manner::InEarnest).await, Answer::Refusal(_)));
    }

    #[tokio::test]
    async fn when_one_program_has_answered_the_others_are_left_alone() {
        let greeting = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let spared = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (first, last) = (greeting.local_addr().unwrap(), spared.local_addr().unwrap());
        let greets = async {
            loop {
                greeting.accept().await.unwrap().0.write_all(b"hello").await.unwrap();
            }
        };
        let mut questions = vec![question(first, Manner::InEarnest); FIRST];
        questions.push(question(last, Manner::InEarnest));
        let room = Semaphore::new(8);
        let answers = tokio::select! {
            () = greets => Vec::new(),
            answers = round(questions, &room) => answers,
        };
        assert!(matches!(answers[..], [(_, Answer::Speech(_))]), "{answers:?}");
        let came = timeout(HEAD_START * 2, spared.accept()).await;
        assert!(came.is_err(), "{came:?}");
    }
}
