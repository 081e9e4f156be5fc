//! Identities: ids that are never reused, and the federation's SPIFFE IDs.

use crate::intern::ArcStr;
use crate::name::{ClusterName, NameError, Namespace, ServiceAccount, TrustDomain};
use std::fmt;
use std::str::FromStr;

/// A cluster's id. The log assigns each id once, so a removed cluster's certificate cannot impersonate a later cluster of
/// the same name. Only restored servers may reuse an id, for keys of a later
/// [generation](crate::state::Cluster::generation).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The raft ID of a federation server. Never 0, and never reused, even after the server's disk is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerId(pub u64);

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

macro_rules! id128 {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 16]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            /// Parses 32 lower-case hexadecimal digits.
            fn from_str(s: &str) -> Result<Self, NameError> {
                let refusal = || NameError::new($kind, s, "must be 32 lower-case hexadecimal digits");
                let digits = s.as_bytes();
                if digits.len() != 32 || digits.iter().any(u8::is_ascii_uppercase) {
                    return Err(refusal());
                }
                let mut id = [0u8; 16];
                for (byte, pair) in id.iter_mut().zip(digits.chunks(2)) {
                    let pair = std::str::from_utf8(pair).map_err(|_| refusal())?;
                    *byte = u8::from_str_radix(pair, 16).map_err(|_| refusal())?;
                }
                Ok($name(id))
            }
        }
    };
}

id128!(
    /// The federation's ID. `init` creates it, and every member pins it when joining.
    FederationId,
    "federation id"
);
id128!(
    /// Identifies one catalog session of an agent. Writes carry it, and a newer session fences an older one. The sessions of
    /// one agent instance are ordered, so a delayed duplicate of an older open request is recognized.
    SessionId,
    "session id"
);

impl SessionId {
    /// Builds a session id. An instance's later sessions need higher numbers. `tail` is the random part, or origin. Only
    /// sessions that ask to resume each other share it.
    #[must_use]
    pub fn numbered(number: u64, tail: [u8; 8]) -> Self {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&number.to_be_bytes());
        id[8..].copy_from_slice(&tail);
        SessionId(id)
    }

    /// The id with another number and the same random part, for a session that resumes this one.
    #[must_use]
    pub fn renumbered(mut self, number: u64) -> Self {
        self.0[..8].copy_from_slice(&number.to_be_bytes());
        self
    }

    /// Whether both ids have the same random part, so that one session may resume the other.
    #[must_use]
    pub fn has_same_origin(self, other: SessionId) -> bool {
        self.0[8..] == other.0[8..]
    }

    /// The id with the same number and a random part of zero. No agent can resume such a session.
    pub(crate) fn without_origin(mut self) -> Self {
        self.0[8..].fill(0);
        self
    }
}
id128!(
    /// Identifies one agent instance, so that two agents with a cloned disk can be told apart.
    InstanceId,
    "instance id"
);

/// The path prefix of a delegated identity, with which a gateway calls for a workload.
const DELEGATED_PATH_PREFIX: &str = "sealane/gateway/";

/// A SPIFFE ID (SPIFFE-ID section 2) with a non-empty path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeId {
    trust_domain: TrustDomain,
    path: ArcStr,
}

impl SpiffeId {
    /// The namespace and the ServiceAccount that the ID stands for; `None` for a gateway's own.
    #[must_use]
    pub fn workload_name(&self) -> Option<(&str, &str)> {
        let mut segments = self.path.rsplit('/');
        match std::array::from_fn(|_| segments.next()) {
            [Some(account), Some("sa"), Some(namespace), Some("ns")] => Some((namespace, account)),
            _ => None,
        }
    }

    /// The two parts of a peer's name in telemetry. A foreign path is only text, so it is shown after its trust domain.
    #[must_use]
    pub fn telemetry_name(&self, is_foreign: bool) -> Option<(&str, &str)> {
        /// Keeps the name within the text limit of a summary. Paths are ASCII.
        const MAX_PATH_BYTES: usize = 200;
        match is_foreign {
            true => Some((self.trust_domain.as_str(), &self.path[..self.path.len().min(MAX_PATH_BYTES)])),
            false => self.workload_name(),
        }
    }

    /// Parses `spiffe://<trust domain>/<path>`.
    ///
    /// # Errors
    /// Fails if the scheme, trust domain or a path segment violates SPIFFE-ID section 2 (no query, no fragment, no empty or
    /// dot segment), or the ID is longer than 2048 bytes.
    pub fn parse(s: &str) -> Result<Self, NameError> {
        let refuse = |rule| NameError::new("SPIFFE ID", s, rule);
        if s.len() > 2048 {
            return Err(refuse("must be at most 2048 bytes"));
        }
        let rest = s.strip_prefix("spiffe://").ok_or_else(|| refuse("must begin with spiffe://"))?;
        let (domain, path) = rest.split_once('/').ok_or_else(|| refuse("must have a path"))?;
        let segment = |p: &str| {
            !p.is_empty()
                && p != "."
                && p != ".."
                && p.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
        };
        if !path.split('/').all(segment) {
            return Err(refuse(
                "its path segments may contain only A-Z, a-z, 0-9, '.', '-' and '_', and must not be '.' or '..'",
            ));
        }
        Ok(SpiffeId { trust_domain: TrustDomain::parse(domain)?, path: path.into() })
    }

    fn from_parts(trust_domain: &TrustDomain, path: String) -> Self {
        SpiffeId { trust_domain: trust_domain.clone(), path: path.into() }
    }

    /// The identity of a federation server.
    #[must_use]
    pub fn server(federation: &TrustDomain, id: ServerId) -> Self {
        Self::from_parts(federation, format!("server/{id}"))
    }

    /// The identity that all servers present at their bundle endpoint. It has no role in the federation.
    #[must_use]
    pub fn bundle_endpoint(federation: &TrustDomain) -> Self {
        Self::from_parts(federation, "bundle-endpoint".to_owned())
    }

    /// The identity with which a cluster's agent authenticates to the federation servers.
    #[must_use]
    pub fn agent(federation: &TrustDomain, cluster: &ClusterName) -> Self {
        Self::from_parts(federation, format!("agent/{cluster}"))
    }

    /// The identity of an administrator.
    #[must_use]
    pub fn admin(federation: &TrustDomain, name: &ServiceAccount) -> Self {
        Self::from_parts(federation, format!("admin/{name}"))
    }

    /// The identity of an operator. Versions that do not know this role give it no access.
    #[must_use]
    pub fn operator(federation: &TrustDomain, name: &ServiceAccount) -> Self {
        Self::from_parts(federation, format!("operator/{name}"))
    }

    /// The identity of a reader of the status API.
    #[must_use]
    pub fn reader(federation: &TrustDomain, name: &ServiceAccount) -> Self {
        Self::from_parts(federation, format!("reader/{name}"))
    }

    /// The identity of a workload: its namespace and ServiceAccount in its cluster's trust domain.
    #[must_use]
    pub fn workload(domain: &TrustDomain, namespace: &Namespace, account: &ServiceAccount) -> Self {
        Self::from_parts(domain, format!("ns/{namespace}/sa/{account}"))
    }

    /// The identity of a cluster's gateways.
    #[must_use]
    pub fn gateway(domain: &TrustDomain) -> Self {
        Self::from_parts(domain, "sealane/gateway".to_owned())
    }

    /// The identity that a cluster's gateway uses for calls on behalf of a workload without a sidecar.
    #[must_use]
    pub fn gateway_for(domain: &TrustDomain, namespace: &Namespace, account: &ServiceAccount) -> Self {
        Self::from_parts(domain, format!("{DELEGATED_PATH_PREFIX}ns/{namespace}/sa/{account}"))
    }

    /// Whether this is a delegated identity, with which a gateway calls for a workload.
    #[must_use]
    pub fn is_delegated(&self) -> bool {
        self.path.starts_with(DELEGATED_PATH_PREFIX)
    }

    /// The identity that a cluster's agent presents to its own proxies.
    #[must_use]
    pub fn cluster_agent(domain: &TrustDomain) -> Self {
        Self::from_parts(domain, "sealane/agent".to_owned())
    }

    /// The trust domain of the SPIFFE ID.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// The path without its leading slash.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The calling workload: from a workload ID, or from a gateway's delegated ID (`sealane/gateway/ns/…/sa/…`). `None` for
    /// other IDs, because gateways and agents do not call applications as themselves.
    #[must_use]
    pub fn caller(&self) -> Option<(Namespace, ServiceAccount)> {
        let workload = self.path.strip_prefix(DELEGATED_PATH_PREFIX).unwrap_or(&self.path);
        let (namespace, account) = workload.strip_prefix("ns/")?.split_once("/sa/")?;
        Some((Namespace::parse(namespace).ok()?, ServiceAccount::parse(account).ok()?))
    }

    /// The role of this ID in the federation with the given trust domain, or `None` for a foreign ID.
    #[must_use]
    pub fn principal(&self, federation: &TrustDomain) -> Option<Principal> {
        if self.trust_domain != *federation {
            return None;
        }
        let (role, name) = self.path.split_once('/')?;
        match role {
            "server" => {
                let id: u64 = name.parse().ok()?;
                (id != 0 && id.to_string() == name).then_some(Principal::Server(ServerId(id)))
            }
            "agent" => ClusterName::parse(name).ok().map(Principal::Agent),
            "admin" => ServiceAccount::parse(name).ok().map(Principal::Admin),
            "reader" => ServiceAccount::parse(name).ok().map(Principal::Reader),
            "operator" => ServiceAccount::parse(name).ok().map(Principal::Operator),
            _ => None,
        }
    }
}

/// The authenticated role of a certificate in the federation's trust domain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// A federation server.
    Server(ServerId),
    /// The agent of the named cluster. The certificate also carries the cluster's id; see `trust`.
    Agent(ClusterName),
    /// An administrator.
    Admin(ServiceAccount),
    /// A reader of the status API.
    Reader(ServiceAccount),
    /// An operator, who may read and diagnose.
    Operator(ServiceAccount),
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spiffe://{}/{}", self.trust_domain, self.path)
    }
}

impl fmt::Debug for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for SpiffeId {
    type Err = NameError;
    fn from_str(s: &str) -> Result<Self, NameError> {
        SpiffeId::parse(s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spiffe_id_is_parsed_whole_or_refused() {
        let id = SpiffeId::parse("spiffe://west.example/ns/shop/sa/cart").unwrap();
        assert_eq!((id.trust_domain().as_str(), id.path()), ("west.example", "ns/shop/sa/cart"));
        for bad in [
            "http://west/x",
            "spiffe://west",
            "spiffe://west/",
            "spiffe://west/a//b",
            "spiffe://west/../b",
            "spiffe://West/a",
            "spiffe://west/a?b",
            "spiffe://u@west/a",
            "spiffe://west:1/a",
        ] {
            assert!(SpiffeId::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn caller_is_workload_or_delegated_gateway_identity() {
        let caller = |path: &str| {
            let id = SpiffeId::parse(&format!("spiffe://west.fed/{path}")).unwrap();
            id.caller().map(|(namespace, account)| format!("{namespace}/{account}"))
        };
        for workload in ["ns/shop/sa/cart", "sealane/gateway/ns/shop/sa/cart"] {
            assert_eq!(caller(workload).as_deref(), Some("shop/cart"), "{workload}");
        }
        for nobody in [
            "sealane/gateway",
            "sealane/agent",
            "sealane/agent/ns/shop/sa/cart",
            "sealane/gateway/sealane/gateway/ns/shop/sa/cart",
            "ns/shop",
            "ns/shop/sa/cart/more",
            "ns/shop/more/sa/cart",
            "agent/west",
        ] {
            assert_eq!(caller(nobody), None, "{nobody}");
        }
    }

    #[test]
    fn a_gateway_that_calls_for_a_workload_names_it() {
        let domain = TrustDomain::parse("west.fed").unwrap();
        let (namespace, account) =
            (Namespace::parse("shop").unwrap(), ServiceAccount::parse("cart").unwrap());
        let id = SpiffeId::gateway_for(&domain, &namespace, &account);
        assert_eq!(id.to_string(), "spiffe://west.fed/sealane/gateway/ns/shop/sa/cart");
        assert_eq!((id.is_delegated(), id.caller()), (true, Some((namespace.clone(), account.clone()))));
        assert!(!SpiffeId::gateway(&domain).is_delegated());
        assert!(!SpiffeId::workload(&domain, &namespace, &account).is_delegated());
    }

    #[test]
    fn a_principal_belongs_to_its_own_federation_only() {
        let (ours, other) = (TrustDomain::parse("fed").unwrap(), TrustDomain::parse("fed2").unwrap());
        let id = SpiffeId::agent(&ours, &ClusterName::parse("west").unwrap());
        assert_eq!(id.principal(&ours), Some(Principal::Agent(ClusterName::parse("west").unwrap())));
        assert_eq!(id.principal(&other), None);
        for strange in
            ["spiffe://fed/server/0", "spiffe://fed/server/01", "spiffe://fed/nobody/x", "spiffe://fed/agent"]
        {
            assert_eq!(SpiffeId::parse(strange).unwrap().principal(&ours), None, "{strange}");
        }
    }

    #[test]
    fn an_id_prints_as_it_parses() {
        let text = "00112233445566778899aabbccddeeff";
        assert_eq!(text.parse::<FederationId>().unwrap().to_string(), text);
        assert!("00112233445566778899AABBCCDDEEFF".parse::<FederationId>().is_err());
        assert!("0011".parse::<FederationId>().is_err());
    }
}
