//! Envoy's two protocols for external authorization (`ext_authz`): encodes checks, and decodes their answers. Pure.
//!
//! Invariant: a request is admitted only by a complete, valid answer that says so. Everything else is a refusal or a [`CheckError`].

pub(crate) mod answer;
pub(crate) mod messages;
pub(crate) mod request;

/// Why a check cannot be made, or its answer is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error("the request's target or host is ambiguous")]
    AmbiguousRequest,
    #[error("authorizers ask each other in a loop")]
    Loop,
    #[error("it answered with the status {0}")]
    Status(i32),
    #[error("it answered with the gRPC status {0}")]
    GrpcStatus(u8),
    #[error("its answer is not one uncompressed CheckResponse")]
    InvalidMessage,
    #[error("its answer has no status, or contradicts its status")]
    NoDecision,
    #[error("its answer has an invalid header")]
    InvalidHeader,
    #[error("its answer has more than {} headers", answer::MAX_HEADERS)]
    TooManyHeaders,
}

#[cfg(test)]
pub(crate) mod tests;
