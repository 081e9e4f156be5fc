//! The `spec` of an EgressPolicy.

use super::field_path::FieldPath;
use super::reader::{PartialSpec, read, read_partial};
use super::values::{List, Port, ValueError};
use crate::access::PolicyMode;
use crate::port_range::PortRange;
use crate::validation::SpecError;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// The most rules of one EgressPolicy.
pub const MAX_EGRESS_RULES: usize = 1_000;
/// The limit on a policy's hosts, and that on its address ranges. Every selected pod's proxy stores them.
pub const MAX_EGRESS_DESTINATIONS: usize = 10_000;

/// An EgressPolicy's `spec`. A reader gets the rules as JSON, so that it can report an error in each of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct EgressPolicySpec<Rule = EgressRuleSpec> {
    /// A Kubernetes label selector.
    pub pod_selector: Option<Value>,
    /// Whether other destinations are refused or only reported.
    pub mode: Option<PolicyMode>,
    /// The checks that refuse traffic. The others only report it.
    pub strict: List<StrictCheck, 2>,
    /// The allowed destinations. The field is required, and may be an empty list.
    pub rules: Option<Vec<Rule>>,
}

/// An item of `spec.rules`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs, reason = "`EgressRule` and the CRD document the fields")]
pub struct EgressRuleSpec {
    pub hosts: List<String, MAX_EGRESS_DESTINATIONS>,
    pub addresses: List<String, MAX_EGRESS_DESTINATIONS>,
    pub ports: List<PortEntry>,
    pub protocol: Option<EgressProtocol>,
    pub via: Option<ViaSpec>,
}

/// An item of a rule's `ports`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortEntry {
    /// A number.
    Single(u16),
    /// A text such as `11000-11999`.
    Range(PortRange),
}

impl Serialize for PortEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            PortEntry::Single(port) => serializer.serialize_u16(*port),
            PortEntry::Range(range) => serializer.collect_str(range),
        }
    }
}

impl<'de> Deserialize<'de> for PortEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::String(text) => PortRange::parse(&text)
                .map(PortEntry::Range)
                .ok_or_else(|| D::Error::custom(ValueError::PortRange)),
            other => Port::deserialize(other).map(|port| PortEntry::Single(port.0)).map_err(D::Error::custom),
        }
    }
}

/// The `protocol` of a rule. A rule without one is for TLS and HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE", try_from = "String")]
pub enum EgressProtocol {
    /// Any protocol over TCP.
    Tcp,
    /// Datagrams to the rule's addresses.
    Udp,
}

impl TryFrom<String> for EgressProtocol {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        match text.as_str() {
            "TCP" => Ok(EgressProtocol::Tcp),
            "UDP" => Ok(EgressProtocol::Udp),
            _ => Err(ValueError::Expected("TCP or UDP, or omitted for TLS and HTTP")),
        }
    }
}

/// An item of `spec.strict`: a kind of traffic that an enforced policy only reports, unless it lists the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "&str", try_from = "String")]
pub enum StrictCheck {
    /// Connections to those endpoints of a local Service that are no pods of the cluster.
    ServiceEndpoints,
    /// UDP to private addresses outside the cluster.
    PrivateUdp,
}

impl StrictCheck {
    /// All checks.
    pub const ALL: [Self; 2] = [Self::ServiceEndpoints, Self::PrivateUdp];

    /// Its name in a policy.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ServiceEndpoints => "ServiceEndpoints",
            Self::PrivateUdp => "PrivateUDP",
        }
    }
}

impl From<StrictCheck> for &str {
    fn from(check: StrictCheck) -> Self {
        check.as_str()
    }
}

impl TryFrom<String> for StrictCheck {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        let found = Self::ALL.into_iter().find(|check| check.as_str() == text);
        found.ok_or(ValueError::Expected("ServiceEndpoints or PrivateUDP"))
    }
}

/// The `via` of a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ViaSpec {
    /// The exit, as `NAME` or `NAMESPACE/NAME`.
    pub service: Option<String>,
    /// The clusters whose exits may be used.
    pub clusters: List<String>,
}

impl EgressPolicySpec<Value> {
    /// Reads the top-level fields of a `spec`.
    #[must_use]
    pub fn read(spec: &Value) -> PartialSpec<Self> {
        read_partial(spec, |_, _| Ok(()))
    }
}

impl EgressRuleSpec {
    /// Reads the item of `spec.rules` at `path`.
    ///
    /// # Errors
    /// Fails if a field is unknown or empty, or has the wrong type.
    pub fn read(path: &FieldPath, rule: &Value) -> Result<Self, SpecError> {
        read(path, rule)
    }
}
