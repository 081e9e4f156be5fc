//! Decodes an authorizer's answer.

use super::CheckError;
use super::messages::{CheckResponse, HeaderValueOption, OkHttpResponse};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};
use prost::Message;
use sealane_http::subrequest::Subresponse;
use sealane_route::access::{Authorizer, AuthorizerProtocol, is_authorizer_header};

/// The most headers of an answer that are passed on, to the application or to the client.
pub(super) const MAX_HEADERS: usize = 100;

/// An authorizer's decision.
#[derive(Debug, PartialEq)]
pub(crate) enum CheckAnswer {
    /// Forward the request, with these changes.
    Admit(Admission),
    /// Send this response to the client.
    Refuse { status: StatusCode, headers: Vec<(HeaderName, HeaderValue)>, body: Bytes },
}

/// A header's name in lower case, and its value.
pub(crate) type HeaderField = (String, Vec<u8>);

/// What an admitting answer changes.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Admission {
    /// The listed headers for the application.
    pub(crate) request_headers: Vec<HeaderField>,
    /// The listed headers for the client.
    pub(crate) client_headers: Vec<HeaderField>,
    pub(crate) removed_headers: Vec<String>,
    pub(crate) removed_parameters: Vec<String>,
}

impl CheckAnswer {
    pub(crate) fn decode(authorizer: &Authorizer, response: &Subresponse) -> Result<Self, CheckError> {
        match (authorizer.protocol, response.status) {
            (AuthorizerProtocol::Grpc, 200) => decode_grpc(authorizer, response),
            (AuthorizerProtocol::Http, status) if authorizer.admits(status) => {
                Ok(CheckAnswer::Admit(Admission {
                    request_headers: listed(&authorizer.response_headers, response.headers())?,
                    client_headers: listed(&authorizer.client_headers, response.headers())?,
                    ..Admission::default()
                }))
            }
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
        (Some(0), None, ok) | (None, None, ok @ Some(_)) => admit(authorizer, ok.unwrap_or_default()),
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

fn admit(authorizer: &Authorizer, ok: OkHttpResponse) -> Result<CheckAnswer, CheckError> {
    if ok.headers_to_remove.len() + ok.query_parameters_to_remove.len() > MAX_HEADERS {
        return Err(CheckError::TooManyHeaders);
    }
    let removed = ok.headers_to_remove.iter().map(|name| name.to_ascii_lowercase());
    Ok(CheckAnswer::Admit(Admission {
        request_headers: listed(&authorizer.response_headers, fields(&ok.headers))?,
        client_headers: listed(&authorizer.client_headers, fields(&ok.response_headers_to_add))?,
        removed_headers: removed.filter(|name| is_authorizer_header(name)).collect(),
        removed_parameters: ok.query_parameters_to_remove,
    }))
}

/// The fields whose names a policy lists.
fn listed<'a>(
    names: &[String],
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<Vec<HeaderField>, CheckError> {
    let (mut found, lists_all) = (Vec::new(), names.iter().any(|name| name == Authorizer::ANY_HEADER));
    let is_listed =
        |name: &[u8]| lists_all || names.iter().any(|listed| name.eq_ignore_ascii_case(listed.as_bytes()));
    for (name, value) in fields.filter(|(name, _)| is_listed(name)) {
        if value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
            return Err(CheckError::InvalidHeader);
        }
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        found.extend(is_authorizer_header(&name).then(|| (name, value.to_vec())));
    }
    (found.len() <= MAX_HEADERS).then_some(found).ok_or(CheckError::TooManyHeaders)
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
