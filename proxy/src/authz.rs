//! Inbound authorization: a pure function of the service, the known peers and the caller's verified identity.
//!
//! A pod's access policies can deny further callers. They are evaluated during the TLS handshake, and denials are
//! counted for the agent. `http` rules and rate limits apply to each request.

pub(crate) mod audit;
pub(crate) mod ext_authz;
pub(crate) mod key_sets;
pub(crate) mod mtls;
pub(crate) mod peer;
pub(crate) mod pod_access;
pub(crate) mod rate_limit;
pub(crate) mod token;

use peer::PeerCluster;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{ClusterName, TrustDomain};
use sealane_route::access::matches_foreign_identity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The peer clusters, keyed by trust domain.
pub(crate) type PeersByDomain = BTreeMap<TrustDomain, Arc<PeerCluster>>;

/// Which callers a listener accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallerFilter {
    /// Allows workloads of these clusters, as long as the clusters import from this one.
    Importers(BTreeSet<ClusterName>),
    /// Accepts any identity from a known cluster. Used for health probes between clusters.
    AnyPeer,
    /// Allows the identities of foreign meshes that match one of these patterns.
    Foreign(Vec<String>),
}

/// Why a peer is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthzError {
    /// The trust domain belongs to no known cluster.
    #[error("the trust domain {0} belongs to no peer of this cluster")]
    UnknownDomain(TrustDomain),
    /// The identity is neither a workload's own nor one that a gateway holds on behalf of a workload.
    #[error("{0} is neither a workload nor a gateway acting for a workload")]
    NoCaller(SpiffeId),
    /// The caller's cluster does not import the service.
    #[error("cluster {0} does not import this service")]
    NotAnImporter(ClusterName),
    /// The caller's cluster may not issue identities of this namespace.
    #[error("the namespace of {0} is outside its cluster's identity grant")]
    OutsideGrant(SpiffeId),
    /// A member called like a foreign caller, or the reverse, or the export does not name the foreign caller.
    #[error("{0} is not among the callers that the export names")]
    ForeignCallerDenied(SpiffeId),
}

/// Authorizes an identity, and returns its cluster.
///
/// # Errors
/// Fails if the trust domain is unknown, the cluster is not an importer, or the identity is a gateway's own or outside the cluster's
/// identity grant.
pub(crate) fn authorize<'a>(
    domains: &'a PeersByDomain,
    filter: &CallerFilter,
    peer: &SpiffeId,
) -> Result<&'a Arc<PeerCluster>, AuthzError> {
    let domain = peer.trust_domain();
    let cluster = domains.get(domain).ok_or_else(|| AuthzError::UnknownDomain(domain.clone()))?;
    let is_named = |pattern: &String| matches_foreign_identity(pattern, &peer.to_string());
    let admitted = match filter {
        CallerFilter::Foreign(patterns) if cluster.is_foreign && patterns.iter().any(is_named) => true,
        CallerFilter::Foreign(_) => return Err(AuthzError::ForeignCallerDenied(peer.clone())),
        _ if cluster.is_foreign => return Err(AuthzError::ForeignCallerDenied(peer.clone())),
        _ if cluster.exceeds_grant(peer) => return Err(AuthzError::OutsideGrant(peer.clone())),
        CallerFilter::AnyPeer => true,
        CallerFilter::Importers(_) if peer.caller().is_none() => {
            return Err(AuthzError::NoCaller(peer.clone()));
        }
        CallerFilter::Importers(importers) => imports(cluster, importers),
    };
    if admitted { Ok(cluster) } else { Err(AuthzError::NotAnImporter(cluster.name.clone())) }
}

/// Whether a cluster's workloads may call a service with these importers.
pub(crate) fn imports(cluster: &PeerCluster, importers: &BTreeSet<ClusterName>) -> bool {
    (cluster.own || cluster.imports_from_us) && importers.contains(&cluster.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::state::NamespaceGrant;
    use tokio_util::sync::CancellationToken;

    fn peer(name: &str, own: bool, imports_from_us: bool) -> (TrustDomain, Arc<PeerCluster>) {
        let trust_domain = TrustDomain::parse(&format!("{name}.test")).unwrap();
        let peer = PeerCluster {
            name: ClusterName::parse(name).unwrap(),
            trust_domain: trust_domain.clone(),
            bundle: None,
            bundle_sequence: 0,
            exports_to_us: false,
            imports_from_us,
            own,
            is_foreign: name.starts_with("foreign"),
            identities: match name {
                "test" => NamespaceGrant { namespaces: vec!["shop*".to_owned(), "!shop-admin".to_owned()] },
                _ => NamespaceGrant::all(),
            },
            probes: Vec::new(),
            removed: CancellationToken::new(),
        };
        (trust_domain, Arc::new(peer))
    }

    #[test]
    fn foreign_callers_pass_only_a_filter_that_spells_out_their_domain() {
        let domains = PeersByDomain::from([peer("foreign", false, true), peer("east", false, true)]);
        let admits =
            |filter: &CallerFilter, id: &str| authorize(&domains, filter, &id.parse().unwrap()).is_ok();
        let named = |pattern: &str| CallerFilter::Foreign(vec![pattern.to_owned()]);
        let web = "spiffe://foreign.test/ns/shop/sa/web";
        assert!(admits(&named("spiffe://foreign.test/ns/shop/*"), web));
        for pattern in
            ["spiffe://foreign.test/ns/bank/*", "*", "spiffe://*/ns/shop/sa/web", "spiffe://foreign.test*"]
        {
            assert!(!admits(&named(pattern), web), "{pattern}");
        }
        assert!(!admits(&named("spiffe://east.test/*"), "spiffe://east.test/ns/shop/sa/web"), "a member");
        let importers = CallerFilter::Importers(["foreign".parse().unwrap()].into());
        for id in [
            web,
            "spiffe://foreign.test/sealane/gateway",
            "spiffe://foreign.test/sealane/gateway/ns/shop/sa/web",
        ] {
            assert!(!admits(&importers, id) && !admits(&CallerFilter::AnyPeer, id), "{id}");
        }
    }

    #[test]
    fn identity_grant_limits_callers_and_servers_but_not_probes() {
        let (domain, cluster) = peer("test", false, true);
        let domains = PeersByDomain::from([(domain, Arc::clone(&cluster))]);
        let importers = CallerFilter::Importers([cluster.name.clone()].into());
        // Whether the identity may call, probe, serve in `shop`, and serve in `billing`.
        for (path, expected) in [
            ("ns/shop/sa/web", [true; 4]),
            ("sealane/gateway/ns/shop-eu/sa/web", [true; 4]),
            ("ns/billing/sa/web", [false; 4]),
            ("ns/shop-admin/sa/web", [false; 4]),
            ("sealane/gateway/ns/billing/sa/web", [false; 4]),
            ("sealane/gateway", [false, true, true, false]),
            ("sealane/agent", [false, true, false, false]),
            ("ns/shop/sa/web/ns/billing/sa/web", [false, true, false, false]),
        ] {
            let id = SpiffeId::parse(&format!("spiffe://test.test/{path}")).unwrap();
            let [calls, probes] =
                [&importers, &CallerFilter::AnyPeer].map(|it| authorize(&domains, it, &id).is_ok());
            let [shop, billing] = ["shop", "billing"].map(|it| cluster.may_serve(&id, &it.parse().unwrap()));
            assert_eq!([calls, probes, shop, billing], expected, "{path}");
        }
    }

    #[test]
    fn only_importers_are_authorized() {
        let domains: PeersByDomain =
            [peer("us", true, false), peer("west", false, true), peer("edge", false, false)].into();
        let names = |names: &[&str]| {
            CallerFilter::Importers(names.iter().map(|n| ClusterName::parse(n).unwrap()).collect())
        };
        let denied = |name: &str| Err(AuthzError::NotAnImporter(ClusterName::parse(name).unwrap()));
        for (filter, domain, expected) in [
            (names(&["us", "west"]), "west.test", Ok("west")),
            (names(&["us", "west"]), "us.test", Ok("us")),
            (names(&["us"]), "west.test", denied("west")),
            (names(&["edge"]), "edge.test", denied("edge")),
            (names(&[]), "us.test", denied("us")),
            (CallerFilter::AnyPeer, "edge.test", Ok("edge")),
            (
                CallerFilter::AnyPeer,
                "other.test",
                Err(AuthzError::UnknownDomain(TrustDomain::parse("other.test").unwrap())),
            ),
        ] {
            let id = SpiffeId::parse(&format!("spiffe://{domain}/ns/a/sa/b")).unwrap();
            let result = authorize(&domains, &filter, &id).map(|p| p.name.as_str().to_owned());
            assert_eq!(result, expected.map(str::to_owned), "{filter:?} {domain}");
        }
        // A gateway's own identity may probe peers, but not call services.
        let importers = names(&["us", "west"]);
        for (path, calls) in [("sealane/gateway", false), ("sealane/gateway/ns/a/sa/b", true)] {
            let id = SpiffeId::parse(&format!("spiffe://west.test/{path}")).unwrap();
            assert_eq!(authorize(&domains, &importers, &id).is_ok(), calls, "{path}");
            assert!(authorize(&domains, &CallerFilter::AnyPeer, &id).is_ok(), "{path}");
        }
    }
}
