//! Why the proxy terminates a working connection, and the signal that does it.

use sealane_core::diagnostics::summary::CallFailureReason;
use std::sync::OnceLock;
use tokio_util::sync::CancellationToken;

/// Why a working connection is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevocationReason {
    ExportRemoved,
    /// The pod that accepted a local call is no longer meshed.
    PodLeftMesh,
    AccessDenied,
    /// This cluster lacks the AccessPolicy that the service requires.
    MissingPolicy,
    /// The caller's cluster may no longer issue identities of the caller's namespace.
    OutsideGrant,
    GatewayDenied,
    /// EgressPolicies refuse the destination, or demand another exit.
    EgressDenied,
    /// The connection is relayed as opaque TCP, and a new policy applies to each request on its port.
    NeedsRequestChecks,
    ClusterRemoved,
    /// The called cluster is drained with `--close-after`. This is no failure.
    ClusterDrained,
    SourceReassigned,
    MemoryExceeded,
}

impl RevocationReason {
    /// The text in the connection log and in the stats.
    pub(crate) const fn message(self) -> &'static str {
        match self {
            Self::ExportRemoved => "the service is no longer exported to the caller's cluster",
            Self::PodLeftMesh => "the pod no longer accepts local calls",
            Self::AccessDenied => "the pod's access policies no longer allow the caller",
            Self::MissingPolicy => "this cluster lacks the AccessPolicy that the service requires",
            Self::OutsideGrant => "the caller's namespace is outside its cluster's identity grant",
            Self::GatewayDenied => "a policy of the Gateway now denies the client",
            Self::EgressDenied => "the pod's EgressPolicies no longer allow this connection",
            Self::NeedsRequestChecks => {
                "the port has a new access rule or rate limit for requests: reconnect"
            }
            Self::ClusterDrained => {
                "the called cluster is drained, and its connections are closed (--close-after)"
            }
            Self::ClusterRemoved => "the peer's cluster was removed",
            Self::SourceReassigned => "the caller's address was released or now belongs to another workload",
            Self::MemoryExceeded => {
                "the proxy's memory budget is exhausted by data that applications are not reading"
            }
        }
    }

    /// The failure reason in the stats of the proxy that accepted the connection.
    pub(crate) const fn failure_reason(self) -> CallFailureReason {
        match self {
            Self::MemoryExceeded => CallFailureReason::OwnLimit,
            _ => CallFailureReason::NotAllowed,
        }
    }
}

/// Signals that a connection must be terminated, and why.
#[derive(Debug, Default)]
pub(crate) struct RevocationSignal {
    why: OnceLock<RevocationReason>,
    token: CancellationToken,
}

impl RevocationSignal {
    /// Terminates the connection. Returns whether this is the first revocation; the first reason is kept.
    pub(crate) fn revoke(&self, why: RevocationReason) -> bool {
        let is_first = self.why.set(why).is_ok();
        self.token.cancel();
        is_first
    }

    /// The reason, if the connection has been revoked.
    pub(crate) fn reason(&self) -> Option<RevocationReason> {
        self.why.get().copied()
    }

    /// Waits for the revocation, and returns its reason.
    pub(crate) async fn wait(&self) -> RevocationReason {
        self.token.cancelled().await;
        self.reason().unwrap_or(RevocationReason::ExportRemoved)
    }
}
