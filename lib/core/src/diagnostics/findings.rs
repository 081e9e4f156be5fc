//! Findings: the ways in which a Gateway, a route or a policy does not do what it says, or harms requests.
//!
//! Agents derive them from the tables that proxies get. Invariant: no finding has the value of a header, a query parameter or a claim.

use super::summary::truncate_text;
use crate::name::{ClusterName, ServiceKey};
use std::fmt;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// The kind of a finding. The most harmful sorts first.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FindingKind {
            $($(#[$doc])* $name,)*
            /// A kind that only a newer version knows.
            Other,
        }

        impl FindingKind {
            /// The kind's stable name in summaries and API responses.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* Self::Other => "other" }
            }

            /// The kind with this name.
            #[must_use]
            pub fn from_name(name: &str) -> Self {
                match name { $($text => Self::$name,)* _ => Self::Other }
            }
        }
    };
}

kinds! {
    /// No proxy of a Gateway is connected to the reporting agent replica. It counts only if every replica reports it.
    NoProxy = "no-proxy",
    /// A Gateway's certificate has expired, or is not valid yet.
    CertificateExpired = "certificate-expired",
    /// A Gateway, a ListenerSet or a listener is refused, or lacks a certificate or roots.
    NotServing = "not-serving",
    /// A Gateway's certificate expires soon, or its renewal is invalid.
    CertificateExpiring = "certificate-expiring",
    /// A backend that gets traffic does not resolve.
    MissingBackend = "missing-backend",
    /// A rule has no backend with a weight, or a filter that cannot run.
    RuleFails = "rule-fails",
    /// A TrafficPolicy injects errors or delays.
    FaultInjected = "fault-injected",
    /// The agent cannot fetch the keys of a token issuer.
    KeysUnavailable = "keys-unavailable",
    /// An authorizer does not exist, or has no ready endpoint.
    AuthorizerUnavailable = "authorizer-unavailable",
    /// The object, or its reference to a parent, is invalid.
    Invalid = "invalid",
    /// One rule is invalid, and dropped.
    InvalidRule = "invalid-rule",
    /// The parent or its port does not exist or does not fit, or the object exceeds a limit.
    NotAccepted = "not-accepted",
    /// A setting may let a client pass for another one.
    UnsafeTrust = "unsafe-trust",
    /// Another object is used instead.
    Conflicted = "conflicted",
    /// Other routes take all traffic of every rule of this route.
    Shadowed = "shadowed",
    /// One rule, mirror or setting has no effect.
    NoEffect = "no-effect",
    /// A TrafficPolicy names a rule that no route has.
    UnknownRule = "unknown-rule",
    /// The object makes callers parse a port as HTTP that seems to have another protocol.
    ProtocolMismatch = "protocol-mismatch",
    /// The object is marked as federation-wide, but is not sent to other clusters.
    NotFederated = "not-federated",
    /// Proxies, agents or servers are too old for the object.
    Outdated = "outdated",
    /// The object names a cluster that is not a member.
    UnknownCluster = "unknown-cluster",
    /// The object names a region that no cluster is in.
    UnknownRegion = "unknown-region",
    /// Something has no effect at present, which may be intended.
    Unused = "unused",
}

impl FindingKind {
    /// Whether an agent can only suspect this, because only the servers know all clusters.
    #[must_use]
    pub fn needs_confirmation(self) -> bool {
        matches!(self, Self::UnknownCluster | Self::UnknownRegion)
    }
}

/// One finding about one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigFinding {
    /// The kind of finding.
    pub kind: FindingKind,
    /// The object, such as `HTTPRoute shop/cart`.
    pub object: String,
    /// The field, as a path from the object's root.
    pub field: String,
    /// What is wrong, as the rest of a sentence that begins with `object`.
    pub cause: String,
    /// What proxies do because of it.
    pub effect: String,
    /// The cluster, region or service that `field` names in vain. Empty for other findings.
    pub name: String,
    /// The service that callers dial, if there is one.
    pub service: Option<ServiceKey>,
    /// The cluster that has the object, if that is not the reporting cluster.
    pub owner: Option<ClusterName>,
}

impl ConfigFinding {
    /// Creates a finding. Its texts are truncated to the limit of a summary.
    #[must_use]
    pub fn new(
        kind: FindingKind,
        object: &impl fmt::Display,
        field: &str,
        cause: &str,
        effect: &str,
    ) -> Self {
        let [object, field, cause, effect] = [&object.to_string(), field, cause, effect].map(truncate_text);
        ConfigFinding { kind, object, field, cause, effect, name: String::new(), service: None, owner: None }
    }

    /// Sets the name that refers to nothing.
    #[must_use]
    pub fn with_name(self, name: &str) -> Self {
        ConfigFinding { name: truncate_text(name), ..self }
    }

    /// Keeps only names and the kind, for a cluster that does not share its rules and settings.
    pub fn remove_details(&mut self) {
        self.cause = truncate_text(&format!("has the finding {} in {}", self.kind.as_str(), self.field));
        "the cluster does not share the details".clone_into(&mut self.effect);
    }

    /// The bytes of all texts.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        [&self.object, &self.field, &self.cause, &self.effect, &self.name].map(String::len).iter().sum()
    }
}

impl fmt::Display for ConfigFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}; {}", self.object, self.cause, self.effect)
    }
}
