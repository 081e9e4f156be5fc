//! Handles diagnostic queries that operators send through the federation servers: logs and test calls.
//!
//! The agent returns its own log and forwards other queries to its proxies.
//!
//! Invariant: every query gets an answer or an error within the timeout. Concurrency is limited.

use crate::proxy_api::registry::Proxies;
use futures::stream::{self, StreamExt};
use sealane_core::text::one_line;
use sealane_proto::answer_chunks::{log, refused};
use sealane_proto::summary::v1::answer::Kind as Said;
use sealane_proto::summary::v1::ask::Kind as Asked;
use sealane_proto::summary::v1::{Answer, Ask, LogLines, Logs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

/// The name of the agent's own log.
pub const AGENT: &str = "agent";
/// Selects all logs of the cluster.
pub const ALL: &str = "*";

const AT_ONCE: usize = 8;
/// Slightly longer than the proxy's own timeout.
const PATIENCE: Duration = Duration::from_secs(22);
/// Total timeout for collecting the logs of all proxies.
const ALL_LOGS: Duration = Duration::from_secs(15);
/// How many proxies a query for all logs covers. Unhealthy proxies come first.
const MOST: usize = 48;
const BESIDE: usize = 8;
/// Byte limit per program in a query for all logs. Servers forward at most 8 MiB in 256 parts.
const SHARE: usize = 64 * 1024;

/// The error for an incomplete answer.
const BROKE_OFF: &str = "the proxy disconnected before it finished, or its response was too large";

/// Answers diagnostic queries. Clones share the concurrency limit.
#[derive(Debug, Clone)]
pub struct Answers {
    proxies: Proxies,
    turns: Arc<Semaphore>,
}

impl Answers {
    /// Creates a handler that forwards queries to `proxies`.
    #[must_use]
    pub fn new(proxies: Proxies) -> Self {
        Answers { proxies, turns: Arc::new(Semaphore::new(AT_ONCE)) }
    }

    /// Handles a query. The answer has one or more parts, and is dropped silently if the receiver is closed.
    pub fn take(&self, ask: Ask, reply: mpsc::Sender<Answer>) {
        let Ok(turn) = Arc::clone(&self.turns).try_acquire_owned() else {
            let busy = format!("the agent handles at most {AT_ONCE} queries at a time: try again");
            // Drop the rejection if the client's queue is full.
            let _ = reply.try_send(refused(ask.number, busy));
            return;
        };
        let answers = self.clone();
        tokio::spawn(async move {
            let _turn = turn;
            // A closed receiver needs no answer.
            let _ = answers.answer(ask, &reply).await;
        });
    }

    async fn answer(&self, mut ask: Ask, reply: &mpsc::Sender<Answer>) -> Result<(), Gone> {
        ask.by = one_line(ask.by);
        let (by, number) = (ask.by.as_str(), ask.number);
        match &ask.kind {
            Some(Asked::Logs(Logs { program, lines })) => {
                tracing::info!(
                    by,
                    program = one_line(program.clone()),
                    "logs of this cluster were requested"
                );
                match program.as_str() {
                    "" | AGENT => give(AGENT, own_log(*lines), number, false, reply).await,
                    ALL => {
                        let lines = *lines;
                        give(AGENT, newest(own_log(lines)), number, true, reply).await?;
                        self.all_logs(&ask, lines, reply).await
                    }
                    proxy => {
                        let proxy = proxy.to_owned();
                        self.pass(Some(&proxy), ask, reply).await
                    }
                }
            }
            Some(Asked::Call(call)) => {
                tracing::info!(by, "a test call from a proxy of this cluster was requested");
                let proxy = Some(call.proxy.clone()).filter(|proxy| !proxy.is_empty());
                self.pass(proxy.as_deref(), ask, reply).await
            }
            None => {
                let why = "this agent version does not support the query: upgrade the chart sealane-cluster, or the agent";
                send(reply, refused(number, why)).await
            }
        }
    }

    /// Forwards the query to a proxy and relays its answer.
    async fn pass(&self, proxy: Option<&str>, ask: Ask, reply: &mpsc::Sender<Answer>) -> Result<(), Gone> {
        let number = ask.number;
        let why = match self.proxies.ask(proxy, ask) {
            Err(why) => why,
            Ok(mut answers) => match relay(&mut answers, Instant::now() + PATIENCE, reply).await? {
                None => return Ok(()),
                Some(why) => why,
            },
        };
        send(reply, refused(number, why)).await
    }

    /// Streams the proxies' logs as they arrive, and names each proxy that does not respond.
    async fn all_logs(&self, ask: &Ask, lines: u32, reply: &mpsc::Sender<Answer>) -> Result<(), Gone> {
        let (mut proxies, end) = (self.proxies.askable(), Instant::now() + ALL_LOGS);
        let unasked = proxies.len().saturating_sub(MOST);
        proxies.truncate(MOST);
        // Collect the futures first: the compiler cannot prove that a stream with this closure is `Send`.
        let logs: Vec<_> =
            proxies.into_iter().map(|proxy| self.one_log(proxy, ask, lines, end, reply)).collect();
        let mut asking = stream::iter(logs).buffer_unordered(BESIDE);
        while let Some(sent) = asking.next().await {
            sent?;
        }
        let last = match unasked {
            0 => unlogged(ask.number, String::new(), String::new()),
            n => unlogged(
                ask.number,
                format!("{n} more proxies"),
                format!("at most {MOST} proxies are queried at a time"),
            ),
        };
        send(reply, last).await
    }

    async fn one_log(
        &self,
        (id, name): (u64, String),
        ask: &Ask,
        lines: u32,
        end: Instant,
        reply: &mpsc::Sender<Answer>,
    ) -> Result<(), Gone> {
        let kind = Some(Asked::Logs(Logs { program: String::new(), lines }));
        let question = Ask { number: ask.number, by: ask.by.clone(), kind };
        let log = match self.proxies.ask_one(id, question) {
            Err(why) => Err(why),
            Ok(mut answers) => gather(&mut answers, end).await,
        };
        match log {
            Ok(lines) => give(&name, newest(lines), ask.number, true, reply).await,
            Err(why) => {
                let part = Answer { more: true, ..unlogged(ask.number, name, why) };
                send(reply, part).await
            }
        }
    }
}

/// A placeholder for a log that could not be fetched.
fn unlogged(number: u64, program: String, silent: String) -> Answer {
    let kind = Said::Logs(LogLines { lines: Vec::new(), program, silent });
    Answer { number, more: false, kind: Some(kind) }
}

/// The receiver of the answer was closed.
#[derive(Debug)]
struct Gone;

async fn send(reply: &mpsc::Sender<Answer>, answer: Answer) -> Result<(), Gone> {
    reply.send(answer).await.map_err(|_| Gone)
}

fn own_log(lines: u32) -> Vec<String> {
    sealane_log::last(usize::try_from(lines).unwrap_or(usize::MAX))
}

/// The newest lines that fit the byte limit of one program.
fn newest(mut lines: Vec<String>) -> Vec<String> {
    let mut left = SHARE;
    let fits = |line: &&String| {
        let fits = line.len() <= left;
        left = left.saturating_sub(line.len());
        fits
    };
    let kept = lines.iter().rev().take_while(fits).count();
    lines.split_off(lines.len() - kept)
}

/// Sends one program's log. `more` means that other logs follow.
async fn give(
    program: &str,
    lines: Vec<String>,
    number: u64,
    more: bool,
    reply: &mpsc::Sender<Answer>,
) -> Result<(), Gone> {
    for mut part in log(number, lines) {
        part.more |= more;
        if let Some(Said::Logs(said)) = &mut part.kind {
            program.clone_into(&mut said.program);
        }
        send(reply, part).await?;
    }
    Ok(())
}

/// The next part of a proxy's answer, or the error.
async fn next(answers: &mut mpsc::Receiver<Answer>, end: Instant) -> Result<Answer, String> {
    match timeout_at(end, answers.recv()).await {
        Ok(Some(Answer { kind: Some(Said::Refused(why)), .. })) => Err(why),
        Ok(Some(part)) => Ok(part),
        Ok(None) => Err(BROKE_OFF.to_owned()),
        Err(_) => Err("the query to the proxy timed out".to_owned()),
    }
}

/// Relays a proxy's answer part by part. Returns the reason if the answer is incomplete.
async fn relay(
    answers: &mut mpsc::Receiver<Answer>,
    end: Instant,
    reply: &mpsc::Sender<Answer>,
) -> Result<Option<String>, Gone> {
    loop {
        let part = match next(answers, end).await {
            Ok(part) => part,
            Err(why) => return Ok(Some(why)),
        };
        let more = part.more;
        send(reply, part).await?;
        if !more {
            return Ok(None);
        }
    }
}

/// Collects the whole log of a proxy.
async fn gather(answers: &mut mpsc::Receiver<Answer>, end: Instant) -> Result<Vec<String>, String> {
    let mut lines = Vec::new();
    loop {
        let part = next(answers, end).await?;
        if let Some(Said::Logs(said)) = part.kind {
            lines.extend(said.lines);
            // Bound the memory: a pod's owner could make its proxy send lines forever.
            let surplus = lines.len().saturating_sub(sealane_log::KEPT);
            lines.drain(..surplus);
        }
        if !part.more {
            return Ok(lines);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn asked(kind: Option<Asked>) -> Vec<Answer> {
        let (reply, mut answers) = mpsc::channel(1);
        Answers::new(Proxies::default()).take(Ask { number: 7, by: "ann".to_owned(), kind }, reply);
        let mut all = Vec::new();
        while let Some(answer) = answers.recv().await {
            all.push(answer);
        }
        all
    }

    #[tokio::test]
    async fn a_cluster_without_proxies_gives_its_agents_log_and_says_why_it_calls_nobody() {
        for program in ["", AGENT, ALL] {
            let said = asked(Some(Asked::Logs(Logs { program: program.to_owned(), lines: 5 }))).await;
            let Some(Said::Logs(first)) = &said[0].kind else { panic!("{said:?}") };
            assert_eq!(first.program, AGENT);
            let more: Vec<bool> = said.iter().map(|part| part.more).collect();
            assert_eq!(more.iter().position(|more| !more), Some(said.len() - 1), "{said:?}");
        }
        let proxy = Some(Asked::Logs(Logs { program: "shop/cart-0".to_owned(), lines: 5 }));
        assert_eq!(asked(proxy).await, [refused(7, "no proxy shop/cart-0 is connected to this agent")]);
        let why = "no proxy that supports diagnostic queries is connected to this agent";
        assert_eq!(asked(Some(Asked::Call(Default::default()))).await, [refused(7, why)]);
        assert!(matches!(&asked(None).await[0].kind, Some(Said::Refused(why)) if why.contains("upgrade")));
    }

    #[tokio::test]
    async fn an_answer_is_relayed_to_its_end_or_the_reason_is_given() {
        let (reply, mut passed) = mpsc::channel(8);
        let (proxy, mut answers) = mpsc::channel(8);
        let end = Instant::now() + PATIENCE;
        let said = log(7, vec!["a line".to_owned()]);
        for part in said.iter().chain(&said) {
            proxy.send(part.clone()).await.unwrap();
        }
        assert_eq!(relay(&mut answers, end, &reply).await.unwrap(), None);
        assert_eq!(passed.recv().await.as_ref(), said.first());
        assert_eq!(gather(&mut answers, end).await.unwrap(), ["a line"]);
        proxy.send(refused(7, "busy")).await.unwrap();
        assert_eq!(relay(&mut answers, end, &reply).await.unwrap().as_deref(), Some("busy"));
        drop(proxy);
        assert_eq!(gather(&mut answers, end).await.unwrap_err(), BROKE_OFF);
    }

    #[test]
    fn the_last_lines_have_their_share() {
        let lines: Vec<String> = (0..100).map(|n| format!("{n:0>1000}")).collect();
        let kept = newest(lines.clone());
        assert_eq!(kept[..], lines[lines.len() - SHARE / 1000..]);
        assert_eq!(newest(lines[..3].to_vec()), lines[..3]);
    }
}
