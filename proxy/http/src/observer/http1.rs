//! Follows the messages of an HTTP/1 connection.

use super::outline::{HeadOutline, RequestMethod};
use super::{HeadBuffer, ObservedResponse, RequestRecorder};
use crate::codec::upgrade::names_only_h2c;
use crate::codec::{BodyFraming, BodyScanner, ParseError};
use crate::http1::{RequestView, may_end_head};
use crate::limits::Limits;
use crate::proxy_status::ProxyStatus;
use sealane_balance::outcome::AttemptEnd;
use std::collections::VecDeque;

/// The most requests that may wait for their responses.
const MAX_PIPELINED_REQUESTS: usize = 128;

pub(super) struct Http1Observer<T> {
    request_head: HeadBuffer,
    request_body: Option<BodyScanner>,
    /// Whether the client sent bytes that are no request. The earlier requests may still get their responses.
    is_client_lost: bool,
    /// Whether the last request has HTTP2-Settings, so that the server may switch to HTTP/2.
    offers_h2c: bool,
    /// The request at which the server switched to HTTP/2. Its response follows on stream 1.
    pub(super) upgraded: Option<T>,
    waiting: VecDeque<(RequestMethod, T)>,
    response_head: HeadBuffer,
    /// The response to the first waiting request, once its head is complete.
    response: Option<(ObservedResponse, BodyScanner)>,
}

impl<T> Default for Http1Observer<T> {
    fn default() -> Self {
        let (request_head, response_head, waiting) = Default::default();
        Http1Observer {
            request_head,
            request_body: None,
            is_client_lost: false,
            offers_h2c: false,
            upgraded: None,
            waiting,
            response_head,
            response: None,
        }
    }
}

impl HeadBuffer {
    /// Takes a head from the start of `bytes`, or else keeps them all. `read` gets a complete head. The outer `None` means that
    /// this is no head.
    fn take_head<H>(
        &mut self,
        bytes: &mut &[u8],
        limits: &Limits,
        read: impl FnOnce(&HeadOutline<'_>, &[u8]) -> Result<H, ParseError>,
    ) -> Option<Option<H>> {
        let earlier = self.bytes.len();
        let new = &bytes[..bytes.len().min(limits.max_head_bytes - earlier)];
        let all = if earlier == 0 {
            new
        } else {
            self.push(new, limits)?;
            if may_end_head(&self.bytes, earlier, limits) { &self.bytes[..] } else { &[] }
        };
        let Some(outline) = HeadOutline::scan(all) else {
            if new.len() < bytes.len() {
                return None;
            }
            if earlier == 0 {
                self.push(new, limits)?;
            }
            *bytes = &[];
            return Some(None);
        };
        let head = read(&outline, &all[..outline.len]).ok()?;
        *bytes = bytes.get(outline.len.checked_sub(earlier)?..)?;
        if earlier > 0 {
            *self = HeadBuffer::default();
        }
        Some(Some(head))
    }
}

impl<T> Http1Observer<T> {
    pub(super) fn on_client_bytes(
        &mut self,
        mut bytes: &[u8],
        recorder: &mut impl RequestRecorder<Request = T>,
        limits: &Limits,
    ) -> Option<()> {
        while !bytes.is_empty() && !self.is_client_lost {
            self.is_client_lost = self.read_request(&mut bytes, recorder, limits).is_none();
        }
        (!self.is_client_lost || !self.waiting.is_empty()).then_some(())
    }

    fn read_request(
        &mut self,
        bytes: &mut &[u8],
        recorder: &mut impl RequestRecorder<Request = T>,
        limits: &Limits,
    ) -> Option<()> {
        if let Some(body) = self.request_body.as_mut().filter(|body| !body.is_done()) {
            *bytes = &bytes[body.scan(bytes).ok()?..];
            return Some(());
        }
        let read = |outline: &HeadOutline<'_>, bytes: &[u8]| {
            self.offers_h2c = outline.has_http2_settings;
            Ok((outline.request()?, recorder.begin(&RequestView::new(bytes))))
        };
        if let Some(((method, framing), request)) = self.request_head.take_head(bytes, limits, read)? {
            // Accept what a lenient server accepts.
            self.request_body = Some(BodyScanner::response(framing, limits));
            self.waiting.push_back((method, request));
        }
        (self.waiting.len() < MAX_PIPELINED_REQUESTS).then_some(())
    }

    /// Leaves in `bytes` what follows a switch to HTTP/2.
    pub(super) fn on_server_bytes(
        &mut self,
        bytes: &mut &[u8],
        recorder: &mut impl RequestRecorder<Request = T>,
        limits: &Limits,
    ) -> Option<()> {
        while !bytes.is_empty() && self.upgraded.is_none() {
            match &mut self.response {
                Some((_, body)) => *bytes = &bytes[body.scan(bytes).ok()?..],
                None => self.read_response_head(bytes, limits)?,
            }
            if let Some((response, _)) = self.response.take_if(|(_, body)| body.is_done()) {
                let (method, request) = self.waiting.pop_front()?;
                let is_tunnel = method.opens_tunnel(response.record.status);
                recorder.end(request, response.with_end(AttemptEnd::Complete));
                if is_tunnel {
                    return None;
                }
            }
        }
        if self.is_in_response() {
            recorder.begin_response(&mut self.waiting.front_mut()?.1);
        }
        Some(())
    }

    pub(super) fn is_in_response(&self) -> bool {
        self.response.is_some()
    }

    fn read_response_head(&mut self, bytes: &mut &[u8], limits: &Limits) -> Option<()> {
        let (method, _) = self.waiting.front()?;
        let mut is_h2c = false;
        let read = |outline: &HeadOutline<'_>, bytes: &[u8]| {
            let (status, framing) = outline.response(*method)?;
            is_h2c = status == 101 && self.offers_h2c && names_only_h2c(bytes);
            let mut response = ObservedResponse::new(status, None, ProxyStatus::of_http1(status, bytes));
            response.record.end = (framing == BodyFraming::UntilClose).then_some(AttemptEnd::Complete);
            Ok((response, BodyScanner::response(framing, limits)))
        };
        let response = self.response_head.take_head(bytes, limits, read)?;
        if is_h2c {
            self.upgraded = self.waiting.pop_front().map(|(_, request)| request);
            return Some(());
        }
        self.response =
            response.filter(|(response, _)| response.record.status >= 200 || response.record.status == 101);
        Some(())
    }

    pub(super) fn close(self, recorder: &mut impl RequestRecorder<Request = T>) {
        let mut begun = self.response.map(|(response, _)| response);
        for (_, request) in self.waiting {
            recorder.end(request, begun.take().unwrap_or_default());
        }
    }
}
