//! Questions to a cluster, and the parts of their answers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST /api/v1/ask/{cluster}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// To call a service as a proxy of the cluster does, and tell how far the call comes.
    Call(TestCall),
    /// The last lines that programs of the cluster logged.
    Logs(LogQuestion),
}

/// A call that is to be tested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestCall {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// Its port; needed where it has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The cluster that is to serve it; as callers choose where none is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The path of an HTTP GET; without it, nothing is sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_path: Option<String>,
    /// The pod whose proxy calls, as `NAMESPACE/NAME`; any that can where none is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

/// Whose log is read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogQuestion {
    /// `agent`, the pod of a proxy as `NAMESPACE/NAME`, or `*` for the agent and its proxies.
    pub program: String,
    /// How many lines at most; programs keep 2,000.
    pub lines: u32,
}

/// One line of the answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AnswerPart {
    /// How far the call came.
    Hops(TestedCall),
    /// Lines of a log.
    Logs(LogPart),
    /// Why there is no answer, or no more of it.
    Refused(String),
}

/// A call that was tested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TestedCall {
    /// The identity of the proxy that called.
    pub proxy: String,
    /// Its steps. The first that failed is the last.
    pub hops: Vec<Hop>,
}

/// One step of a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Hop {
    /// `view`, `identity`, `place`, `connection`, `encryption`, `application` or `answer`. Newer proxies may know others.
    pub name: String,
    /// Where it led: an address, an identity or a cluster.
    pub at: String,
    /// How long it took, in microseconds.
    pub took_us: u64,
    /// Why the call came no further; `null` where it did.
    pub failed: Option<String>,
}

/// A part of a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogPart {
    /// Whose log it is.
    pub program: String,
    /// Its lines, oldest first.
    pub lines: Vec<String>,
    /// Why the program gave none; `null` where it did.
    pub silent: Option<String>,
}
