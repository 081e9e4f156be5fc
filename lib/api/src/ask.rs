//! Diagnostic queries to a cluster, and the parts of their responses.

use crate::egress::OutsideTarget;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST /api/v1/ask/{cluster}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Call a service from one of the cluster's proxies, and report how far the call gets.
    Call(TestCall),
    /// Connect to an outside host from a pod's proxy, if its EgressPolicies allow that. No data is sent.
    Connect(TestConnection),
    /// Fetch the latest log lines of the cluster's agent or proxies.
    Logs(LogQuestion),
}

/// The parameters of a test call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestCall {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The service port that the test call connects to; required if the service has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The cluster that must serve the call. With it, routes and the TrafficPolicy are skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The path of an HTTP GET to send. A gRPC port gets the standard health check instead. Without it,
    /// the call connects but sends no request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_path: Option<String>,
    /// The pod whose proxy makes the call, as `NAMESPACE/NAME`. Without it, any suitable proxy does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

/// The parameters of a test connection to an outside host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestConnection {
    /// The outside host, as `HOST:PORT`.
    #[schema(value_type = String)]
    pub destination: OutsideTarget,
    /// The pod whose proxy connects, as `NAMESPACE/NAME`.
    pub proxy: String,
}

/// The parameters of a log query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogQuestion {
    /// The log source: `agent`, a proxy's pod as `NAMESPACE/NAME`, or `*` for the agent and its proxies.
    pub program: String,
    /// The maximum number of log lines; each program keeps 2,000.
    pub lines: u32,
}

/// One line of the response to a diagnostic query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AnswerPart {
    /// The result of a test call.
    Hops(TestedCall),
    /// Lines of a log.
    Logs(LogPart),
    /// Why the response to the diagnostic query is missing or incomplete.
    Refused(String),
}

/// The result of a test call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TestedCall {
    /// The identity of the proxy that made the test call.
    pub proxy: String,
    /// The steps of the test call. The list ends at the first failed step.
    pub hops: Vec<Hop>,
    /// Why the last step failed. Absent if the call succeeded, or if the proxy, its agent or the server predates this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_reason: Option<TestCallFailureReason>,
    /// Where the call went. Absent if the proxy, its agent or the server predates this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<Box<TestCallPath>>,
}

/// Where a test call went. A field is `null` if it does not apply, or the call did not get that far.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct TestCallPath {
    /// The rule, such as `HTTPRoute shop/cart rules[0]`.
    pub route: Option<String>,
    /// The TrafficPolicy of the dialled service, as `NAMESPACE/NAME`.
    pub policy: Option<String>,
    /// The service that the call was sent to, as `NAMESPACE/NAME`.
    pub backend: Option<String>,
    /// The called cluster.
    pub cluster: Option<String>,
    /// The endpoint's id, or its address in a local Service; `null` if a gateway picked the endpoint.
    pub endpoint: Option<String>,
    /// The endpoint's pod, as `NAMESPACE/NAME`.
    pub pod: Option<String>,
    /// The HTTP status of the response.
    pub status: Option<u32>,
    /// The gRPC status of the response.
    pub grpc_status: Option<u32>,
}

/// Why a test call failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TestCallFailureReason {
    /// The called proxy accepted the connection, but did not finish the TLS handshake.
    HandshakeTimeout,
    /// The called proxy has another identity than the caller expects.
    WrongPeerIdentity,
    /// The called proxy rejected the caller's identity in the TLS handshake.
    CallerDenied,
    /// The response has the status 429.
    RateLimited,
    /// A route or a TrafficPolicy made the calling proxy answer with an error.
    CallingProxyError,
    /// Any other reason, including those that only a newer version knows.
    #[serde(other)]
    Other,
}

/// One step of a test call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Hop {
    /// The name of this step of the test call: `view`, `identity`, `route`, `place`, `connection`, `encryption`, `application` or
    /// `answer`. A test connection also has `dns` and `policy`. Newer proxies may report others.
    pub name: String,
    /// What this step of the test call reached: an address, an identity or a cluster.
    pub at: String,
    /// The step's duration in microseconds.
    pub took_us: u64,
    /// Why the step failed; `null` if it succeeded.
    pub failed: Option<String>,
}

/// A part of one program's log, in the response to a diagnostic query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogPart {
    /// The program that wrote the log.
    pub program: String,
    /// The log lines, oldest first.
    pub lines: Vec<String>,
    /// Why the program returned no log lines; `null` if it returned some.
    pub silent: Option<String>,
}
