//! Decodes an authorizer's answer.

use super::CheckError;
use super::messages::{CheckResponse, HeaderValueOption};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};
use prost::Message;
use sealane_http::HeaderEdit;
use sealane_http::subrequest::Subresponse;
use sealane_route::access::{Authorizer, AuthorizerProtocol, is_authorizer_header};

/// The most headers of an answer that are passed on, to the application or to the client.
pub(super) const MAX_HEADERS: usize = 100;

/// An authorizer's decision.
#[derive(Debug, PartialEq)]
pub(crate) enum CheckAnswer {
    /// Forward the request, with these listed headers.
    Admit(Vec<HeaderEdit>),
    /// Send this response to the client.
    Refuse { status: StatusCode, headers: Vec<(HeaderName, HeaderValue)>, body: Bytes },
}

impl CheckAnswer {
    pub(crate) fn decode(authorizer: &Authorizer, response: &Subresponse) -> Result<Self, CheckError> {
        match (authorizer.protocol, response.status) {
            (AuthorizerProtocol::Grpc, 200) => decode_grpc(authorizer, response),
            (AuthorizerProtocol::Http, 200) => admit(authorizer, response.headers()),
            (AuthorizerProtocol::Http, status @ ..500) => {
                refuse(status.into(), response.headers(), response.body.clone())
            }
            (_, status) => Err(CheckError::Status(status.into())),
        }
    }
}

fn decode_grpc(authorizer: &Authorizer, response: &Subresponse) -> Result<CheckAnswer, CheckError> {
    let message = match (response.grpc_status, response.body.split_first_chunk::<5>()) {
        (Some(status @ 1..), _) => return Err(CheckError::GrpcStatus(status)),
        (Some(0), Some((&[0, length @ ..], message)))
            if u32::from_be_bytes(length) as usize == message.len() =>
        {
            CheckResponse::decode(response.body.slice_ref(message)).ok()
        }
        _ => None,
    };
    let CheckResponse { status, denied_response, ok_response } = message.ok_or(CheckError::InvalidMessage)?;
    match (status.map(|status| status.code), denied_response, ok_response) {
        (Some(0), None, ok) | (None, None, ok @ Some(_)) => {
            admit(authorizer, fields(&ok.unwrap_or_default().headers))
        }
        (Some(0) | None, ..) => Err(CheckError::NoDecision),
        (Some(_), denied, _) => {
            let denied = denied.unwrap_or_default();
            let status = denied.status.map(|status| status.code).filter(|code| *code != 0);
            refuse(status.unwrap_or(403), fields(&denied.headers), denied.body)
        }
    }
}

fn fields(options: &[HeaderValueOption]) -> impl Iterator<Item = (&[u8], &[u8])> {
    options.iter().filter_map(|option| option.header.as_ref()).map(|header| {
        let value = if header.value.is_empty() { &header.raw_value } else { &header.value };
        (&header.key[..], value.trim_ascii())
    })
}

fn admit<'a>(
    authorizer: &Authorizer,
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<CheckAnswer, CheckError> {
    let mut edits = Vec::new();
    for (name, value) in fields {
        if let Some(listed) =
            authorizer.response_headers.iter().find(|listed| name.eq_ignore_ascii_case(listed.as_bytes()))
        {
            if value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
                return Err(CheckError::InvalidHeader);
            }
            edits.push(HeaderEdit::add(listed.clone(), value));
        }
    }
    (edits.len() <= MAX_HEADERS).then_some(CheckAnswer::Admit(edits)).ok_or(CheckError::TooManyHeaders)
}

fn refuse<'a>(
    code: i32,
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    body: Bytes,
) -> Result<CheckAnswer, CheckError> {
    let status = u16::try_from(code).ok().filter(|code| (200..600).contains(code));
    let status = status.and_then(|code| StatusCode::from_u16(code).ok()).ok_or(CheckError::Status(code))?;
    let mut headers = Vec::new();
    for (name, value) in fields {
        let name = HeaderName::from_bytes(name).map_err(|_| CheckError::InvalidHeader)?;
        if is_authorizer_header(name.as_str()) && name != "proxy-status" {
            headers.push((name, HeaderValue::from_bytes(value).map_err(|_| CheckError::InvalidHeader)?));
        }
    }
    (headers.len() <= MAX_HEADERS)
        .then_some(CheckAnswer::Refuse { status, headers, body })
        .ok_or(CheckError::TooManyHeaders)
}
