//! `/trust`: the root certificates and their expiries.

use super::ApiJson;
use super::ReadContext;
use sealane_api as api;
use sealane_api::{ClusterRoots, Root, ServerCertificates};
use sealane_core::state::Cluster;
use sealane_core::time::Millis;
use sealane_trust::CertificateDer;
use sealane_trust::bundle::RootHash;
use sealane_trust::clock::{self, rfc3339};
use sealane_trust::issue::Validity;

/// Lists the root certificates of the federation and of every cluster.
#[utoipa::path(get, path = "/api/v1/trust", params(super::openapi::ConsistentParam),
    responses((status = 200, body = api::Trust), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn trust(reading: ReadContext) -> ApiJson<api::Trust> {
    let collected = reading.serving.summaries.collect().await;
    let servers = collected.servers.iter().filter_map(|(id, server)| {
        let health = server.health.as_ref()?;
        Some(ServerCertificates {
            id: id.0,
            certificate_not_after: rfc3339(health.certificate),
            issuer_not_after: rfc3339(health.issuer),
        })
    });
    let (facts, now) = (&reading.state, clock::now());
    let members = facts.by_name.values().filter_map(|id| facts.clusters.get(id));
    ApiJson(api::Trust {
        trust_domain: reading.serving.trust_domain.to_string(),
        roots: reading.serving.pki.bundle.roots().iter().map(|der| root(der, now)).collect(),
        servers: servers.collect(),
        clusters: members.map(|cluster| roots(cluster, now)).collect(),
        freshness: reading.freshness.clone(),
    })
}

fn roots(cluster: &Cluster, now: Millis) -> ClusterRoots {
    let published = cluster.bundle.iter().flat_map(|bundle| &bundle.roots);
    ClusterRoots {
        cluster: cluster.name.to_string(),
        trust_domain: cluster.trust_domain.to_string(),
        sequence: cluster.bundle.as_ref().map(|bundle| bundle.sequence),
        roots: published.map(|der| root(&CertificateDer::from(der.as_slice()), now)).collect(),
        agent_not_after: rfc3339(cluster.certificate.not_after),
    }
}

fn root(der: &CertificateDer<'_>, now: Millis) -> Root {
    let validity = Validity::of(der);
    Root {
        sha256: RootHash::of(der).to_string(),
        pem: sealane_trust::pem::encode("CERTIFICATE", der),
        not_after: validity.map(|validity| rfc3339(validity.not_after)),
        ending: validity.is_none_or(|validity| validity.expires_soon(now)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::pki::ROOT_CERT_TTL;
    use crate::identity::root_lineage::RootKey;

    #[test]
    fn root_has_its_hash_and_expiry_flag() {
        let made = RootKey::generate(&"fed.test".parse().unwrap()).unwrap();
        let (der, now) = (made.lineage().current(), clock::now());
        let fresh = root(der, now);
        assert_eq!((fresh.sha256.len(), fresh.ending), (64, false));
        let end = now.plus(clock::millis(ROOT_CERT_TTL));
        assert!(root(der, end).ending);
        let unread = root(&CertificateDer::from(&b"no certificate"[..]), now);
        assert_eq!((unread.not_after, unread.ending), (None, true));
    }
}
