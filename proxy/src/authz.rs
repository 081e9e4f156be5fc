//! Who may come in: a pure function of the service, the peers we know and the identity that was proved.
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

/// The peers by trust domain.
pub(crate) type Domains = BTreeMap<TrustDomain, Arc<Peer>>;

/// Whom a listener admits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Admits {
    /// Workloads of these clusters, as long as they import from us.
    Importers(BTreeSet<ClusterName>),
    /// Anyone of a cluster that we know: probes.
    Known,
}

/// A peer that is not admitted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    /// No cluster that we know has its trust domain.
    #[error("the trust domain {0} belongs to no cluster that this one deals with")]
    UnknownDomain(TrustDomain),
    /// It is no workload, so nobody's call comes from it.
    #[error("{0} is not a workload, and does not say for which one it calls")]
    NoCaller(SpiffeId),
    /// Its cluster does not import the service.
    #[error("cluster {0} does not import this service")]
    NotAnImporter(ClusterName),
}

/// The cluster that an identity belongs to, when it is admitted.
///
/// # Errors
/// When its trust domain is unknown, its cluster is not among the importers, or it is a gateway that calls for nobody.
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

/// Whether a cluster's workloads may call a service that these import.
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
        // What a gateway is for is asking whether others live, not calling them.
        let importers = names(&["us", "west"]);
        for (path, calls) in [("sealane/gateway", false), ("sealane/gateway/ns/a/sa/b", true)] {
            let id = SpiffeId::parse(&format!("spiffe://west.test/{path}")).unwrap();
            assert_eq!(authorize(&domains, &importers, &id).is_ok(), calls, "{path}");
            assert!(authorize(&domains, &Admits::Known, &id).is_ok(), "{path}");
        }
    }
}
