//! Parses Gateway API's filter `ExternalAuth` (GEP-1494) into an authorizer.

use super::rules::{RawBackend, backend_ref};
use super::{ObjectKey, Target, TargetKind, read};
use crate::access::{Authorizer, AuthorizerKind, AuthorizerProtocol, is_authorizer_header};
use crate::validation::{SpecError, ensure};
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawFilter {
    #[serde(rename = "type")]
    _type: String,
    external_auth: RawExternalAuth,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawExternalAuth {
    protocol: AuthorizerProtocol,
    backend_ref: RawBackend,
    #[serde(default)]
    grpc: RawGrpc,
    #[serde(default)]
    http: RawHttp,
    #[serde(default)]
    forward_body: RawForwardBody,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawGrpc {
    allowed_headers: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawHttp {
    path: String,
    allowed_headers: Vec<String>,
    allowed_response_headers: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawForwardBody {
    max_size: u32,
}

fn header_names(written: &[String], field: &str) -> Result<Vec<String>, SpecError> {
    let mut names = Vec::from_iter(written.iter().map(|name| name.to_ascii_lowercase()));
    names.sort_unstable();
    names.dedup();
    let reason = "must not list Host, or a framing or connection header";
    ensure(names.iter().all(|name| is_authorizer_header(name)), field, reason)?;
    Ok(names)
}

/// Parses the filter at `field`.
pub(super) fn parse(filter: &Value, field: &str, key: &ObjectKey) -> Result<Authorizer, SpecError> {
    let raw = read::<RawFilter>(filter, field)?.external_auth;
    let field = |name: &str| format!("{field}.externalAuth.{name}");
    let reason = "is not supported, because an authorizer never gets the body; remove it";
    ensure(raw.forward_body.max_size == 0, &field("forwardBody"), reason)?;
    let backend = backend_ref(&raw.backend_ref, &field("backendRef"), key)?;
    let target = backend.target.map_err(|reason| SpecError::new(field("backendRef"), reason))?;
    ensure(backend.port != 0, &field("backendRef.port"), "must be at least 1")?;
    let kind = match target.kind {
        TargetKind::Service => AuthorizerKind::Service,
        TargetKind::Import => AuthorizerKind::ServiceImport,
    };
    let mut authorizer = Authorizer::new(target.service, kind, backend.port, raw.protocol);
    match raw.protocol {
        AuthorizerProtocol::Grpc => {
            authorizer.request_headers =
                header_names(&raw.grpc.allowed_headers, &field("grpc.allowedHeaders"))?;
            authorizer.response_headers = vec![Authorizer::ANY_HEADER.to_owned()];
        }
        AuthorizerProtocol::Http => {
            let RawHttp { path, allowed_headers, allowed_response_headers } = raw.http;
            if !path.is_empty() {
                super::filters::check_path(&path, &field("http.path"))?;
            }
            authorizer.path_prefix = path;
            authorizer.request_headers = header_names(&allowed_headers, &field("http.allowedHeaders"))?;
            authorizer.response_headers =
                header_names(&allowed_response_headers, &field("http.allowedResponseHeaders"))?;
        }
    }
    Ok(authorizer)
}

impl Authorizer {
    /// The service as a route's backend.
    #[must_use]
    pub fn target(&self) -> Target {
        let kind =
            if self.kind == AuthorizerKind::ServiceImport { TargetKind::Import } else { TargetKind::Service };
        Target { kind, service: self.service.clone() }
    }
}
