//! Retry conditions. A rule of a route lists HTTP statuses, but only a TrafficPolicy lists gRPC statuses, for all rules at once.

use crate::field::Field;
use crate::inventory::ServiceRef;
use crate::manifest::SettingPath;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// What other meshes call `5xx`, and `gateway-error`.
pub(crate) const SERVER_ERRORS: [u16; 5] = [500, 501, 502, 503, 504];
pub(crate) const GATEWAY_ERRORS: [u16; 3] = [502, 503, 504];
/// The gRPC status that every rule with `retry` retries.
const UNAVAILABLE: &str = "UNAVAILABLE";

#[derive(Debug, Clone)]
pub(crate) struct GrpcRetries<'a> {
    pub(crate) source: Field<'a>,
    codes: Vec<String>,
    attempts: u32,
}

impl<'a> GrpcRetries<'a> {
    /// `None` if there are no codes.
    pub(crate) fn new(source: &Field<'a>, codes: Vec<String>, attempts: u32) -> Option<Self> {
        (!codes.is_empty()).then(|| GrpcRetries { source: source.clone(), codes, attempts })
    }

    pub(crate) fn includes_unavailable(&self) -> bool {
        self.codes.iter().any(|code| code == UNAVAILABLE)
    }

    pub(crate) fn settings(&self) -> [(SettingPath, Value); 2] {
        [(["retries", "grpcCodes"], json!(self.codes)), (["retries", "grpcAttempts"], json!(self.attempts))]
    }
}

/// The retries that all rules want, so that no call is repeated because of another rule. Reports the rules that wanted more.
pub(crate) fn common_grpc_retries<'a>(
    rules: &[Option<GrpcRetries<'a>>],
    service: &ServiceRef,
) -> Option<GrpcRetries<'a>> {
    let mut common = rules.iter().flatten().min_by_key(|rule| rule.attempts)?.clone();
    common
        .codes
        .retain(|code| rules.iter().all(|rule| rule.as_ref().is_some_and(|it| it.codes.contains(code))));
    for rule in rules.iter().flatten() {
        for code in rule.codes.iter().filter(|code| *code != UNAVAILABLE) {
            let attempts = if common.codes.contains(code) { common.attempts } else { 0 };
            if attempts < rule.attempts {
                rule.source.warn(format!("the gRPC status {code} gets {attempts} retries, because a TrafficPolicy would add more to other calls to {service} too"));
            }
        }
    }
    (!common.codes.is_empty()).then_some(common)
}

/// A gRPC status that Envoy and Linkerd can retry, by its name in a TrafficPolicy.
pub(crate) fn retryable_grpc_code(name: &str) -> Option<String> {
    let is_known =
        ["cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable"].contains(&name);
    is_known.then(|| name.to_ascii_uppercase().replace('-', "_"))
}

/// Reads Envoy's retry conditions as HTTP statuses and gRPC statuses.
pub(crate) fn retry_conditions<'t>(
    field: &Field<'_>,
    conditions: impl Iterator<Item = &'t str>,
) -> (BTreeSet<u16>, Vec<String>) {
    let (mut codes, mut grpc_codes) = (BTreeSet::new(), Vec::new());
    for condition in conditions.map(str::trim).filter(|condition| !condition.is_empty()) {
        match (condition, condition.parse::<u16>(), retryable_grpc_code(condition)) {
            ("5xx", ..) => codes.extend(SERVER_ERRORS),
            ("gateway-error", ..) => codes.extend(GATEWAY_ERRORS),
            ("retriable-4xx", ..) => codes.extend([409]),
            // The proxy retries these by default.
            (
                "connect-failure" | "refused-stream" | "reset-before-request" | "retriable-status-codes",
                ..,
            ) => {}
            ("reset", ..) => field.warn("after a reset, only idempotent requests are retried"),
            (_, Ok(code), _) => codes.extend([code]),
            (.., Some(code)) => grpc_codes.push(code),
            _ => field.warn(format!("the condition {condition:?} has no counterpart, and is left out")),
        }
    }
    (codes, grpc_codes)
}

/// The number of retries, within the limit that both a route and a TrafficPolicy accept.
pub(crate) fn retry_attempts(field: &Field<'_>) -> Option<u32> {
    let (attempts, most) = (field.integer::<u32>()?, sealane_route::limits::MAX_RETRIES);
    if attempts > most {
        field.warn(format!("is lowered to the limit of {most}"));
    }
    Some(attempts.min(most))
}
