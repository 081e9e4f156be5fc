//! Validated name types. They are built only by parsing, so every value is well formed.
//!
//! Names are shared strings and cheap to clone, because views and the state hold the same name many times.

use crate::intern::{ArcStr, intern};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

/// An invalid name, with the input and the violated rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {kind} {input:?}: {rule}")]
pub struct NameError {
    /// The expected kind of name, such as `cluster name`.
    pub kind: &'static str,
    /// The invalid input, truncated to 80 characters.
    pub input: String,
    /// The violated rule, as a user-facing sentence.
    pub rule: &'static str,
}

impl NameError {
    pub(crate) fn new(kind: &'static str, input: &str, rule: &'static str) -> Self {
        NameError { kind, input: input.chars().take(80).collect(), rule }
    }
}

/// Whether `s` is an RFC 1123 label of at most `max` characters.
pub(crate) fn is_label(s: &str, max: usize) -> bool {
    !s.is_empty()
        && s.len() <= max
        && s.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !s.starts_with('-')
        && !s.ends_with('-')
}

/// Whether `s` is a valid Kubernetes UID.
fn is_uid(s: &str) -> bool {
    !s.is_empty() && s.len() <= 64 && s.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

fn is_visible(s: &str, max: usize) -> bool {
    !s.is_empty() && s.len() <= max && s.bytes().all(|b| b.is_ascii_graphic())
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal, $rule:literal, $check:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash)]
        pub struct $name(ArcStr);

        impl Ord for $name {
            /// Equal names usually share one allocation, and then their text is not read.
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                if ArcStr::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Parses the name.
            ///
            /// # Errors
            /// Fails if the text breaks this name type's rule. The error states the rule.
            pub fn parse(s: &str) -> Result<Self, NameError> {
                let check: fn(&str) -> bool = $check;
                if check(s) { Ok($name(intern(s))) } else { Err(NameError::new($kind, s, $rule)) }
            }

            /// The name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        text_traits!($name);
    };
}

/// Implements the conversions from and to text for a type that has `parse` and `as_str`.
macro_rules! text_traits {
    ($name:ident) => {
        impl FromStr for $name {
            type Err = NameError;
            fn from_str(s: &str) -> Result<Self, NameError> {
                $name::parse(s)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", self.as_str())
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }
    };
}

name!(
    /// The name of a cluster: an RFC 1123 label, because it is a DNS label in `<hostname>.<cluster>.<service>…` and a label
    /// value on every EndpointSlice.
    ClusterName,
    "cluster name",
    "must have 1 to 63 characters, only a-z, 0-9 and '-', and begin and end with a letter or digit",
    |s| is_label(s, 63)
);
name!(
    /// The UID of a cluster's `kube-system` namespace. It distinguishes Kubernetes clusters with the same name.
    ClusterUid,
    "cluster UID",
    "must have 1 to 64 characters, only a-z, A-Z, 0-9 and '-'",
    is_uid
);
name!(
    /// The UID of a pod. It distinguishes pods with the same name.
    PodUid,
    "pod UID",
    "must have 1 to 64 characters, only a-z, A-Z, 0-9 and '-'",
    is_uid
);
name!(
    /// A token issuer (`iss` claim). It is an https URL if the issuer's keys are fetched.
    IssuerName,
    "issuer",
    "must have 1 to 512 visible ASCII characters",
    |s| is_visible(s, 512)
);
name!(
    /// A token subject (`sub` claim), such as `system:serviceaccount:sealane-system:sealane-agent`.
    Subject,
    "subject",
    "must have 1 to 512 visible ASCII characters",
    |s| is_visible(s, 512)
);
name!(
    /// A Kubernetes namespace (RFC 1123 label).
    Namespace,
    "namespace",
    "must have 1 to 63 characters, only a-z, 0-9 and '-', and begin and end with a letter or digit",
    |s| is_label(s, 63)
);
name!(
    /// The name of a Service (RFC 1123 label; newer Kubernetes versions relaxed RFC 1035 to this).
    ServiceName,
    "service name",
    "must have 1 to 63 characters, only a-z, 0-9 and '-', and begin and end with a letter or digit",
    |s| is_label(s, 63)
);
name!(
    /// The name of a ServiceAccount (RFC 1123 subdomain).
    ServiceAccount,
    "service account",
    "must have 1 to 253 characters, only a-z, 0-9, '-' and '.', and each part between dots must have at most 63 and \
     begin and end with a letter or digit",
    |s| s.len() <= 253 && s.split('.').all(|l| is_label(l, 63))
);
name!(
    /// The name of a Service port; empty where a Service has a single unnamed port.
    PortName,
    "port name",
    "must be empty, or have at most 63 characters, only a-z, 0-9 and '-', and begin and end with a letter or digit",
    |s| s.is_empty() || is_label(s, 63)
);
name!(
    /// The name of a network: endpoints in one network reach each other without a gateway.
    NetworkName,
    "network name",
    "must have 1 to 63 characters, only a-z, 0-9, '-', '_' and '.', and begin and end with a letter or digit",
    |s| {
        let word = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        s.len() <= 63
            && s.bytes().all(|b| word(b) || matches!(b, b'-' | b'_' | b'.'))
            && s.bytes().next().is_some_and(word)
            && s.bytes().last().is_some_and(word)
    }
);
name!(
    /// A region or a zone, from the labels `topology.kubernetes.io/{region,zone}` (a label value).
    TopologyName,
    "region or zone",
    "must have at most 63 characters, only A-Z, a-z, 0-9, '-', '_' and '.'",
    |s| s.len() <= 63 && s.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
);
name!(
    /// The hostname of one endpoint of a headless service (RFC 1123 label).
    Hostname,
    "endpoint hostname",
    "must have 1 to 63 characters, only a-z, 0-9 and '-', and begin and end with a letter or digit",
    |s| is_label(s, 63)
);
name!(
    /// A gateway's DNS name, as assigned by a cloud provider (RFC 1123 subdomain, lower case).
    DnsName,
    "DNS name",
    "must have 1 to 253 characters, only a-z, 0-9, '-' and '.', and each part between dots must have at most 63 and \
     begin and end with a letter or digit",
    |s| s.len() <= 253 && s.split('.').all(|l| is_label(l, 63))
);
name!(
    /// A SPIFFE trust domain name (SPIFFE-ID section 2.1): lower case, at most 255 characters.
    TrustDomain,
    "trust domain",
    "must have 1 to 255 characters, only a-z, 0-9, '.', '-' and '_'",
    |s| !s.is_empty()
        && s.len() <= 255
        && s.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'-' | b'_'))
);

/// The ID of one endpoint, stable for the lifetime of its pod: `e-` and 13 base32 characters, issued by the exporting
/// agent. As the leading SNI label, it selects exactly this endpoint.
///
/// The text is inline, because a server holds millions of IDs.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct EndpointId([u8; 15]);

impl Ord for EndpointId {
    /// The order of the text. Comparing it as a number avoids a call of `memcmp`.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let number = |id: &Self| {
            let mut bytes = [0; 16];
            bytes[..15].copy_from_slice(&id.0);
            u128::from_be_bytes(bytes)
        };
        number(self).cmp(&number(other))
    }
}

impl PartialOrd for EndpointId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl EndpointId {
    /// Parses the ID.
    ///
    /// # Errors
    /// Fails if the text does not have the form of an endpoint ID.
    pub fn parse(s: &str) -> Result<Self, NameError> {
        let is_base32 = |b: &u8| b.is_ascii_lowercase() || (b'2'..=b'7').contains(b);
        match <[u8; 15]>::try_from(s.as_bytes()) {
            Ok(id) if id.starts_with(b"e-") && id[2..].iter().all(is_base32) => Ok(EndpointId(id)),
            _ => {
                Err(NameError::new("endpoint id", s, "must be 'e-' followed by 13 characters of a-z and 2-7"))
            }
        }
    }

    /// The ID as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("`parse` accepts only ASCII")
    }
}

text_traits!(EndpointId);

impl ClusterName {
    /// Maximum name length in the first command version. Longer names need command version 4.
    pub const MAX_SHORT_LEN: usize = 40;

    /// Whether the cluster name is too long for a federation whose raft command version is below 4.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.0.len() > Self::MAX_SHORT_LEN
    }
}

impl NetworkName {
    /// A cluster's default network. It is named after the cluster, because assuming a separate network is safe.
    #[must_use]
    pub fn of_cluster(cluster: &ClusterName) -> Self {
        // Every cluster name is a valid network name; network names allow more characters.
        NetworkName(cluster.0.clone())
    }
}

impl TrustDomain {
    /// The placeholder trust domain before the federation is created. No certificate is ever issued under it.
    pub(crate) fn unfounded() -> Self {
        TrustDomain("unfounded".into())
    }
}

/// A service's namespace and name. By namespace sameness (KEP-1645), they identify the same service in every cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceKey {
    /// The namespace, the same in every cluster.
    pub namespace: Namespace,
    /// The service's name within its namespace.
    pub name: ServiceName,
}

/// The smallest valid name: an RFC 1123 label begins with a digit or a letter.
static SMALLEST_NAME: ArcStr = arcstr::literal!("0");

impl ServiceKey {
    /// Parses `namespace/name`.
    ///
    /// # Errors
    /// Fails if the slash is missing or either part is not a valid name.
    pub fn parse(s: &str) -> Result<Self, NameError> {
        let (namespace, name) = s
            .split_once('/')
            .ok_or_else(|| NameError::new("service", s, "must be written NAMESPACE/NAME"))?;
        Ok(ServiceKey { namespace: Namespace::parse(namespace)?, name: ServiceName::parse(name)? })
    }

    /// The smallest key in a namespace: the lower bound for a range scan.
    #[must_use]
    pub fn first_of(namespace: &Namespace) -> Self {
        ServiceKey { namespace: namespace.clone(), name: ServiceName(SMALLEST_NAME.clone()) }
    }

    /// The smallest key of all: the lower bound for a scan of every service.
    #[must_use]
    pub fn first() -> Self {
        ServiceKey { namespace: Namespace(SMALLEST_NAME.clone()), name: ServiceName(SMALLEST_NAME.clone()) }
    }
}

impl FromStr for ServiceKey {
    type Err = NameError;
    fn from_str(s: &str) -> Result<Self, NameError> {
        ServiceKey::parse(s)
    }
}

impl fmt::Display for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl fmt::Debug for ServiceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A pod's namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodKey {
    /// The pod's namespace.
    pub namespace: Namespace,
    /// The pod's name.
    pub name: ArcStr,
}

impl fmt::Display for PodKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_refused_with_its_rule() {
        for bad in ["", "-a", "a-", "A", "a_b", "a.b", &"a".repeat(64)] {
            let refusal = ClusterName::parse(bad).unwrap_err();
            assert_eq!(refusal.kind, "cluster name", "{bad:?}");
        }
        assert_eq!(ClusterName::parse("west-2").unwrap().as_str(), "west-2");
        let is_long = |length| ClusterName::parse(&"a".repeat(length)).unwrap().is_long();
        assert_eq!([40, 41, 63].map(is_long), [false, true, true]);
    }

    #[test]
    fn an_endpoint_id_has_one_form() {
        assert!(EndpointId::parse("e-abcdefghij234").is_ok());
        for bad in
            ["e-abcdefghij23", "e-abcdefghij2341", "f-abcdefghij234", "e-abcdefghij231", "e-ABCDEFGHIJ234"]
        {
            assert!(EndpointId::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn endpoint_ids_sort_as_their_text() {
        let sorted = ["e-2zzzzzzzzzzzz", "e-aaaaaaaaaaaa7", "e-aaaaaaaaaaaaa", "e-b222222222222"];
        assert!(sorted.map(|id| EndpointId::parse(id).unwrap()).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn a_service_key_needs_both_parts() {
        assert_eq!(ServiceKey::parse("shop/cart").unwrap().to_string(), "shop/cart");
        for bad in ["shop", "shop/", "/cart", "shop/cart/x"] {
            assert!(ServiceKey::parse(bad).is_err(), "{bad}");
        }
    }
}
