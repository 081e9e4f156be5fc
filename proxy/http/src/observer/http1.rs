//! Follows the messages of an HTTP/1 connection.

use super::{HeadBuffer, ObservedResponse, RequestRecorder, proxy_error};
use crate::codec::{BodyScanner, ParseError, RequestHead, head, parse_request, parse_response};
use crate::http1::{RequestView, may_end_head};
use crate::limits::Limits;
use std::collections::VecDeque;

/// The most requests that may wait for their responses.
const MAX_PIPELINED_REQUESTS: usize = 128;

pub(super) struct Http1Observer<T> {
    request_head: HeadBuffer,
    request_body: Option<BodyScanner>,
    /// Whether the client sent bytes that are no request. The earlier requests may still get their responses.
    is_client_lost: bool,
    waiting: VecDeque<(RequestHead, T)>,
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
            waiting,
            response_head,
            response: None,
        }
    }
}

impl HeadBuffer {
    /// Takes a head from the start of `bytes`, or else keeps them all. `parse` returns a complete head with its length. The outer
    /// `None` means that this is no head.
    fn take_head<H>(
        &mut self,
        bytes: &mut &[u8],
        limits: &Limits,
        parse: impl FnOnce(&[u8]) -> Result<Option<(H, usize)>, ParseError>,
    ) -> Option<Option<H>> {
        let earlier = self.bytes.len();
        let parsed = if earlier == 0 {
            parse(bytes).ok()?
        } else {
            self.push(&bytes[..bytes.len().min(limits.max_head_bytes - earlier)], limits)?;
            if may_end_head(&self.bytes, earlier, limits) { parse(&self.bytes).ok()? } else { None }
        };
        let Some((head, length)) = parsed else {
            if earlier == 0 {
                self.push(bytes, limits)?;
            }
            *bytes = &[];
            return Some(None);
        };
        *bytes = bytes.get(length.checked_sub(earlier)?..)?;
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
        let parse = |bytes: &[u8]| {
            Ok(parse_request(bytes, limits)?.map(|head| {
                let (length, request) = (head.len, recorder.begin(&RequestView::new(&bytes[..head.len])));
                ((head, request), length)
            }))
        };
        if let Some((head, request)) = self.request_head.take_head(bytes, limits, parse)? {
            // Accept what a lenient server accepts.
            self.request_body = Some(BodyScanner::response(head.body, limits));
            self.waiting.push_back((head, request));
        }
        (self.waiting.len() < MAX_PIPELINED_REQUESTS).then_some(())
    }

    pub(super) fn on_server_bytes(
        &mut self,
        mut bytes: &[u8],
        recorder: &mut impl RequestRecorder<Request = T>,
        limits: &Limits,
    ) -> Option<()> {
        while !bytes.is_empty() {
            match &mut self.response {
                Some((_, body)) => bytes = &bytes[body.scan(bytes).ok()?..],
                None => self.read_response_head(&mut bytes, limits)?,
            }
            if let Some((response, _)) = self.response.take_if(|(_, body)| body.is_done()) {
                let (head, request) = self.waiting.pop_front()?;
                let is_tunnel = response.status == 101 || head.is_connect && response.status < 300;
                recorder.end(request, response);
                if is_tunnel {
                    return None;
                }
            }
        }
        Some(())
    }

    fn read_response_head(&mut self, bytes: &mut &[u8], limits: &Limits) -> Option<()> {
        let (request, _) = self.waiting.front()?;
        let parse = |bytes: &[u8]| {
            Ok(parse_response(bytes, request, limits)?.map(|head| {
                let find_error = || {
                    let mut headers = head::lines(&bytes[..head.len]).filter_map(head::split_header);
                    proxy_error(headers.find(|(name, _)| name.eq_ignore_ascii_case(b"proxy-status"))?.1)
                };
                let proxy_error = if head.status >= 400 { find_error() } else { None };
                let response = ObservedResponse { status: head.status, grpc_status: None, proxy_error };
                ((response, BodyScanner::response(head.body, limits)), head.len)
            }))
        };
        let response = self.response_head.take_head(bytes, limits, parse)?;
        self.response = response.filter(|(response, _)| response.status >= 200 || response.status == 101);
        Some(())
    }

    pub(super) fn close(self, recorder: &mut impl RequestRecorder<Request = T>) {
        let mut begun = self.response.map(|(response, _)| response);
        for (_, request) in self.waiting {
            recorder.end(request, begun.take().unwrap_or_default());
        }
    }
}
