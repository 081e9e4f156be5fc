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

/// Answer parts buffered per query. No proxy log needs more parts than this.
const MAX_BUFFERED_PARTS: usize = 32;
/// Size limit of one part of a proxy's answer. A pod's owner could make the proxy send anything.
const MAX_PART_BYTES: usize = 64 * 1024;
const MAX_PENDING_QUERIES: usize = 256;
/// How long to wait for capacity on a proxy's stream.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

type ProxyReplyResult = Result<wire::ProxyReply, Refusal>;

/// The pending queries. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProxyQueries(Arc<Mutex<ProxyQueryState>>);

#[derive(Debug, Default)]
struct ProxyQueryState {
    /// The streams of proxies that support queries, by connection ID.
    streams: BTreeMap<u64, WeakSender<ProxyReplyResult>>,
    /// The pod of each proxy that does not report its own pod (gateways), by connection ID.
    pods: BTreeMap<u64, String>,
    last_id: u64,
    pending: BTreeMap<u64, PendingProxyQuery>,
}

#[derive(Debug)]
struct PendingProxyQuery {
    proxy: u64,
    /// The requester's ID for the query.
    number: u64,
    reply: mpsc::Sender<Answer>,
}

impl ProxyQueries {
    fn lock(&self) -> MutexGuard<'_, ProxyQueryState> {
        // A poisoned lock is safe: no update leaves partial state.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a proxy's stream for queries until it closes.
    pub(crate) fn add(&self, proxy: u64, stream: &mpsc::Sender<ProxyReplyResult>) {
        self.lock().streams.insert(proxy, stream.downgrade());
    }

    /// Whether a proxy supports queries.
    pub(crate) fn accepts_queries(&self, proxy: u64) -> bool {
        self.lock().streams.contains_key(&proxy)
    }

    /// Records the pod of a proxy that does not report one.
    pub(crate) fn set_pod(&self, proxy: u64, pod: String) {
        self.lock().pods.insert(proxy, pod);
    }

    /// The pod that the agent recorded for a proxy that does not report its own.
    pub(crate) fn pod(&self, proxy: u64) -> Option<String> {
        self.lock().pods.get(&proxy).cloned()
    }

    /// Sends a query to a proxy, replacing the requester's query ID with one that is unique in this agent.
    pub(crate) fn send_query(&self, proxy: u64, mut ask: Ask) -> Result<mpsc::Receiver<Answer>, String> {
        let mut inner = self.lock();
        inner.pending.retain(|_, open| !open.reply.is_closed());
        if inner.pending.len() >= MAX_PENDING_QUERIES {
            return Err(format!(
                "{MAX_PENDING_QUERIES} queries to proxies of this cluster are pending: try again"
            ));
        }
        let stream = inner.streams.get(&proxy).and_then(WeakSender::upgrade);
        let stream = stream.ok_or("the proxy has disconnected: try again")?;
        let (reply, answers) = mpsc::channel(MAX_BUFFERED_PARTS);
        inner.last_id += 1;
        let number = std::mem::replace(&mut ask.number, inner.last_id);
        let last = inner.last_id;
        inner.pending.insert(last, PendingProxyQuery { proxy, number, reply });
        drop(inner);
        let questions = self.clone();
        tokio::spawn(async move {
            let question = wire::ProxyReply { kind: Some(Reply::Ask(ask)) };
            if !matches!(timeout(SEND_TIMEOUT, stream.send(Ok(question))).await, Ok(Ok(()))) {
                // Removing the pending query closes the channel on which its requester waits.
                questions.lock().pending.remove(&last);
            }
        });
        Ok(answers)
    }

    /// Delivers a proxy's answer to the pending diagnostic query. Ignores an answer without a matching query.
    pub(crate) fn on_answer(&self, proxy: u64, mut answer: Answer) {
        let mut inner = self.lock();
        let number = answer.number;
        let Some(open) = inner.pending.get(&number).filter(|open| open.proxy == proxy) else { return };
        let (is_large, more) = (answer.encoded_len() > MAX_PART_BYTES, answer.more);
        answer.number = open.number;
        if is_large || open.reply.try_send(answer).is_err() || !more {
            inner.pending.remove(&number);
        }
    }

    /// Fails the pending queries of a disconnected proxy.
    pub(crate) fn disconnected(&self, proxy: u64) {
        let mut inner = self.lock();
        inner.streams.remove(&proxy);
        inner.pods.remove(&proxy);
        inner.pending.retain(|_, open| open.proxy != proxy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_proto::answer_chunks::refused;

    fn ask(number: u64) -> Ask {
        Ask { number, ..Ask::default() }
    }

    async fn received_query_id(stream: &mut mpsc::Receiver<ProxyReplyResult>) -> u64 {
        match stream.recv().await.unwrap().unwrap().kind {
            Some(Reply::Ask(ask)) => ask.number,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn answer_reaches_only_its_requester() {
        let (questions, (stream, mut proxy)) = (ProxyQueries::default(), mpsc::channel(1));
        assert!(questions.send_query(1, ask(7)).unwrap_err().contains("disconnected"));
        questions.add(1, &stream);
        let (mut one, mut two) =
            (questions.send_query(1, ask(7)).unwrap(), questions.send_query(1, ask(7)).unwrap());
        let mut numbers = [received_query_id(&mut proxy).await, received_query_id(&mut proxy).await];
        numbers.sort_unstable();
        // A reply from a proxy other than the queried one is ignored.
        questions.on_answer(2, refused(numbers[0], "forged"));
        questions.on_answer(1, refused(numbers[1], "second"));
        questions.on_answer(1, refused(numbers[0], "first"));
        assert_eq!(one.recv().await, Some(refused(7, "first")));
        assert_eq!(two.recv().await, Some(refused(7, "second")));
        assert_eq!(one.recv().await, None, "it was the last part");
    }

    #[tokio::test]
    async fn query_ends_on_disconnect_or_oversized_answer() {
        let (questions, (stream, mut proxy)) = (ProxyQueries::default(), mpsc::channel(1));
        questions.add(1, &stream);
        let mut large = questions.send_query(1, ask(7)).unwrap();
        questions.on_answer(1, refused(received_query_id(&mut proxy).await, "x".repeat(MAX_PART_BYTES)));
        assert_eq!(large.recv().await, None);
        let mut gone = questions.send_query(1, ask(7)).unwrap();
        questions.disconnected(1);
        assert_eq!(gone.recv().await, None);
        assert!(!questions.accepts_queries(1));
    }
}
