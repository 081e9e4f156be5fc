//! The message and the next step for a group of a proxy's errors.

use super::ErrorGroup;
use crate::problem::context::DiagnosisContext;
use crate::problem::formatting::{list, quote_untrusted};
use crate::problem::requests::finding::{MIN_FAILED_REQUESTS, describe_caller, describe_latency};
use sealane_core::diagnostics::requests::ProxyErrorCause;
use sealane_core::name::ClusterName;
use std::collections::{BTreeMap, BTreeSet};

impl ErrorGroup<'_, '_> {
    /// Names the requests and their callers, such as `POST /api/items of shop/client in east`.
    pub(super) fn requests(&self) -> String {
        let unnamed = if self.counts_connections { "connections" } else { "requests" };
        let mut callers: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for one in self.errors.iter().filter(|one| one.is_ongoing == self.example.is_ongoing) {
            let request = if one.error.request.is_empty() { unnamed } else { &one.error.request };
            callers.entry(request).or_default().insert(describe_caller(one.error.edge.ends(one.reporter)[0]));
        }
        list(
            callers
                .into_iter()
                .map(|(request, callers)| format!("{} of {}", quote_untrusted(request), list(callers))),
        )
    }

    /// The callers' retries, if they are enough to matter for a rate limit.
    fn notable_retries(&self) -> Option<u64> {
        Some(self.backend.total.minute.retries)
            .filter(|retries| *retries >= MIN_FAILED_REQUESTS.max(self.count / 4))
    }

    pub(super) fn message(&self, context: &DiagnosisContext<'_>, cluster: Option<&ClusterName>) -> String {
        let (error, service, requests) = (self.example.error, self.backend.service, self.requests());
        let object =
            if error.object.is_empty() { "the mesh".to_owned() } else { quote_untrusted(&error.object) };
        let details = if error.message.is_empty() {
            String::new()
        } else {
            format!(": {}", quote_untrusted(&error.message))
        };
        if let Some(reason) = self.access_reason() {
            return reason.message(&object, &requests) + &details;
        }
        match error.cause {
            ProxyErrorCause::NoRoute => format!("no rule of the routes of {service} matches {requests}"),
            ProxyErrorCause::Denied | ProxyErrorCause::Unauthenticated => {
                format!("{object} denies {requests}{details}")
            }
            ProxyErrorCause::AuthorizationUnavailable => format!("{object} cannot check {requests}{details}"),
            ProxyErrorCause::RateLimited => {
                let retries = self.notable_retries().map(|retries| {
                    format!("; callers sent {retries} retries, which count against the limit")
                });
                format!(
                    "the rate limit of {object} refuses {requests}{details}{}",
                    retries.unwrap_or_default()
                )
            }
            ProxyErrorCause::Timeout => {
                let timeout = if error.object.is_empty() {
                    "their timeout".to_owned()
                } else {
                    format!("the timeout of {object}")
                };
                if !self.was_sent() {
                    return format!(
                        "{requests} to {service} exceed {timeout} while they wait in the caller's proxy{details}"
                    );
                }
                let there = cluster.map(|cluster| format!(" in {cluster}")).unwrap_or_default();
                let usual =
                    context.traffic_history.baseline(service, cluster).and_then(|usual| usual.latency);
                let usual = usual.map(|usual| {
                    format!(", whose p50 in the last hour was {},", describe_latency(usual.p50_us))
                });
                format!(
                    "{requests} to {service}{there}{} exceed {timeout}{details}",
                    usual.unwrap_or_default()
                )
            }
            ProxyErrorCause::RedirectLoop => format!("{object} redirects {requests} in a loop{details}"),
            _ => format!("{object} rejects {requests}{details}"),
        }
    }

    pub(super) fn next_step(&self) -> String {
        let error = self.example.error;
        let service = &error.edge.service;
        let policies = format!("`sealane policies {}`", error.edge.backend);
        if let Some(reason) = self.access_reason() {
            return reason.next_step(&policies);
        }
        match error.cause {
            ProxyErrorCause::Denied if error.is_denied_connection() && !error.edge.is_encrypted => format!(
                "if these connections should pass, add their callers to the mesh, or change the policy. {policies} shows the rules"
            ),
            ProxyErrorCause::Denied | ProxyErrorCause::Unauthenticated => format!("if these requests should pass, compare them with the rules that {policies} shows"),
            ProxyErrorCause::AuthorizationUnavailable => "check the authorizer or the token issuer that `sealane policies` shows for this policy".to_owned(),
            ProxyErrorCause::NoRoute => "add or correct a rule for these requests. `sealane routes` lists the routes and their conditions".to_owned(),
            ProxyErrorCause::RedirectLoop => "change the rule's `RequestRedirect`, or narrow its matches".to_owned(),
            ProxyErrorCause::InvalidRoute => "correct the route. `sealane routes` shows its conditions".to_owned(),
            ProxyErrorCause::Timeout if !self.was_sent() => format!(
                "look for a `circuitBreaker` queue, an injected delay or a retry backoff: {policies} and `sealane routes` show them"
            ),
            ProxyErrorCause::Timeout => format!(
                "if the service has become slower, `sealane stat {service} --by pod` shows where. Otherwise raise the timeout"
            ),
            ProxyErrorCause::RateLimited if self.notable_retries().is_some() => format!(
                "find out why callers retry before you raise the policy's `rateLimit`: `sealane stat {service} --by pod` shows the failed attempts"
            ),
            ProxyErrorCause::RateLimited => "if this load is expected, raise the policy's `rateLimit`. Each proxy applies it separately, so check the number of pods too".to_owned(),
            ProxyErrorCause::Limit => format!(
                "run `sealane stat {service}` to see whether the service has become slower. Otherwise raise the policy's `circuitBreaker`"
            ),
            ProxyErrorCause::Injected => "remove the fault from the policy when the test is over".to_owned(),
            _ => "correct what the message says about the requests. If the client speaks TLS or another protocol than HTTP, set the port's `appProtocol` to `tcp`".to_owned(),
        }
    }
}
