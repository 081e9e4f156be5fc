//! An agent's certificate authorizes writes only to its own cluster's catalog.

use anyhow::{Context, Result, ensure};
use sealane_api::{Cluster, Export, Gateway, Service};
use sealane_core::command::CatalogChange;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::Endpoint;
use sealane_core::name::{EndpointId, PortName, ServiceKey, TrustDomain};
use sealane_demo::harness::{LocalFederation, http, wait};
use sealane_lab::faults::forge;
use sealane_lab::uplink::{RawCatalogSession, dial};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use sealane_proto::federation::v1::RenewRequest;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_trust::bundle::Bundle;
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::TlsIdentity;
use std::collections::{BTreeMap, BTreeSet};

/// The federation's record of `west`, and its export of `shop/echo`.
async fn of_west(federation: &LocalFederation) -> Result<(Cluster, Option<Export>)> {
    let client = federation.client()?;
    let Service { exports, .. } = client.service("shop/echo").await?.service;
    let cluster = client.cluster("west").await?.cluster;
    Ok((cluster, exports.into_iter().find(|e| e.cluster == "west")))
}

/// The data that west publishes, without observed fields, which change constantly.
async fn published_by_west(federation: &LocalFederation) -> Result<impl PartialEq + std::fmt::Debug + use<>> {
    let (c, export) = of_west(federation).await?;
    let export = export.context("west does not export shop/echo")?;
    let gateways = c.gateways.into_iter();
    // Do not compare which clusters can reach west's gateways: other clusters report that, not `west`.
    let gateways: Vec<Gateway> =
        gateways.map(|g| Gateway { reached_from: vec![], unreached_from: vec![], ..g }).collect();
    Ok((
        c.id,
        c.trust_domain,
        c.network,
        gateways,
        c.probes,
        c.interest,
        c.bundle_sequence,
        c.exports,
        export,
    ))
}

fn echo() -> Result<ServiceKey> {
    Ok(ServiceKey::parse("shop/echo")?)
}

/// Builds a catalog endpoint that claims this SPIFFE ID.
fn endpoint(id: &str) -> Result<Endpoint> {
    Ok(Endpoint {
        id: EndpointId::parse("e-abcdefghij234")?,
        address: std::net::Ipv4Addr::new(127, 1, 1, 1).into(),
        ports: BTreeMap::from([(PortName::parse("http")?, 8080)]).into(),
        ready: true,
        draining: false,
        locality: Default::default(),
        spiffe_id: Some(SpiffeId::parse(id)?),
        inbound_port: Some(15_008),
        hostname: None,
        network: None,
        stray: false,
    })
}

/// The id of a cluster's open session, from its agent's status.
async fn session_of(agent: std::net::SocketAddr) -> Result<[u8; 16]> {
    let status: serde_json::Value = http::get(agent, "/status").await?.json()?;
    let id = status["session"]["id"].as_str().context("no session is open")?;
    let byte = |at: usize| id.get(2 * at..2 * at + 2).and_then(|hex| u8::from_str_radix(hex, 16).ok());
    let bytes: Option<Vec<u8>> = (0..16).map(byte).collect();
    bytes.and_then(|b| b.try_into().ok()).with_context(|| format!("{id} is no session id"))
}

#[test]
fn a_cluster_can_not_write_anothers_catalog() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let before = published_by_west(&pair.federation).await?;
        // Act as east's operator, who has the agent's certificate. First stop east's agent, which holds the catalog session.
        pair.east.kill_agent();
        let identity = forge::agent(&pair.east)?;
        let server = pair.federation.servers[0].grpc;
        let roots = forge::roots(&pair.east)?;
        let session = session_of(pair.west.agent_admin()).await?;
        // Use west's session ID too. It must give no access to west's catalog, because a session belongs to its cluster.
        let opened = async || {
            Ok(Some(RawCatalogSession::open(dial(server, &identity, &roots)?, session, [1; 16]).await?))
        };
        // Retry until the servers detect that the killed agent's session is dead.
        let (mut uplink, _) = wait::until("a session opens", WAIT_TIMEOUT, opened).await?;
        let west = forge::authority(&pair.west)?;
        let bundle = sealane_core::model::trust_bundle::Bundle {
            trust_domain: TrustDomain::parse("west.sealane.local")?,
            sequence: 1_000,
            refresh_hint_s: 60,
            roots: vec![forge::authority(&pair.east)?.root_certificate().to_vec()],
        };
        ensure!(bundle.trust_domain == *west.trust_domain());
        let theirs = endpoint("spiffe://west.sealane.local/ns/shop/sa/echo")?;
        let changes = [
            CatalogChange::RemoveExport { service: echo()? },
            CatalogChange::RetainEndpoints { service: echo()?, ids: BTreeSet::new() },
            CatalogChange::PutBundle { bundle },
            CatalogChange::PutExport { service: echo()?, export: forge::export()? },
            CatalogChange::PutEndpoints { service: echo()?, endpoints: vec![theirs] },
        ];
        let refused = uplink.write(&changes).await?.refused;
        let refused: Vec<(u32, String)> = refused.into_iter().map(|(at, r)| (at, r.message)).collect();
        let told = [
            (
                2,
                "the bundle is of the trust domain west.sealane.local, but cluster east may publish only that of \
                 east.sealane.local",
            ),
            (4, "spiffe://west.sealane.local/ns/shop/sa/echo is not in east.sealane.local"),
        ];
        let as_told = |((at, message), (expected, part)): (&(u32, String), &(u32, &str))| {
            at == expected && message.contains(part)
        };
        ensure!(refused.len() == told.len() && refused.iter().zip(&told).all(as_told), "{refused:?}");
        uplink.write(&[CatalogChange::Synced { services: BTreeSet::new() }]).await?;
        let after = published_by_west(&pair.federation).await?;
        ensure!(after == before, "west's catalog was {before:?} and is {after:?}");
        ensure!(
            session_of(pair.west.agent_admin()).await? == session,
            "west was shut out of its own session"
        );
        check_no_other_identity(&pair, &roots).await?;
        pair.wait_for_answer("west/echo-1").await?;
        Ok(())
    });
}

/// Checks that east's agent cannot obtain another identity.
async fn check_no_other_identity(pair: &ClusterPair, roots: &Bundle) -> Result<()> {
    let server = pair.federation.servers[0].grpc;
    let west = "spiffe://sealane.local/agent/west";
    // A CSR that requests another identity yields a certificate only for the requester's own identity.
    let key = PrivateKey::generate()?;
    let csr = forge::request(&key, west)?;
    let channel = dial(server, &forge::agent(&pair.east)?, roots)?;
    let reply = EnrollClient::new(channel).renew(RenewRequest { csr }).await?.into_inner();
    let chain = reply.chain.into_iter().map(sealane_trust::CertificateDer::from).collect();
    let renewed = TlsIdentity::new(chain, &key)?.current().spiffe_id;
    ensure!(renewed.to_string() == "spiffe://sealane.local/agent/east", "{renewed}");
    // The servers reject federation identities signed by east's own CA.
    let own = forge::authority(&pair.east)?;
    for root in [&[][..], roots.roots()] {
        let forged = forge::identity(&own, west, root)?;
        let refused = RawCatalogSession::open(dial(server, &forged, roots)?, [5; 16], [5; 16]).await;
        ensure!(refused.is_err(), "a forged agent is admitted");
    }
    // The servers also reject a workload's certificate, and a certificate signed by an agent's leaf certificate.
    let domain = TrustDomain::parse("sealane.local")?;
    let signing = forge::signing_leaf(&forge::agent(&pair.east)?, &forge::agent_key(&pair.east)?, &domain)?;
    let forged = forge::identity(&signing, west, &[])?;
    let refused = RawCatalogSession::open(dial(server, &forged, roots)?, [6; 16], [6; 16]).await;
    ensure!(refused.is_err(), "who was signed by an agent is admitted");
    Ok(())
}
