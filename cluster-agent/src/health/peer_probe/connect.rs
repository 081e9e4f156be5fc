//! One round of questions to a cluster's endpoints: connections that are ended at once.
//!
//! The agent ends its side (RFC 9293, section 3.6: a half-closed connection) and waits until the other side says or ends
//! something. A kernel takes connections for programs that hang, but only one that runs ends one.

use super::state::{Answer, Manner, Question};
use futures::stream::{FuturesUnordered, StreamExt};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// How long an endpoint may take to take a connection and to end it: a little less than the time between two rounds.
const ANSWER: Duration = Duration::from_millis(900);
/// The same where much hangs on it, and it is asked but once: a packet that is lost is sent again after a second.
const LOOK: Duration = Duration::from_secs(2);
/// How many are asked in earnest at once. The others follow only when no program has answered for a while.
const FIRST: usize = 3;
const HEAD_START: Duration = Duration::from_millis(300);

/// Asks them all; when a program answers one that was asked in earnest, the others are left alone.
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

/// Whether the other side says something, or ends the connection whose end it was told.
async fn ends(mut stream: TcpStream) -> bool {
    let ours = stream.shutdown().await;
    // Room for a greeting: a connection that is closed with something unread is broken off.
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
        // The kernel takes the connection for a program that does not.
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
