//! Handles diagnostic queries that operators send through the federation servers: logs, test calls, routes and taps.
//!
//! The agent answers for its own log and for routes, and forwards other queries to its proxies.
//!
//! Invariant: every query gets an answer or an error within the timeout. Concurrency is limited.

use super::tap;
use crate::connection_stats::ProxyStatsCollector;
use crate::health::cluster_dns;
use crate::proxy_api::registry::ProxyRegistry;
use crate::route_queries::RouteQuerySources;
use futures::stream::{self, StreamExt};
use sealane_core::name::ServiceKey;
use sealane_core::text::one_line;
use sealane_proto::answer_chunks::{log, refused};
use sealane_proto::convert::field;
use sealane_proto::summary::v1::answer::Kind as Said;
use sealane_proto::summary::v1::ask::Kind as Asked;
use sealane_proto::summary::v1::{Answer, Ask, LogLines, Logs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

/// The name of the agent's own log.
pub const AGENT_LOG: &str = "agent";
/// The selector in a log query that requests the logs of the agent and all its proxies.
pub const ALL_LOGS_SELECTOR: &str = "*";

const MAX_CONCURRENT_QUERIES: usize = 8;
/// Timeout for a query forwarded to a proxy, slightly longer than the proxy's own timeout.
const PROXY_QUERY_TIMEOUT: Duration = Duration::from_secs(22);
/// Total timeout for collecting the logs of all proxies.
const ALL_LOGS_TIMEOUT: Duration = Duration::from_secs(15);
/// How many proxies a query for all logs covers. Unhealthy proxies come first.
const MAX_QUERIED_PROXIES: usize = 48;
const MAX_CONCURRENT_LOG_FETCHES: usize = 8;
/// Byte limit for the log of one agent or proxy in a query for all logs. Servers forward at most 8 MiB in 256 parts.
const MAX_LOG_BYTES_PER_PROGRAM: usize = 64 * 1024;

/// The error for an incomplete answer.
const TRUNCATED_ANSWER_ERROR: &str =
    "the proxy disconnected before it finished, or its response was too large";

/// Answers diagnostic queries. Clones share the concurrency limit.
#[derive(Debug, Clone)]
pub struct QueryHandler {
    proxies: ProxyRegistry,
    routes: Option<RouteQuerySources>,
    /// Knows the proxies of each service. `None` unless the cluster allows taps.
    taps: Option<ProxyStatsCollector>,
    /// Knows the callers of each service, whose proxies make its test calls.
    stats: ProxyStatsCollector,
    /// Whether a test call begins with a query of the cluster's DNS server.
    has_name_step: bool,
    permits: Arc<Semaphore>,
}

impl QueryHandler {
    /// Creates a handler that forwards queries to `proxies`.
    #[must_use]
    pub fn new(proxies: ProxyRegistry) -> Self {
        QueryHandler {
            proxies,
            routes: None,
            taps: None,
            stats: ProxyStatsCollector::default(),
            has_name_step: false,
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES)),
        }
    }

    /// Prefers the proxies of a service's callers for its test calls.
    #[must_use]
    pub fn with_callers(self, stats: ProxyStatsCollector) -> Self {
        QueryHandler { stats, ..self }
    }

    /// Sets whether a test call begins with the import's name. It needs [`Self::with_routes`].
    #[must_use]
    pub fn with_name_step(self, has_name_step: bool) -> Self {
        QueryHandler { has_name_step, ..self }
    }

    /// Allows taps if `stats` is set.
    #[must_use]
    pub fn with_taps(self, stats: Option<ProxyStatsCollector>) -> Self {
        QueryHandler { taps: stats, ..self }
    }

    /// Also answers queries about routes.
    #[must_use]
    pub fn with_routes(self, routes: RouteQuerySources) -> Self {
        QueryHandler { routes: Some(routes), ..self }
    }

    /// Runs on a blocking thread, because compiling routes takes a while.
    async fn answer_routes(&self, query: Vec<u8>) -> Result<Vec<u8>, String> {
        let (routes, proxies) =
            (self.routes.clone().ok_or("this agent has no routes")?, self.proxies.clone());
        let stats = self.stats.clone();
        let answer = tokio::task::spawn_blocking(move || routes.answer(&query, &proxies, &stats));
        answer.await.map_err(|error| error.to_string())?
    }

    /// Handles a query. The answer has one or more parts, and is dropped silently if the receiver is closed.
    pub fn handle(&self, ask: Ask, reply: mpsc::Sender<Answer>) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            let busy =
                format!("the agent handles at most {MAX_CONCURRENT_QUERIES} queries at a time: try again");
            // Drop the "busy" answer to the query if the reply channel is full.
            let _ = reply.try_send(refused(ask.number, busy));
            return;
        };
        let answers = self.clone();
        tokio::spawn(async move {
            let _turn = permit;
            // Ignore the error: it only means that the requester has stopped waiting for the answer.
            let _ = answers.answer(ask, &reply).await;
        });
    }

    async fn answer(&self, mut ask: Ask, reply: &mpsc::Sender<Answer>) -> Result<(), ReceiverClosed> {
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
                    "" | AGENT_LOG => send_log(AGENT_LOG, own_log(*lines), number, false, reply).await,
                    ALL_LOGS_SELECTOR => {
                        let lines = *lines;
                        send_log(AGENT_LOG, newest(own_log(lines)), number, true, reply).await?;
                        self.all_logs(&ask, lines, reply).await
                    }
                    proxy => {
                        let proxy = proxy.to_owned();
                        self.forward_to_proxy(&proxy, ask, reply).await
                    }
                }
            }
            Some(Asked::Call(call)) => {
                tracing::info!(by, "a test call from a proxy of this cluster was requested");
                let proxy = Some(call.proxy.clone()).filter(|proxy| !proxy.is_empty());
                let service = field::required(call.service.clone(), "service").ok();
                send(reply, self.test_call(proxy.as_deref(), service, ask).await).await
            }
            Some(Asked::Routes(query)) => {
                let kind =
                    Some(self.answer_routes(query.clone()).await.map_or_else(Said::Refused, Said::Routes));
                send(reply, Answer { number, more: false, kind }).await
            }
            Some(Asked::Tap(filter)) => {
                let events = tap::poll(&self.proxies, self.taps.as_ref(), by, filter).await;
                send(
                    reply,
                    Answer { number, more: false, kind: Some(events.map_or_else(Said::Refused, Said::Tap)) },
                )
                .await
            }
            None => {
                let why = "this agent version does not support the query: upgrade the chart sealane-cluster, or the agent";
                send(reply, refused(number, why)).await
            }
        }
    }

    /// Has a proxy make a test call, and resolves the service's name meanwhile.
    async fn test_call(&self, proxy: Option<&str>, service: Option<ServiceKey>, ask: Ask) -> Answer {
        let number = ask.number;
        let callers = service.as_ref().map(|service| self.stats.callers_of(service)).unwrap_or_default();
        let call = async {
            next_part(&mut self.proxies.query(proxy, &callers, ask)?, Instant::now() + PROXY_QUERY_TIMEOUT)
                .await
        };
        let name = async {
            let common = self.routes.as_ref().filter(|_| self.has_name_step)?.common.borrow().clone()?;
            cluster_dns::resolve_step(common.outbound.get(service.as_ref()?)?).await
        };
        let (answer, name) = tokio::join!(call, name);
        let mut answer = answer.unwrap_or_else(|why| refused(number, why));
        if let (Some(Said::Hops(steps)), Some(name)) = (&mut answer.kind, name) {
            steps.hops.insert(0, name);
        }
        Answer { more: false, ..answer }
    }

    /// Forwards the query to a proxy and relays its answer.
    async fn forward_to_proxy(
        &self,
        proxy: &str,
        ask: Ask,
        reply: &mpsc::Sender<Answer>,
    ) -> Result<(), ReceiverClosed> {
        let number = ask.number;
        let why = match self.proxies.query(Some(proxy), &Default::default(), ask) {
            Err(why) => why,
            Ok(mut answers) => {
                match relay(&mut answers, Instant::now() + PROXY_QUERY_TIMEOUT, reply).await? {
                    None => return Ok(()),
                    Some(why) => why,
                }
            }
        };
        send(reply, refused(number, why)).await
    }

    /// Streams the proxies' logs as they arrive, and names each proxy that does not respond.
    async fn all_logs(
        &self,
        ask: &Ask,
        lines: u32,
        reply: &mpsc::Sender<Answer>,
    ) -> Result<(), ReceiverClosed> {
        let (mut proxies, deadline) = (self.proxies.queryable(), Instant::now() + ALL_LOGS_TIMEOUT);
        let unasked = proxies.len().saturating_sub(MAX_QUERIED_PROXIES);
        proxies.truncate(MAX_QUERIED_PROXIES);
        // Collect the futures first: the compiler cannot prove that a stream with this closure is `Send`.
        let logs: Vec<_> =
            proxies.into_iter().map(|proxy| self.one_log(proxy, ask, lines, deadline, reply)).collect();
        let mut asking = stream::iter(logs).buffer_unordered(MAX_CONCURRENT_LOG_FETCHES);
        while let Some(sent) = asking.next().await {
            sent?;
        }
        let last = match unasked {
            0 => missing_log(ask.number, String::new(), String::new()),
            n => missing_log(
                ask.number,
                format!("{n} more proxies"),
                format!("at most {MAX_QUERIED_PROXIES} proxies are queried at a time"),
            ),
        };
        send(reply, last).await
    }

    async fn one_log(
        &self,
        (id, name): (u64, String),
        ask: &Ask,
        lines: u32,
        deadline: Instant,
        reply: &mpsc::Sender<Answer>,
    ) -> Result<(), ReceiverClosed> {
        let kind = Some(Asked::Logs(Logs { program: String::new(), lines }));
        let question = Ask { number: ask.number, by: ask.by.clone(), kind };
        let log = match self.proxies.query_connection(id, question) {
            Err(why) => Err(why),
            Ok(mut answers) => collect_log(&mut answers, deadline).await,
        };
        match log {
            Ok(lines) => send_log(&name, newest(lines), ask.number, true, reply).await,
            Err(why) => {
                let part = Answer { more: true, ..missing_log(ask.number, name, why) };
                send(reply, part).await
            }
        }
    }
}

/// A placeholder for a log that could not be fetched.
fn missing_log(number: u64, program: String, reason: String) -> Answer {
    let kind = Said::Logs(LogLines { lines: Vec::new(), program, silent: reason });
    Answer { number, more: false, kind: Some(kind) }
}

/// The requester of a diagnostic query closed the channel for the answer.
#[derive(Debug)]
struct ReceiverClosed;

async fn send(reply: &mpsc::Sender<Answer>, answer: Answer) -> Result<(), ReceiverClosed> {
    reply.send(answer).await.map_err(|_| ReceiverClosed)
}

fn own_log(lines: u32) -> Vec<String> {
    sealane_log::last(usize::try_from(lines).unwrap_or(usize::MAX))
}

/// The newest log lines that fit in `MAX_LOG_BYTES_PER_PROGRAM`.
fn newest(mut lines: Vec<String>) -> Vec<String> {
    let mut left = MAX_LOG_BYTES_PER_PROGRAM;
    let fits = |line: &&String| {
        let fits = line.len() <= left;
        left = left.saturating_sub(line.len());
        fits
    };
    let count = lines.iter().rev().take_while(fits).count();
    lines.split_off(lines.len() - count)
}

/// Sends the log of the agent or of one proxy as an answer to a query. `more` means that other logs follow.
async fn send_log(
    program: &str,
    lines: Vec<String>,
    number: u64,
    more: bool,
    reply: &mpsc::Sender<Answer>,
) -> Result<(), ReceiverClosed> {
    for mut part in log(number, lines) {
        part.more |= more;
        if let Some(Said::Logs(log_lines)) = &mut part.kind {
            program.clone_into(&mut log_lines.program);
        }
        send(reply, part).await?;
    }
    Ok(())
}

/// The next part of a proxy's answer, or the error.
pub(super) async fn next_part(
    answers: &mut mpsc::Receiver<Answer>,
    deadline: Instant,
) -> Result<Answer, String> {
    match timeout_at(deadline, answers.recv()).await {
        Ok(Some(Answer { kind: Some(Said::Refused(why)), .. })) => Err(why),
        Ok(Some(part)) => Ok(part),
        Ok(None) => Err(TRUNCATED_ANSWER_ERROR.to_owned()),
        Err(_) => Err("the query to the proxy timed out".to_owned()),
    }
}

/// Relays a proxy's answer part by part. Returns the reason if the answer is incomplete.
async fn relay(
    answers: &mut mpsc::Receiver<Answer>,
    deadline: Instant,
    reply: &mpsc::Sender<Answer>,
) -> Result<Option<String>, ReceiverClosed> {
    loop {
        let part = match next_part(answers, deadline).await {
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
async fn collect_log(answers: &mut mpsc::Receiver<Answer>, deadline: Instant) -> Result<Vec<String>, String> {
    let mut lines = Vec::new();
    loop {
        let part = next_part(answers, deadline).await?;
        if let Some(Said::Logs(log_lines)) = part.kind {
            lines.extend(log_lines.lines);
            // Bound the memory: a pod's owner could make its proxy send lines forever.
            let surplus = lines.len().saturating_sub(sealane_log::MAX_RECENT_LINES);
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
        QueryHandler::new(ProxyRegistry::default())
            .handle(Ask { number: 7, by: "ann".to_owned(), kind }, reply);
        let mut all = Vec::new();
        while let Some(answer) = answers.recv().await {
            all.push(answer);
        }
        all
    }

    #[tokio::test]
    async fn cluster_without_proxies_returns_agent_log_and_rejects_test_calls() {
        for program in ["", AGENT_LOG, ALL_LOGS_SELECTOR] {
            let log_lines = asked(Some(Asked::Logs(Logs { program: program.to_owned(), lines: 5 }))).await;
            let Some(Said::Logs(first)) = &log_lines[0].kind else { panic!("{log_lines:?}") };
            assert_eq!(first.program, AGENT_LOG);
            let more: Vec<bool> = log_lines.iter().map(|part| part.more).collect();
            assert_eq!(more.iter().position(|more| !more), Some(log_lines.len() - 1), "{log_lines:?}");
        }
        let proxy = Some(Asked::Logs(Logs { program: "shop/cart-0".to_owned(), lines: 5 }));
        assert_eq!(asked(proxy).await, [refused(7, "no proxy shop/cart-0 is connected to this agent")]);
        let tap = asked(Some(Asked::Tap(Default::default()))).await;
        assert!(matches!(&tap[0].kind, Some(Said::Refused(why)) if why.contains("--allow-tap")));
        let why = "no proxy that supports diagnostic queries is connected to this agent";
        assert_eq!(asked(Some(Asked::Call(Default::default()))).await, [refused(7, why)]);
        assert!(matches!(&asked(None).await[0].kind, Some(Said::Refused(why)) if why.contains("upgrade")));
    }

    #[tokio::test]
    async fn answer_is_relayed_completely_or_fails_with_reason() {
        let (reply, mut passed) = mpsc::channel(8);
        let (proxy, mut answers) = mpsc::channel(8);
        let deadline = Instant::now() + PROXY_QUERY_TIMEOUT;
        let log_lines = log(7, vec!["a line".to_owned()]);
        for part in log_lines.iter().chain(&log_lines) {
            proxy.send(part.clone()).await.unwrap();
        }
        assert_eq!(relay(&mut answers, deadline, &reply).await.unwrap(), None);
        assert_eq!(passed.recv().await.as_ref(), log_lines.first());
        assert_eq!(collect_log(&mut answers, deadline).await.unwrap(), ["a line"]);
        proxy.send(refused(7, "busy")).await.unwrap();
        assert_eq!(relay(&mut answers, deadline, &reply).await.unwrap().as_deref(), Some("busy"));
        drop(proxy);
        assert_eq!(collect_log(&mut answers, deadline).await.unwrap_err(), TRUNCATED_ANSWER_ERROR);
    }

    #[test]
    fn log_is_truncated_to_newest_lines() {
        let lines: Vec<String> = (0..100).map(|n| format!("{n:0>1000}")).collect();
        let retained = newest(lines.clone());
        assert_eq!(retained[..], lines[lines.len() - MAX_LOG_BYTES_PER_PROGRAM / 1000..]);
        assert_eq!(newest(lines[..3].to_vec()), lines[..3]);
    }
}
