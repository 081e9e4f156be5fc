//! Filters that wait, in both HTTP versions.

use super::http2::{Client, headers, serve_app};
use super::*;
use crate::steps::FILTER_TIMEOUT;
use crate::{
    FilterAction, FilterContext, FilterList, FilterStage, HeaderEdit, MirrorSender, ProxyErrorKind,
    RequestFilter, forward_mirror, mirror_channel,
};
use futures::FutureExt;
use http::{HeaderMap, Response};
use sealane_route::matches::RouteRequest;
use std::io;
use std::pin::Pin;
use std::task::{Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Instant;

enum Verdict {
    Allow,
    Deny,
    Mirror(MirrorSender),
}

/// Waits for the test's verdict, and then adds its name to the request and the response.
struct WaitingFilter {
    name: &'static str,
    queries: mpsc::UnboundedSender<oneshot::Sender<Verdict>>,
    verdict: Option<oneshot::Receiver<Verdict>>,
}

impl<D> RequestFilter<D> for WaitingFilter {
    const STAGE: FilterStage = FilterStage::Access;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, D>,
        cx: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        assert_eq!(context.request.method(), b"POST");
        let verdict = self.verdict.get_or_insert_with(|| {
            let (query, verdict) = oneshot::channel();
            self.queries.send(query).unwrap();
            verdict
        });
        let (verdict, plan) = (ready!(verdict.poll_unpin(cx)).unwrap(), context.plan.edit());
        plan.request_edits.push(HeaderEdit::add("filter", self.name));
        plan.response_edits.push(HeaderEdit::add("filter", self.name));
        match verdict {
            Verdict::Allow => {}
            Verdict::Mirror(mirror) => plan.mirrors.push(mirror),
            Verdict::Deny => {
                return Poll::Ready(FilterAction::reject(ProxyError::new(ProxyErrorKind::Denied, "no")));
            }
        }
        Poll::Ready(FilterAction::Continue)
    }
}

/// The filters that wait for a verdict.
struct Queries(mpsc::UnboundedReceiver<oneshot::Sender<Verdict>>);

impl Queries {
    async fn next(&mut self) -> oneshot::Sender<Verdict> {
        within(self.0.recv()).await.unwrap()
    }

    async fn answer(&mut self, verdict: Verdict) {
        settle().await;
        assert!(self.next().await.send(verdict).is_ok());
    }
}

/// Fails every read, as a socket does after a reset.
struct ResetReader;

impl AsyncRead for ResetReader {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
    }
}

enum ClientKind {
    Http1,
    /// The proxy sees this client's close as a reset.
    ResettingHttp1,
    Http2,
}

/// Connects to a proxy with the waiting filters `a` and `b`.
fn connect(kind: ClientKind) -> (DuplexStream, Queries, TestApp) {
    let ((proxy, app), (client, mut stream)) = (TestProxy::new(), duplex(1024 * KIB));
    let (sender, queries) = mpsc::unbounded_channel();
    let filters = move || {
        let filter = |name| WaitingFilter { name, queries: sender.clone(), verdict: None };
        FilterList::of(filter("a")).then(filter("b"))
    };
    let (limits, dispatch) = (proxy.limits, move || proxy.clone());
    tokio::spawn(async move {
        match kind {
            ClientKind::Http1 => {
                drop(crate::http1::serve(&mut stream, Vec::new(), limits, filters, dispatch).await)
            }
            ClientKind::ResettingHttp1 => {
                let (reader, writer) = tokio::io::split(stream);
                let mut stream = tokio::io::join(reader.chain(ResetReader), writer);
                crate::http1::serve(&mut stream, Vec::new(), limits, filters, dispatch).await;
            }
            ClientKind::Http2 => {
                drop(crate::http2::serve(&mut stream, Vec::new(), limits, filters, dispatch).await)
            }
        }
    });
    (client, Queries(queries), app)
}

const HEAD: &str = "POST / HTTP/1.1|Content-Length: 3||";

#[tokio::test(start_paused = true)]
async fn http1_request_waits_for_each_filter_in_order() {
    let (mut client, mut queries, mut app) = connect(ClientKind::Http1);
    send(&mut client, &format!("{HEAD}one{HEAD}")).await;
    queries.answer(Verdict::Deny).await;
    let denial = received(&mut client).await;
    assert!(denial.starts_with("HTTP/1.1 403 ") && denial.ends_with("|filter: a||no\n"), "{denial}");

    // The body and a half-close arrive during the wait.
    queries.answer(Verdict::Allow).await;
    send(&mut client, "two").await;
    client.shutdown().await.unwrap();
    settle().await;
    assert!(app.0.is_empty());
    queries.answer(Verdict::Allow).await;
    let mut server = app.accept().await;
    assert_eq!(received(&mut server).await, "POST / HTTP/1.1|Content-Length: 3|filter: a|filter: b||two");
    send(&mut server, "HTTP/1.1 204 No Content||").await;
    assert_eq!(received(&mut client).await, "HTTP/1.1 204 No Content|filter: a|filter: b||");
}

#[tokio::test(start_paused = true)]
async fn http2_request_waits_for_each_filter_in_order_and_blocks_no_other_stream() {
    let (client, mut queries, app) = connect(ClientKind::Http2);
    let (client, mut app) = (Client::new(client).await, serve_app(app));
    let (response, _send) = client.post(HeaderMap::new());
    queries.answer(Verdict::Allow).await;
    let waiting = queries.next().await;

    let (denial, _send) = client.post(HeaderMap::new());
    queries.answer(Verdict::Deny).await;
    let denial = within(denial).await.unwrap();
    assert!(denial.status() == 403 && denial.headers().get_all("filter").iter().eq(["a"]), "{denial:?}");
    assert!(app.is_empty());

    assert!(waiting.send(Verdict::Allow).is_ok());
    let (_, request, mut respond) = within(app.recv()).await.unwrap();
    let expected = headers(&[("filter", "a"), ("filter", "b")]);
    assert_eq!(*request.headers(), expected);
    respond.send_response(Response::new(()), true).unwrap();
    assert_eq!(*within(response).await.unwrap().headers(), expected);
}

#[tokio::test(start_paused = true)]
async fn http2_body_that_arrives_during_the_wait_reaches_the_application_and_the_mirror() {
    let (client, mut queries, app) = connect(ClientKind::Http2);
    let (client, trailers) = (Client::new(client).await, headers(&[("sum", "1")]));
    let (_response, mut send) = client.post(HeaderMap::new());
    send.send_data("pay".into(), false).unwrap();
    send.send_trailers(trailers.clone()).unwrap();
    let ((mirror_proxy, mirror_app), (mirror, copy)) = (TestProxy::new(), mirror_channel(&Limits::DEFAULT));
    tokio::spawn(forward_mirror(copy, Limits::DEFAULT, mirror_proxy));
    queries.answer(Verdict::Allow).await;
    queries.answer(Verdict::Mirror(mirror)).await;
    for mut app in [app, mirror_app].map(serve_app) {
        let (_, mut request, _respond) = within(app.recv()).await.unwrap();
        assert_eq!(within(request.body_mut().data()).await.unwrap().unwrap(), "pay");
        assert_eq!(within(request.body_mut().trailers()).await.unwrap().as_ref(), Some(&trailers));
    }
}

#[tokio::test(start_paused = true)]
async fn http1_client_that_leaves_cancels_the_waiting_filter() {
    let (mut client, mut queries, app) = connect(ClientKind::ResettingHttp1);
    send(&mut client, HEAD).await;
    let waiting = queries.next().await;
    drop(client);
    settle().await;
    assert!(waiting.is_closed() && app.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn http2_client_that_leaves_cancels_the_waiting_filter() {
    let (client, mut queries, app) = connect(ClientKind::Http2);
    let client = Client::new(client).await;
    let (_response, mut send) = client.post(HeaderMap::new());
    send.send_data("pay".into(), true).unwrap();
    let waiting = queries.next().await;
    send.send_reset(h2::Reason::CANCEL);
    settle().await;
    assert!(waiting.is_closed() && app.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn filter_that_never_decides_gives_503() {
    let began = Instant::now();
    let (mut http1_client, _http1_queries, http1_app) = connect(ClientKind::Http1);
    let (http2_client, _http2_queries, http2_app) = connect(ClientKind::Http2);
    send(&mut http1_client, HEAD).await;
    let (response, _send) = Client::new(http2_client).await.post(HeaderMap::new());
    assert!(read_to_close(&mut http1_client).await.starts_with(b"HTTP/1.1 503 "));
    assert_eq!(within(response).await.unwrap().status(), 503);
    assert_eq!(began.elapsed().as_secs(), FILTER_TIMEOUT.as_secs());
    assert!(http1_app.0.is_empty() && http2_app.0.is_empty());
}
