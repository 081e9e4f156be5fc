//! Questions to proxies, and who waits for which answer.
//!
//! Law: nobody waits for a proxy here. An answer that its asker does not read, or that is too large, ends with its question.

use prost::Message;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_reply::Kind as Reply;
use sealane_proto::summary::v1::{Answer, Ask};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::{self, WeakSender};
use tokio::time::timeout;
use tonic::Status as Refusal;

/// Parts of an answer that may wait for its asker: more than any log has.
const PARTS: usize = 32;
/// The largest part. Whoever owns a pod could have its proxy say anything.
const PART: usize = 64 * 1024;
/// Questions that are open at a time.
const OPEN: usize = 256;
/// How long a proxy's stream may have no room for a question.
const TAKES: Duration = Duration::from_secs(5);

type Stream = Result<wire::ProxyReply, Refusal>;

/// The open questions. A clone shares them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Questions(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// The streams of those who answer, by the numbers of their connections.
    streams: BTreeMap<u64, WeakSender<Stream>>,
    /// The pods of those that do not name them.
    pods: BTreeMap<u64, String>,
    last: u64,
    open: BTreeMap<u64, Open>,
}

#[derive(Debug)]
struct Open {
    proxy: u64,
    /// The number that the asker gave it.
    number: u64,
    reply: mpsc::Sender<Answer>,
}

impl Questions {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Nothing is half-changed under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A proxy takes questions on its stream, for as long as that is open.
    pub(crate) fn add(&self, proxy: u64, stream: &mpsc::Sender<Stream>) {
        self.lock().streams.insert(proxy, stream.downgrade());
    }

    /// Whether a proxy takes questions.
    pub(crate) fn takes(&self, proxy: u64) -> bool {
        self.lock().streams.contains_key(&proxy)
    }

    /// A proxy runs in a pod that it does not name itself.
    pub(crate) fn runs_in(&self, proxy: u64, pod: String) {
        self.lock().pods.insert(proxy, pod);
    }

    /// That pod.
    pub(crate) fn pod(&self, proxy: u64) -> Option<String> {
        self.lock().pods.get(&proxy).cloned()
    }

    /// Asks. The question has a number of ours on its way.
    pub(crate) fn ask(&self, proxy: u64, mut ask: Ask) -> Result<mpsc::Receiver<Answer>, String> {
        let mut inner = self.lock();
        inner.open.retain(|_, open| !open.reply.is_closed());
        if inner.open.len() >= OPEN {
            return Err(format!("{OPEN} questions to proxies of this cluster are open: try again"));
        }
        let stream = inner.streams.get(&proxy).and_then(WeakSender::upgrade);
        let stream = stream.ok_or("the proxy has disconnected: try again")?;
        let (reply, answers) = mpsc::channel(PARTS);
        inner.last += 1;
        let number = std::mem::replace(&mut ask.number, inner.last);
        let last = inner.last;
        inner.open.insert(last, Open { proxy, number, reply });
        drop(inner);
        let questions = self.clone();
        tokio::spawn(async move {
            let question = wire::ProxyReply { kind: Some(Reply::Ask(ask)) };
            if !matches!(timeout(TAKES, stream.send(Ok(question))).await, Ok(Ok(()))) {
                // The asker sees that nobody answers any more.
                questions.lock().open.remove(&last);
            }
        });
        Ok(answers)
    }

    /// A proxy answered. What nobody asked it is passed over.
    pub(crate) fn answered(&self, proxy: u64, mut answer: Answer) {
        let mut inner = self.lock();
        let number = answer.number;
        let Some(open) = inner.open.get(&number).filter(|open| open.proxy == proxy) else { return };
        let (is_large, more) = (answer.encoded_len() > PART, answer.more);
        answer.number = open.number;
        if is_large || open.reply.try_send(answer).is_err() || !more {
            inner.open.remove(&number);
        }
    }

    /// A proxy has disconnected: nobody waits for it any longer.
    pub(crate) fn gone(&self, proxy: u64) {
        let mut inner = self.lock();
        inner.streams.remove(&proxy);
        inner.pods.remove(&proxy);
        inner.open.retain(|_, open| open.proxy != proxy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_proto::answer_chunks::refused;

    fn ask(number: u64) -> Ask {
        Ask { number, ..Ask::default() }
    }

    async fn asked(stream: &mut mpsc::Receiver<Stream>) -> u64 {
        match stream.recv().await.unwrap().unwrap().kind {
            Some(Reply::Ask(ask)) => ask.number,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn an_answer_goes_to_its_asker_and_to_nobody_else() {
        let (questions, (stream, mut proxy)) = (Questions::default(), mpsc::channel(1));
        assert!(questions.ask(1, ask(7)).unwrap_err().contains("disconnected"));
        questions.add(1, &stream);
        let (mut one, mut two) = (questions.ask(1, ask(7)).unwrap(), questions.ask(1, ask(7)).unwrap());
        let mut numbers = [asked(&mut proxy).await, asked(&mut proxy).await];
        numbers.sort_unstable();
        // Another proxy can not answer for it.
        questions.answered(2, refused(numbers[0], "forged"));
        questions.answered(1, refused(numbers[1], "second"));
        questions.answered(1, refused(numbers[0], "first"));
        assert_eq!(one.recv().await, Some(refused(7, "first")));
        assert_eq!(two.recv().await, Some(refused(7, "second")));
        assert_eq!(one.recv().await, None, "it was the last part");
    }

    #[tokio::test]
    async fn whoever_waits_for_a_proxy_that_left_or_says_too_much_waits_no_longer() {
        let (questions, (stream, mut proxy)) = (Questions::default(), mpsc::channel(1));
        questions.add(1, &stream);
        let mut large = questions.ask(1, ask(7)).unwrap();
        questions.answered(1, refused(asked(&mut proxy).await, "x".repeat(PART)));
        assert_eq!(large.recv().await, None);
        let mut gone = questions.ask(1, ask(7)).unwrap();
        questions.gone(1);
        assert_eq!(gone.recv().await, None);
        assert!(!questions.takes(1));
    }
}
