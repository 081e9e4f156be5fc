//! Problems, as everybody shows them.

use super::Freshness;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// `GET /api/v1/problems`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problems {
    /// How current this is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// What is wrong, worst first.
    pub problems: Vec<Problem>,
    /// The servers that did not say in time what they know: something of what agents told them may be missing here.
    pub unanswered: Vec<u64>,
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// What kind of problem it is, in a few stable words such as `gateway-unreachable`.
    pub code: String,
    /// How bad it is.
    pub severity: Severity,
    /// What has it.
    pub subject: ProblemSubject,
    /// Since when; `null` where that is not known.
    pub since: Option<String>,
    /// Who is affected.
    pub affects: String,
    /// What is wrong and why, as a sentence.
    pub message: String,
    /// What to do next.
    pub next_step: String,
    /// The page of this server that explains it.
    pub docs: String,
}

/// How bad a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing fails, but somebody may miss something.
    Notice,
    /// It will fail, or has lost what protects it.
    Warning,
    /// Calls or changes fail now.
    Error,
}

impl Severity {
    /// As it is written in answers.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

/// What has a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProblemSubject {
    /// `federation`, `server`, `cluster`, `service`, `pod` or `administrator`; a newer server may know others.
    pub kind: String,
    /// Its name: of a service or a pod `NAMESPACE/NAME`, of a server its id, of the federation nothing.
    pub name: String,
    /// The cluster that has the pod, or that exports the service where only its export is meant.
    pub cluster: Option<String>,
}

impl fmt::Display for ProblemSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        if !self.name.is_empty() {
            write!(f, " {}", self.name)?;
        }
        match &self.cluster {
            Some(cluster) => write!(f, " in {cluster}"),
            None => Ok(()),
        }
    }
}
