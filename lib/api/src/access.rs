//! What AccessPolicies do to a caller: the results of `explain`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What the AccessPolicies of some pods do to one caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct AccessCheck {
    /// The verdict.
    pub verdict: AccessVerdict,
    /// The called cluster.
    pub cluster: String,
    /// The called service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The Service port.
    pub port: u16,
    /// The caller, as `NAMESPACE/SERVICEACCOUNT` or as a SPIFFE ID.
    pub caller: String,
    /// The caller's cluster.
    pub caller_cluster: String,
    /// A sentence that names the policy, the request and the caller.
    pub message: String,
    /// The number of the service's pods in that cluster that have this verdict.
    pub pods: u32,
    /// The number of all of them.
    pub total_pods: u32,
}

/// The verdict of AccessPolicies. The strictest comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccessVerdict {
    /// The caller is denied.
    Denied,
    /// It depends on a token, on an authorizer, or on a method and a path that are not known.
    Conditional,
    /// The caller is allowed, but an audit policy would deny it.
    Audited,
    /// The caller is allowed.
    Allowed,
}

/// A caller whose access is checked.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckedCaller {
    /// Its name in messages.
    pub name: String,
    /// Its cluster.
    pub cluster: String,
    /// The identity that it presents.
    pub spiffe_id: String,
}

/// An agent's answer about the access of some callers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AccessReport {
    /// The verdicts.
    pub checks: Vec<AccessCheck>,
    /// Rate limits, invalid policies, and what was not checked.
    pub notes: Vec<String>,
}
