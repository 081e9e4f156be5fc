//! Diagnostic queries that an operator sends to this proxy through its agent: the log tail, test calls and taps.
//!
//! Invariant: a query is cheap and changes nothing. Concurrency is limited and each query has a timeout. A test call can
//! reach only imports and allowed outside hosts, which local applications can call too.

use crate::context::ProxyContext;
use crate::outbound::test_call::{self, TestCallRequest, TestHost};
use crate::telemetry::sinks::tap::TooManyTaps;
use sealane_core::text::one_line;
use sealane_proto::answer_chunks::{log, refused};
use sealane_proto::convert::field;
use sealane_proto::summary::v1::answer::Kind as Said;
use sealane_proto::summary::v1::ask::Kind as Asked;
use sealane_proto::summary::v1::{Answer, Ask, Call};
use sealane_route::egress::HostName;
use std::fmt;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

/// The maximum number of concurrent diagnostic queries. Further ones are refused.
const MAX_CONCURRENT_QUERIES: usize = 4;
/// The maximum length of a test call's HTTP path.
const MAX_PATH_LEN: usize = 1024;

/// Why a query is refused.
#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("the proxy handles at most {MAX_CONCURRENT_QUERIES} queries at a time: try again")]
    Busy,
    #[error("this version of the proxy does not support the query: upgrade it")]
    Unsupported,
    #[error("invalid query: {0}")]
    Invalid(#[from] sealane_proto::InvalidMessage),
    #[error(
        "the request path is valid only if it begins with `/`, has at most {MAX_PATH_LEN} characters and is valid in a URL: \
         percent-encode other characters, as in %20"
    )]
    Path,
    #[error("a test connection needs a valid host and a port")]
    Host,
    #[error(transparent)]
    Tap(#[from] TooManyTaps),
}

/// Handles diagnostic queries.
#[derive(Clone)]
pub(crate) struct ProxyQueryHandler {
    context: Arc<ProxyContext>,
    permits: Arc<Semaphore>,
}

impl fmt::Debug for ProxyQueryHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyQueryHandler").finish_non_exhaustive()
    }
}

impl ProxyQueryHandler {
    /// Creates the handler for diagnostic queries.
    pub(crate) fn new(context: Arc<ProxyContext>) -> Self {
        ProxyQueryHandler { context, permits: Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES)) }
    }

    /// Handles a query in the background. The response has one or more parts, which are dropped if the receiver is closed.
    pub(crate) fn handle(&self, ask: Ask, reply: mpsc::Sender<Answer>) {
        let number = ask.number;
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            // Refuse the query as busy. If the reply channel is full too, the refusal is dropped.
            let _ = reply.try_send(refused(number, QueryError::Busy.to_string()));
            return;
        };
        let answers = self.clone();
        tokio::spawn(async move {
            let _turn = permit;
            let answered = answers.answer(ask).await;
            for part in answered.unwrap_or_else(|error| vec![refused(number, error.to_string())]) {
                if reply.send(part).await.is_err() {
                    return;
                }
            }
        });
    }

    async fn answer(&self, ask: Ask) -> Result<Vec<Answer>, QueryError> {
        let Ask { number, by, kind } = ask;
        let by = one_line(by);
        Ok(match kind {
            Some(Asked::Logs(asked)) => {
                tracing::info!(by, lines = asked.lines, "log tail requested");
                log(number, sealane_log::last(usize::try_from(asked.lines).unwrap_or(usize::MAX)))
            }
            Some(Asked::Call(call)) if !call.host.is_empty() => {
                let address = call.host.parse().ok().map(TestHost::Address);
                let host = address.or_else(|| HostName::parse(&call.host).map(TestHost::Name));
                let (host, port) =
                    host.zip(field::optional_port(call.port, "port")?).ok_or(QueryError::Host)?;
                tracing::info!(by, host = call.host, port, "test connection requested");
                let hops = test_call::connect_outside(&self.context, host, port).await;
                vec![Answer { number, more: false, kind: Some(Said::Hops(hops)) }]
            }
            Some(Asked::Call(call)) => {
                let request = parse(call)?;
                tracing::info!(by, service = %request.service, http = request.http_path, "test call requested");
                let hops = test_call::call(&self.context, &request).await;
                vec![Answer { number, more: false, kind: Some(Said::Hops(hops)) }]
            }
            Some(Asked::Tap(mut tap)) => {
                let service = field::required(tap.service.take(), "service")?;
                let events = self.context.metrics.sinks.poll_tap(service, tap)?;
                vec![Answer { number, more: false, kind: Some(Said::Tap(events)) }]
            }
            Some(Asked::Routes(_)) | None => return Err(QueryError::Unsupported),
        })
    }
}

/// Validates a test call request.
fn parse(call: Call) -> Result<TestCallRequest, QueryError> {
    let Call { service, port, cluster, http_path, proxy: _, host: _ } = call;
    let service = field::required(service, "service")?;
    let port = field::optional_port(port, "port")?;
    let cluster = field::optional_name(cluster.as_deref(), "cluster")?;
    // Validate the path, because it is written into an HTTP request line.
    let is_path = |path: &String| {
        path.starts_with('/')
            && path.len() <= MAX_PATH_LEN
            && path.bytes().all(|byte| byte.is_ascii_graphic())
            && path.parse::<http::Uri>().is_ok()
    };
    if http_path.as_ref().is_some_and(|path| !is_path(path)) {
        return Err(QueryError::Path);
    }
    Ok(TestCallRequest { service, port, cluster, http_path })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{ProxyChain, echo_at_end, service};
    use sealane_proto::Wire;

    fn call(http_path: Option<&str>) -> Call {
        let service = Some(service().to_wire());
        Call { service, http_path: http_path.map(str::to_owned), ..Call::default() }
    }

    #[test]
    fn invalid_http_path_is_rejected() {
        assert_eq!(parse(call(Some("/a?b=%20"))).unwrap().http_path.as_deref(), Some("/a?b=%20"));
        for path in
            ["", "a", "/a b", "/a<b", "/a\r\nHost: other", "/ü", &format!("/{}", "a".repeat(MAX_PATH_LEN))]
        {
            assert!(parse(call(Some(path))).unwrap_err().to_string().contains("begins with `/`"), "{path}");
        }
        assert!(parse(Call { port: Some(0), ..call(None) }).unwrap_err().to_string().contains("port"));
        assert!(parse(Call::default()).unwrap_err().to_string().contains("service"));
    }

    #[tokio::test]
    async fn each_query_is_answered_or_refused() {
        let chain = ProxyChain::to(echo_at_end().await).await;
        let answers = ProxyQueryHandler::new(Arc::clone(&chain.client.context));
        let ask = async |kind: Option<Asked>| {
            let (reply, mut replies) = mpsc::channel(1);
            answers.handle(Ask { number: 7, by: "ann".to_owned(), kind }, reply);
            let answer = replies.recv().await.unwrap();
            assert_eq!((answer.number, answer.more), (7, false));
            answer.kind.unwrap()
        };
        let Said::Hops(hops) = ask(Some(Asked::Call(call(None)))).await else { panic!("no hops") };
        assert_eq!(hops.proxy, "spiffe://east.test/ns/shop/sa/web");
        assert_eq!(hops.hops.last().map(|hop| hop.name.as_str()), Some("application"));
        let own = echo_at_end().await;
        let local = Call { host: own.ip().to_string(), port: Some(own.port().into()), ..Call::default() };
        let Said::Hops(hops) = ask(Some(Asked::Call(local))).await else { panic!("no hops") };
        assert!(hops.hops.last().unwrap().failed.starts_with("not tested"), "{hops:?}");
        assert!(matches!(ask(Some(Asked::Logs(Default::default()))).await, Said::Logs(_)));
        assert!(matches!(ask(None).await, Said::Refused(why) if why.contains("upgrade")));
    }
}
