//! Why a query about traffic has no answer.

use sealane_core::name::NameError;
use sealane_route::object::{Target, TargetKind};

#[derive(Debug, thiserror::Error)]
pub(super) enum TrafficQueryError {
    #[error(transparent)]
    InvalidName(#[from] NameError),
    #[error("there is no {0}{hint}", hint = local_hint(.0))]
    NoParent(Target),
    #[error("{0} has no TCP port {1}")]
    NoPort(Target, u16),
    #[error(
        "{0} is a Service, a pod or an import, so no EgressPolicy applies; write a service as NAMESPACE/NAME"
    )]
    NotOutside(String),
    #[error("{0} is a loopback or link-local address, and EgressPolicies cannot keep pods from those")]
    HostLocal(std::net::IpAddr),
    #[error("no meshed pod matches, and EgressPolicies restrict only meshed pods")]
    NoMeshedPod,
    #[error("the agent cannot list EgressPolicies; `sealane status` says why")]
    UnknownEgressPolicies,
    #[error("a policy cannot be read: {0}")]
    UnreadablePolicy(#[from] serde_json::Error),
    #[error("a policy is invalid: {0}")]
    UnnamedPolicy(#[from] sealane_agent_model::index::FieldError),
}

fn local_hint(parent: &Target) -> &'static str {
    if parent.kind == TargetKind::Import { "; for the cluster's own Service, add --local" } else { "" }
}

/// A refusal reaches the server as text.
impl From<TrafficQueryError> for String {
    fn from(error: TrafficQueryError) -> Self {
        error.to_string()
    }
}
