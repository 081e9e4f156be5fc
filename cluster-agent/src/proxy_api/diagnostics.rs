//! Sends diagnostic queries to proxies and routes the answers back.
//!
//! Invariant: nothing here blocks on a proxy. A query is dropped if its answer is not read or is too large.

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

/// Answer parts buffered per query: more than any log has.
const PARTS: usize = 32;
/// Size limit of one part. A pod's owner could make its proxy send anything.
const PART: usize = 64 * 1024;
const OPEN: usize = 256;
/// How long to wait for capacity on a proxy's stream.
const TAKES: Duration = Duration::from_secs(5);

type Stream = Result<wire::ProxyReply, Refusal>;

/// The pending queries. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Questions(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// The streams of proxies that support queries, by connection ID.
    streams: BTreeMap<u64, WeakSender<Stream>>,
    /// The pods of proxies that do not report one.
    pods: BTreeMap<u64, String>,
    last: u64,
    open: BTreeMap<u64, Open>,
}

#[derive(Debug)]
struct Open {
    proxy: u64,
    /// The requester's ID for the query.
    number: u64,
    reply: mpsc::Sender<Answer>,
}

impl Questions {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // A poisoned lock is safe: no update leaves partial state.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a proxy's stream for queries until it closes.
    pub(crate) fn add(&self, proxy: u64, stream: &mpsc::Sender<Stream>) {
        self.lock().streams.insert(proxy, stream.downgrade());
    }

    /// Whether a proxy supports queries.
    pub(crate) fn takes(&self, proxy: u64) -> bool {
        self.lock().streams.contains_key(&proxy)
    }

    /// Records the pod of a proxy that does not report one.
    pub(crate) fn runs_in(&self, proxy: u64, pod: String) {
        self.lock().pods.insert(proxy, pod);
    }

    /// The pod recorded for a proxy.
    pub(crate) fn pod(&self, proxy: u64) -> Option<String> {
        self.lock().pods.get(&proxy).cloned()
    }

    /// Sends a query under a local ID.
    pub(crate) fn ask(&self, proxy: u64, mut ask: Ask) -> Result<mpsc::Receiver<Answer>, String> {
        let mut inner = self.lock();
        inner.open.retain(|_, open| !open.reply.is_closed());
        if inner.open.len() >= OPEN {
            return Err(format!("{OPEN} queries to proxies of this cluster are pending: try again"));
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
                // Dropping the entry closes the requester's channel.
                questions.lock().open.remove(&last);
            }
        });
        Ok(answers)
    }

    /// Delivers a proxy's answer. Ignores unsolicited ones.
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

    /// Fails the pending queries of a disconnected proxy.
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
        // A reply from a proxy other than the queried one is ignored.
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
