//! Protocol negotiation. The first message of every stream gives each side's protocol versions, features and federation.

use crate::InvalidMessage;
use crate::convert::field;
use crate::federation::v1::Hello;
use sealane_core::identity::FederationId;

/// The oldest protocol version that this build supports.
pub const MIN_PROTOCOL: u32 = 1;
/// The newest protocol version that this build supports.
pub const MAX_PROTOCOL: u32 = 1;

/// Feature: accepts cluster names longer than 40 characters. A server announces it once its federation allows them.
pub const FEATURE_LONG_NAMES: &str = "cluster-names-63";
/// Protocol feature: the agent stores membership checkpoints, and returns the latest one to restored servers.
pub const FEATURE_CHECKPOINTS: &str = "checkpoints";
/// Feature: a gateway listens on gateway ports for pods without a proxy, or an agent configures such ports.
pub const FEATURE_GATEWAY_PORTS: &str = "gateway-ports";
/// Feature: the proxy enforces access policies. A proxy without it is configured to deny all callers where a policy is
/// enforced.
pub const FEATURE_ACCESS_POLICIES: &str = "access-policies";
/// Protocol feature: the peer accepts summaries of connection stats, or answers diagnostic requests.
pub const FEATURE_SUMMARIES: &str = "summaries";
/// Protocol feature: the agent reads the servers' addresses from its view stream.
pub const FEATURE_SERVER_LIST: &str = "server-list";
/// Protocol feature: the server keeps draining gateways in views, as a last resort.
pub const FEATURE_DRAINING_GATEWAYS: &str = "draining-gateways";
/// A sidecar accepts and makes mTLS calls inside its own cluster. An agent answers the lookups for them.
pub const FEATURE_LOCAL_CALLS: &str = "local-calls";
/// The sidecar runs with `--mesh`, so it never drops a mesh configuration.
pub const FEATURE_REQUIRES_MESH: &str = "requires-mesh";
/// The sidecar has a mesh configuration from an earlier stream.
pub const FEATURE_HAS_MESH_CONFIG: &str = "has-mesh-config";
/// The proxy knows the EgressPolicies of its pod from an earlier stream, or that there are none.
pub const FEATURE_HAS_EGRESS_POLICIES: &str = "has-egress-policies";
/// The proxy is a worker of the node proxy. It needs its mesh configuration before its pod counts as meshed, and after.
pub const FEATURE_NODE_WORKER: &str = "node-worker";
/// The supervisor finds the addresses of a new pod itself, before the kubelet has published them.
pub const FEATURE_SANDBOX_ADDRESSES: &str = "sandbox-addresses";
/// The proxy looks an import up at the first call to it, instead of holding all imports.
pub const FEATURE_IMPORT_LOOKUPS: &str = "import-lookups";
/// The proxy or the agent applies routes and TrafficPolicies, or the server stores those that travel.
pub const FEATURE_ROUTES: &str = "routes";
/// The proxy applies the TrafficPolicy fields `failoverOnErrors` and `affinity.sessionCookie`.
pub const FEATURE_TRAFFIC_POLICY_V2: &str = "traffic-policy-v2";
/// The proxy enforces access rules with methods and paths, and rate limits.
pub const FEATURE_REQUEST_POLICIES: &str = "request-policies";
/// The proxy enforces deny rules. An agent with this feature sends them.
pub const FEATURE_DENY_RULES: &str = "deny-rules";
/// The proxy verifies the tokens that access rules require.
pub const FEATURE_TOKEN_RULES: &str = "token-rules";
/// The proxy asks the external authorizers of access rules.
pub const FEATURE_AUTHORIZERS: &str = "authorizers";
/// The proxy enforces policies for routes, conditions on headers, all forms of a path, and the fields of tokens and authorizers that
/// `agent.proto` lists for this feature.
pub const FEATURE_ACCESS_RULES_V2: &str = "access-rules-v2";
/// The proxy applies a rule's `sessionPersistence`, and the `path`, `domain` and `sameSite` of a session cookie.
pub const FEATURE_SESSION_PERSISTENCE: &str = "session-persistence";
/// The agent or the server accepts aggregates of requests.
pub const FEATURE_REQUESTS: &str = "requests";
/// The agent reads `Requests.proxy_errors`. Without it, a proxy reports its error responses as failed connections.
pub const FEATURE_PROXY_ERRORS: &str = "proxy-errors";
/// The agent sends EgressPolicies and keeps observed calls. The proxy enforces the policies, and reports the calls.
pub const FEATURE_EGRESS: &str = "egress";
/// The proxy enforces the port ranges, the UDP rules and the field `strict` of an EgressPolicy.
pub const FEATURE_EGRESS_V2: &str = "egress-v2";
/// The proxy reads `ProxyDelta.cluster_addresses`.
pub const FEATURE_CLUSTER_ADDRESSES: &str = "cluster-addresses";
/// The agent or the proxy moves calls away from drained clusters.
pub const FEATURE_DRAINS: &str = "drains";
/// The agent pools `HealthReport`s, or the proxy follows `HealthAdvice`.
pub const FEATURE_HEALTH_ADVICE: &str = "health-advice";
/// The agent or the proxy refuses identities outside their cluster's identity grant.
pub const FEATURE_IDENTITY_GRANTS: &str = "identity-grants";
/// The agent accepts equal copies of routes, and reports its AccessPolicies with each export. A server announces it once its
/// federation's command version stores them.
pub const FEATURE_OWNERSHIP: &str = "ownership";

/// The agent waits for its session as long as the server sends `Queued`.
pub const FEATURE_ADMISSION_QUEUE: &str = "admission-queue";

/// A later session can resume this one. A server announces it once its federation's command version allows that.
pub const FEATURE_SESSION_RESUME: &str = "session-resume";

/// The error when two peers have no protocol version in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this side speaks protocol {ours_min} to {ours_max}, the other {theirs_min} to {theirs_max}; upgrade the {}",
    if theirs_max < ours_min { "other side" } else { "older side, which is this one" }
)]
pub struct IncompatibleProtocol {
    /// The oldest protocol version that this side supports.
    pub ours_min: u32,
    /// The newest protocol version that this side supports.
    pub ours_max: u32,
    /// The oldest protocol version that the peer supports.
    pub theirs_min: u32,
    /// The newest protocol version that the peer supports.
    pub theirs_max: u32,
}

/// Builds this build's `Hello` message. `federation` is `None` for a client that does not know the federation ID yet.
#[must_use]
pub fn hello(federation: Option<FederationId>) -> Hello {
    Hello {
        min_protocol: MIN_PROTOCOL,
        max_protocol: MAX_PROTOCOL,
        features: vec![FEATURE_LONG_NAMES.to_owned()],
        federation: federation.map(|id| id.0.to_vec()).unwrap_or_default(),
    }
}

/// Whether the hello announces a feature.
#[must_use]
pub fn has_feature(hello: &Hello, feature: &str) -> bool {
    hello.features.iter().any(|f| f == feature)
}

/// Returns the newest protocol version that both sides support.
///
/// # Errors
/// Fails if there is no common version. The error says which side to upgrade.
pub fn negotiate(ours: &Hello, theirs: &Hello) -> Result<u32, IncompatibleProtocol> {
    let newest = ours.max_protocol.min(theirs.max_protocol);
    if newest >= ours.min_protocol.max(theirs.min_protocol) && newest != 0 {
        return Ok(newest);
    }
    Err(IncompatibleProtocol {
        ours_min: ours.min_protocol,
        ours_max: ours.max_protocol,
        theirs_min: theirs.min_protocol,
        theirs_max: theirs.max_protocol,
    })
}

/// The federation ID in a `Hello` message, if any.
///
/// # Errors
/// Fails if the id is neither empty nor 16 bytes.
pub fn federation(hello: &Hello) -> Result<Option<FederationId>, InvalidMessage> {
    if hello.federation.is_empty() {
        return Ok(None);
    }
    Ok(Some(FederationId(field::id(&hello.federation, "hello.federation")?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn speaks(min: u32, max: u32) -> Hello {
        Hello { min_protocol: min, max_protocol: max, features: Vec::new(), federation: Vec::new() }
    }

    #[test]
    fn the_newest_common_version_is_taken() {
        assert_eq!(negotiate(&speaks(1, 3), &speaks(2, 5)), Ok(3));
        assert_eq!(negotiate(&speaks(2, 5), &speaks(1, 3)), Ok(3));
        assert_eq!(negotiate(&hello(None), &hello(Some(FederationId([7; 16])))), Ok(1));
    }

    #[test]
    fn the_refusal_says_which_side_is_older() {
        let newer = negotiate(&speaks(1, 1), &speaks(2, 3)).unwrap_err().to_string();
        assert!(newer.ends_with("upgrade the older side, which is this one"), "{newer}");
        let older = negotiate(&speaks(2, 3), &speaks(1, 1)).unwrap_err().to_string();
        assert!(older.ends_with("upgrade the other side"), "{older}");
        assert!(negotiate(&hello(None), &Hello::default()).is_err());
    }

    #[test]
    fn a_federation_id_is_whole_or_absent() {
        assert_eq!(federation(&hello(None)), Ok(None));
        assert_eq!(federation(&hello(Some(FederationId([7; 16])))), Ok(Some(FederationId([7; 16]))));
        let short = Hello { federation: vec![1], ..hello(None) };
        assert_eq!(
            federation(&short),
            Err(InvalidMessage::new("hello.federation", "must be 16 bytes, not 1"))
        );
    }
}
