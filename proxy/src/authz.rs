//! Inbound authorization: a pure function of the service, the known peers and the caller's verified identity.
//!
//! The access policies of a pod may keep out some of them: `policy` decides that, `inbound::handshake_authz` asks it within
//! a handshake, and `audit` counts what came of it.

pub(crate) mod audit;
pub(crate) mod peer;
pub(crate) mod policy;

use peer::Peer;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, TrustDomain};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The peer clusters, keyed by trust domain.
pub(crate) type Domains = BTreeMap<TrustDomain, Arc<Peer>>;

/// Which callers a listener accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Admits {
    /// Allows workloads of these clusters, as long as the clusters import from this one.
    Importers(BTreeSet<ClusterName>),
    /// Any identity of a known cluster. Used for probes.
    Known,
}

/// Why a peer is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    /// The trust domain belongs to no known cluster.
    #[error("the trust domain {0} belongs to no peer of this cluster")]
    UnknownDomain(TrustDomain),
    /// The identity is neither a workload's nor a delegated one.
    #[error("{0} is neither a workload nor a gateway acting for a workload")]
    NoCaller(SpiffeId),
    /// The caller's cluster does not import the service.
    #[error("cluster {0} does not import this service")]
    NotAnImporter(ClusterName),
}

/// Authorizes an identity, and returns its cluster.
///
/// # Errors
/// Fails if the trust domain is unknown, the cluster is not an importer, or the identity is a gateway's own.
pub(crate) fn authorize<'a>(
    domains: &'a Domains,
    admits: &Admits,
    peer: &SpiffeId,
) -> Result<&'a Arc<Peer>, Denied> {
    let domain = peer.trust_domain();
    let cluster = domains.get(domain).ok_or_else(|| Denied::UnknownDomain(domain.clone()))?;
    let admitted = match admits {
        Admits::Known => true,
        Admits::Importers(_) if peer.caller().is_none() => return Err(Denied::NoCaller(peer.clone())),
        Admits::Importers(importers) => imports(cluster, importers),
    };
    if admitted { Ok(cluster) } else { Err(Denied::NotAnImporter(cluster.name.clone())) }
}

/// Whether a cluster's workloads may call a service with these importers.
pub(crate) fn imports(cluster: &Peer, importers: &BTreeSet<ClusterName>) -> bool {
    (cluster.own || cluster.imports_from_us) && importers.contains(&cluster.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_util::sync::CancellationToken;

    fn peer(name: &str, own: bool, imports_from_us: bool) -> (TrustDomain, Arc<Peer>) {
        let trust_domain = TrustDomain::parse(&format!("{name}.test")).unwrap();
        let peer = Peer {
            name: ClusterName::parse(name).unwrap(),
            trust_domain: trust_domain.clone(),
            bundle: None,
            bundle_sequence: 0,
            exports_to_us: false,
            imports_from_us,
            own,
            probes: Vec::new(),
            gone: CancellationToken::new(),
        };
        (trust_domain, Arc::new(peer))
    }

    #[test]
    fn only_importers_come_in() {
        let domains: Domains =
            [peer("us", true, false), peer("west", false, true), peer("edge", false, false)].into();
        let names = |names: &[&str]| {
            Admits::Importers(names.iter().map(|n| ClusterName::parse(n).unwrap()).collect())
        };
        let denied = |name: &str| Err(Denied::NotAnImporter(ClusterName::parse(name).unwrap()));
        for (admits, domain, expected) in [
            (names(&["us", "west"]), "west.test", Ok("west")),
            (names(&["us", "west"]), "us.test", Ok("us")),
            (names(&["us"]), "west.test", denied("west")),
            (names(&["edge"]), "edge.test", denied("edge")),
            (names(&[]), "us.test", denied("us")),
            (Admits::Known, "edge.test", Ok("edge")),
            (
                Admits::Known,
                "other.test",
                Err(Denied::UnknownDomain(TrustDomain::parse("other.test").unwrap())),
            ),
        ] {
            let id = SpiffeId::parse(&format!("spiffe://{domain}/ns/a/sa/b")).unwrap();
            let result = authorize(&domains, &admits, &id).map(|p| p.name.as_str().to_owned());
            assert_eq!(result, expected.map(str::to_owned), "{admits:?} {domain}");
        }
        // A gateway's own identity may probe peers, but not call services.
        let importers = names(&["us", "west"]);
        for (path, calls) in [("sealane/gateway", false), ("sealane/gateway/ns/a/sa/b", true)] {
            let id = SpiffeId::parse(&format!("spiffe://west.test/{path}")).unwrap();
            assert_eq!(authorize(&domains, &importers, &id).is_ok(), calls, "{path}");
            assert!(authorize(&domains, &Admits::Known, &id).is_ok(), "{path}");
        }
    }
}
