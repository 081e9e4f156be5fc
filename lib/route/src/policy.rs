//! The settings of a TrafficPolicy. An invalid policy has no effect at all.

use crate::duration::RouteDuration;
use crate::limits::{MAX_CLUSTER_ENTRIES, MAX_RETRIES};
use crate::rule_policy::{Compression, MAX_BUFFER_BODY_BYTES};
use crate::validation::{SpecError, ensure, is_token};
use sealane_core::name::ClusterName;
use serde::{Deserialize, Serialize};

/// The entry of `clusters` that means the caller's own cluster.
pub const LOCAL_CLUSTER: &str = "local";

/// The names of the gRPC statuses, by number.
pub const GRPC_CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The gRPC status `UNAVAILABLE`.
pub const GRPC_UNAVAILABLE: u8 = 14;

/// The number of a gRPC status other than `OK`.
#[must_use]
pub fn grpc_code(name: &str) -> Option<u8> {
    (0..).zip(GRPC_CODES).skip(1).find_map(|(code, known)| (known == name).then_some(code))
}

/// A TrafficPolicy's `spec`, without its `targetRef`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct TrafficPolicySpec {
    /// The order and the weights of clusters. Clusters that no entry names come last.
    pub clusters: Vec<ClusterEntry>,
    /// Below this share of healthy endpoints, the next priority takes a growing share of the traffic.
    pub spill_below_healthy_percent: Option<u8>,
    /// Whether failed requests may move traffic to the next priority. They may by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_on_errors: Option<bool>,
    /// What sends a client to the same endpoint each time.
    pub affinity: Option<Affinity>,
    /// The retry budget, and retries of gRPC calls.
    pub retries: Option<RetryPolicy>,
    /// The limits of each calling proxy.
    pub circuit_breaker: Option<CircuitBreaker>,
    /// The limits of each called pod.
    pub rate_limit: Option<RateLimit>,
    /// Injected delays and errors.
    pub faults: Option<Faults>,
    /// For a Gateway's route: the size limit of a request's body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_body_bytes: Option<u64>,
    /// For a Gateway's route: the size up to which a body without a declared length is buffered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub buffer_body_bytes: Option<u32>,
    /// For a Gateway's route: the compression of responses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
}

/// One cluster, or the clusters of one region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterEntry {
    /// The cluster's name, or [`LOCAL_CLUSTER`].
    pub name: Option<String>,
    /// The region.
    pub region: Option<String>,
    /// The priority; 0 is used first.
    pub priority: u8,
    /// The weight within the priority. Without weights, each endpoint gets the same share.
    pub weight: Option<u32>,
}

/// The source of a client's affinity key. Exactly one is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Affinity {
    /// The name of a cookie.
    pub cookie: Option<String>,
    /// The name of a header.
    pub header: Option<String>,
    /// Whether the key is the client's address.
    pub client_address: bool,
    /// A cookie that the proxy sets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session_cookie: Option<SessionCookie>,
}

/// A cookie that the proxy sets, and that names the endpoint which answered the client's first request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct SessionCookie {
    /// The cookie's name.
    pub name: String,
    /// The attribute `Max-Age`. Without it, the cookie ends with the browser's session.
    pub max_age_seconds: Option<u32>,
    /// Whether the cookie has the attribute `Secure`.
    pub secure: bool,
    /// The attribute `Path`; `/` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The attribute `Domain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The attribute `SameSite`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub same_site: Option<SameSite>,
}

/// The values of a cookie's attribute `SameSite`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names of RFC 6265bis")]
pub enum SameSite {
    Strict,
    Lax,
    None,
}

impl SessionCookie {
    /// Whether browsers accept a cookie with this name only with the attribute `Secure`.
    pub(crate) fn needs_secure(name: &str) -> bool {
        ["__host-", "__secure-"].iter().any(|prefix| name.to_ascii_lowercase().starts_with(prefix))
    }

    /// The value of `Set-Cookie`.
    #[must_use]
    pub fn header_value(&self, value: &str) -> String {
        let SessionCookie { name, max_age_seconds, secure, path, domain, same_site } = self;
        let attributes = [
            max_age_seconds.map(|seconds| format!("; Max-Age={seconds}")),
            domain.as_ref().map(|domain| format!("; Domain={domain}")),
            same_site.map(|same_site| format!("; SameSite={same_site:?}")),
            secure.then(|| "; Secure".to_owned()),
        ];
        let (path, attributes) = (path.as_deref().unwrap_or("/"), attributes.into_iter().flatten());
        format!("{name}={value}; Path={path}; HttpOnly{}", String::from_iter(attributes))
    }

    pub(crate) fn is_path(path: &str) -> bool {
        path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';')
    }

    fn validate(&self) -> Result<(), SpecError> {
        let field = |name: &str| format!("spec.affinity.sessionCookie.{name}");
        ensure(
            self.path.as_deref().is_none_or(Self::is_path),
            &field("path"),
            "must be a path such as /cart",
        )?;
        let is_domain =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        ensure(self.domain.as_deref().is_none_or(is_domain), &field("domain"), "must be a host name")?;
        let is_accepted = self.secure || self.same_site != Some(SameSite::None);
        ensure(
            is_accepted,
            &field("secure"),
            "must be true, or browsers reject a cookie with SameSite=None",
        )?;
        ensure(
            is_token(&self.name),
            "spec.affinity.sessionCookie.name",
            "must be the name of a cookie, such as cart-pod",
        )?;
        ensure(
            self.secure || !Self::needs_secure(&self.name),
            "spec.affinity.sessionCookie.secure",
            "must be true, or browsers reject a cookie with this name",
        )?;
        ensure(
            self.max_age_seconds != Some(0),
            "spec.affinity.sessionCookie.maxAgeSeconds",
            "must be at least 1",
        )
    }
}

/// The retry budget, and retries of gRPC calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RetryPolicy {
    /// The most retries for 100 requests, over ten seconds.
    pub budget_percent: u8,
    /// The retries a second that are allowed beyond that share.
    pub min_per_second: u32,
    /// The gRPC statuses that are retried.
    pub grpc_codes: Vec<String>,
    /// How many further attempts a gRPC call may get.
    pub grpc_attempts: u32,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        RetryPolicy { budget_percent: 20, min_per_second: 10, grpc_codes: Vec::new(), grpc_attempts: 1 }
    }
}

/// The limits of each calling proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct CircuitBreaker {
    /// The most requests in flight.
    pub max_requests: Option<u16>,
    /// The most requests that wait because `max_requests` is reached.
    pub max_pending: u16,
    /// An endpoint is ejected after this many failed requests in a row.
    pub consecutive_errors: Option<u32>,
}

/// The limits of each called pod, in requests a second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RateLimit {
    /// The limit for all callers together.
    pub requests_per_second: Option<u32>,
    /// The limit for each caller's identity. A Gateway counts by client address.
    pub per_caller: Option<u32>,
}

/// Injected delays and errors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Faults {
    /// A delay before the request is sent.
    pub delay: Option<DelayFault>,
    /// An error instead of the request.
    pub abort: Option<AbortFault>,
    /// The names of the route rules whose requests get the faults. If it is empty, all requests do.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<String>,
}

/// An injected delay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DelayFault {
    /// The share of the requests.
    pub percent: u8,
    /// The delay.
    pub duration: RouteDuration,
}

/// An injected error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AbortFault {
    /// The share of the requests.
    pub percent: u8,
    /// The HTTP status.
    pub status: u16,
    /// The status for gRPC calls; `UNAVAILABLE` by default.
    pub grpc_code: Option<String>,
}

impl TrafficPolicySpec {
    /// The faults for a request that matched the rule with this name.
    #[must_use]
    pub fn faults_for(&self, rule: Option<&str>) -> Option<&Faults> {
        let is_named = |faults: &Faults| faults.rules.iter().any(|name| Some(name.as_str()) == rule);
        self.faults.as_ref().filter(|faults| faults.rules.is_empty() || is_named(faults))
    }

    /// Whether some setting needs the requests of a port. The others hold for opaque TCP too.
    #[must_use]
    pub fn has_http_settings(&self) -> bool {
        self.affinity.as_ref().is_some_and(|affinity| !affinity.client_address)
            || self.retries.is_some()
            || self.circuit_breaker.is_some()
            || self.rate_limit.is_some()
            || self.faults.is_some()
    }

    /// Whether the policy chooses between clusters.
    #[must_use]
    pub fn orders_clusters(&self) -> bool {
        !self.clusters.is_empty() || self.spill_below_healthy_percent.is_some()
    }

    pub(crate) fn validate(&self) -> Result<(), SpecError> {
        self.validate_clusters()?;
        let percent = |value: u8, field| ensure(value <= 100, field, "must be from 0 to 100");
        let positive = |value: Option<u32>, field| ensure(value != Some(0), field, "must be at least 1");
        let code = |name: &String, field| {
            ensure(
                grpc_code(name).is_some(),
                field,
                format!("{name:?} is not a gRPC error such as UNAVAILABLE"),
            )
        };
        percent(self.spill_below_healthy_percent.unwrap_or(0), "spec.spillBelowHealthyPercent")?;
        if let Some(Affinity { cookie, header, client_address, session_cookie }) = &self.affinity {
            let sources = cookie.iter().chain(header).count()
                + usize::from(*client_address)
                + usize::from(session_cookie.is_some());
            ensure(
                sources == 1,
                "spec.affinity",
                "must have exactly one of cookie, sessionCookie, header and clientAddress",
            )?;
            let is_name = cookie.iter().chain(header).all(|name| is_token(name));
            ensure(is_name, "spec.affinity", "must be the name of a cookie or a header")?;
            session_cookie.iter().try_for_each(SessionCookie::validate)?;
        }
        if let Some(retries) = &self.retries {
            percent(retries.budget_percent, "spec.retries.budgetPercent")?;
            let limit = format!("must be at most {MAX_RETRIES}");
            ensure(retries.grpc_attempts <= MAX_RETRIES, "spec.retries.grpcAttempts", limit)?;
            retries.grpc_codes.iter().try_for_each(|name| code(name, "spec.retries.grpcCodes"))?;
        }
        if let Some(breaker) = &self.circuit_breaker {
            positive(breaker.max_requests.map(u32::from), "spec.circuitBreaker.maxRequests")?;
            positive(breaker.consecutive_errors, "spec.circuitBreaker.consecutiveErrors")?;
            let has_limit = breaker.max_pending == 0 || breaker.max_requests.is_some();
            ensure(has_limit, "spec.circuitBreaker.maxPending", "needs maxRequests")?;
        }
        if let Some(limit) = self.rate_limit {
            ensure(limit != RateLimit::default(), "spec.rateLimit", "needs requestsPerSecond or perCaller")?;
            positive(limit.requests_per_second, "spec.rateLimit.requestsPerSecond")?;
            positive(limit.per_caller, "spec.rateLimit.perCaller")?;
        }
        let is_buffer =
            self.buffer_body_bytes.is_none_or(|bytes| (1..=MAX_BUFFER_BODY_BYTES).contains(&bytes));
        ensure(is_buffer, "spec.bufferBodyBytes", format!("must be from 1 to {MAX_BUFFER_BODY_BYTES}"))?;
        self.compression.iter().try_for_each(|compression| compression.validate("spec.compression"))?;
        let Some(Faults { delay, abort, .. }) = &self.faults else { return Ok(()) };
        delay.iter().try_for_each(|delay| percent(delay.percent, "spec.faults.delay.percent"))?;
        let Some(abort) = abort else { return Ok(()) };
        percent(abort.percent, "spec.faults.abort.percent")?;
        ensure((400..600).contains(&abort.status), "spec.faults.abort.status", "must be from 400 to 599")?;
        abort.grpc_code.iter().try_for_each(|name| code(name, "spec.faults.abort.grpcCode"))
    }

    fn validate_clusters(&self) -> Result<(), SpecError> {
        let limit = format!("may have at most {MAX_CLUSTER_ENTRIES} entries");
        ensure(self.clusters.len() <= MAX_CLUSTER_ENTRIES, "spec.clusters", limit)?;
        for (at, entry) in self.clusters.iter().enumerate() {
            let field = format!("spec.clusters[{at}]");
            ensure(
                entry.name.is_some() != entry.region.is_some(),
                &field,
                "must have either name or region",
            )?;
            if let Some(Err(error)) = entry.name.as_deref().map(ClusterName::parse) {
                return Err(SpecError::new(format!("{field}.name"), error));
            }
            for earlier in &self.clusters[..at] {
                let is_new = (&earlier.name, &earlier.region) != (&entry.name, &entry.region);
                ensure(is_new, &field, "repeats an earlier entry")?;
                let is_alike =
                    earlier.priority != entry.priority || earlier.weight.is_some() == entry.weight.is_some();
                ensure(
                    is_alike,
                    &field,
                    "within one priority, either all entries have a weight or none has",
                )?;
            }
        }
        Ok(())
    }
}
