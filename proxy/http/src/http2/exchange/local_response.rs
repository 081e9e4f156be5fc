//! Sends a response of the proxy itself.

use super::response::LastData;
use super::{Exchange, ExchangeEnd};
use crate::dispatch::Dispatch;
use crate::error::ProxyError;
use crate::event::RequestEvent;
use crate::filter::RequestFilter;
use crate::plan::{LocalResponse, edit_response_header_map};
use crate::steps::report;
use bytes::Bytes;
use h2::{Reason, SendStream};
use http::Method;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long a client may take to read the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

impl<F: RequestFilter<D>, D: Dispatch> Exchange<'_, F, D> {
    /// Sends the head; `None` if the client is gone.
    fn send_local_head(
        &mut self,
        response: &LocalResponse,
        is_end_of_stream: bool,
    ) -> Option<SendStream<Bytes>> {
        let error = response.error();
        let (mut response, grpc_status) = response.to_http2(self.is_grpc, &self.client.limits);
        edit_response_header_map(response.status(), response.headers_mut(), self.plan.response_edits());
        report(
            &mut self.dispatch,
            RequestEvent::LocalResponse { status: response.status().as_u16(), grpc_status, error },
        );
        self.respond.send_response(response, is_end_of_stream).ok()
    }

    /// Sends an error, which has no body.
    pub(super) fn send_error(&mut self, error: ProxyError) -> ExchangeEnd {
        let send = self.send_local_head(&LocalResponse::Error(error), true);
        if send.is_some() { ExchangeEnd::Answered } else { ExchangeEnd::Aborted }
    }

    /// Sends a whole response. Until its body is written, the request stays in flight and counts in the buffer budget.
    pub(super) async fn send_local_response(&mut self, response: LocalResponse) -> ExchangeEnd {
        let data = match &response {
            LocalResponse::Refusal(refusal) if !self.is_grpc && self.head.method() != Method::HEAD => {
                refusal.sent_body()
            }
            _ => Bytes::new(),
        };
        let _reservation = match self.reserve_head(data.len()) {
            Ok(reservation) => reservation,
            Err(error) => return self.fail(error.into()),
        };
        let Some(mut send) = self.send_local_head(&response, data.is_empty()) else {
            return ExchangeEnd::Aborted;
        };
        if data.is_empty() {
            return ExchangeEnd::Answered;
        }
        let (_on_drop, written) = oneshot::channel();
        if send.send_data(Bytes::from_owner(LastData { data, _on_drop }), true).is_err() {
            return ExchangeEnd::Aborted;
        }
        if timeout(BODY_TIMEOUT, written).await.is_err() {
            send.send_reset(Reason::CANCEL);
            return ExchangeEnd::Aborted;
        }
        ExchangeEnd::Answered
    }
}
