use super::answer::CheckAnswer;
use super::messages::{
    CheckResponse, DeniedHttpResponse, HeaderValue, HeaderValueOption, OkHttpResponse, Status,
};
use bytes::Bytes;
use prost::Message;
use sealane_core::time::Millis;
use sealane_http::subrequest::Subresponse;
use sealane_route::access::AuthorizerKind;
use sealane_route::access::{Authorizer, AuthorizerProtocol};

/// The Service `auth/opa`, which may set `x-user`.
pub(crate) fn authorizer(protocol: AuthorizerProtocol) -> Authorizer {
    Authorizer {
        service: "auth/opa".parse().unwrap(),
        kind: AuthorizerKind::Service,
        path: String::new(),
        admit_statuses: Vec::new(),
        client_headers: Vec::new(),
        port: 80,
        protocol,
        timeout: Authorizer::MAX_TIMEOUT,
        path_prefix: String::new(),
        request_headers: Vec::new(),
        response_headers: vec!["x-user".to_owned()],
        policy_created: Millis(0),
    }
}

fn options(headers: &[(&'static str, &'static str)]) -> Vec<HeaderValueOption> {
    let header = |&(key, value): &(&'static str, &'static str)| HeaderValue {
        key: key.into(),
        value: value.into(),
        raw_value: Bytes::new(),
    };
    headers.iter().map(|field| HeaderValueOption { header: Some(header(field)) }).collect()
}

pub(crate) fn admitting(headers: &[(&'static str, &'static str)]) -> CheckResponse {
    CheckResponse {
        status: Some(Status { code: 0 }),
        denied_response: None,
        ok_response: Some(OkHttpResponse { headers: options(headers), ..OkHttpResponse::default() }),
    }
}

pub(crate) fn refusing(code: i32, headers: &[(&'static str, &'static str)]) -> CheckResponse {
    let denied = DeniedHttpResponse {
        status: Some(Status { code }),
        headers: options(headers),
        body: "log in".into(),
    };
    CheckResponse { status: Some(Status { code: 7 }), denied_response: Some(denied), ok_response: None }
}

/// The body of a gRPC response.
pub(crate) fn framed(answer: &CheckResponse) -> Bytes {
    [&[0][..], &u32::try_from(answer.encoded_len()).unwrap().to_be_bytes(), &answer.encode_to_vec()]
        .concat()
        .into()
}

fn decode(grpc_status: Option<u8>, body: Bytes) -> String {
    let response = Subresponse { status: 200, grpc_status, body, ..Subresponse::default() };
    match CheckAnswer::decode(&authorizer(AuthorizerProtocol::Grpc), &response) {
        Ok(CheckAnswer::Admit(edits)) => format!("admit with {}", edits.request_headers.len()),
        Ok(CheckAnswer::Refuse { status, headers, .. }) => {
            format!("{} with {}", status.as_u16(), headers.len())
        }
        Err(error) => format!("{error:?}"),
    }
}

#[test]
fn grpc_authorizer_admits_only_with_a_clear_and_valid_answer() {
    let reserved =
        [("Content-Length", "1"), ("connection", "close"), ("proxy-status", "a"), ("Location", "/")];
    for (answer, expected) in [
        (admitting(&[("X-User", "a"), ("x-other", "b")]), "admit with 1"),
        (CheckResponse { ok_response: None, ..admitting(&[]) }, "admit with 0"),
        (CheckResponse { status: Some(Status { code: 7 }), ..admitting(&[]) }, "403 with 0"),
        (refusing(0, &[]), "403 with 0"),
        (refusing(302, &reserved), "302 with 1"),
        (refusing(101, &[]), "Status(101)"),
        (CheckResponse::default(), "NoDecision"),
        (CheckResponse { status: None, ..refusing(403, &[]) }, "NoDecision"),
        (admitting(&[("x-user", "a\r\nb: c")]), "InvalidHeader"),
        (refusing(403, &[("a", "a\r\nb: c")]), "InvalidHeader"),
        (refusing(403, &[("a", "b"); 101]), "TooManyHeaders"),
    ] {
        assert_eq!(decode(Some(0), framed(&answer)), expected, "{answer:?}");
    }
}

#[test]
fn incomplete_call_to_an_authorizer_admits_nothing() {
    let whole = framed(&admitting(&[("x-user", "a")]));
    for length in 0..whole.len() {
        assert_eq!(decode(Some(0), whole.slice(..length)), "InvalidMessage");
    }
    assert_eq!(decode(Some(0), whole.repeat(2).into()), "InvalidMessage");
    assert_eq!(decode(None, whole.clone()), "InvalidMessage");
    assert_eq!(decode(Some(13), whole), "GrpcStatus(13)");
}
