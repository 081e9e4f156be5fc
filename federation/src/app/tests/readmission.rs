//! Tests of readmitting members with a join token.

use super::harness::{TestMember, TestServers, TestSession, eventually, subscribe};
use sealane_core::time::Millis;
use sealane_proto::READMIT_PURPOSE;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_trust::clock;
use sealane_trust::csr::Csr;
use sealane_trust::issue::Validity;
use sealane_trust::join_token::JoinToken;
use sealane_trust::key::PrivateKey;
use sealane_trust::signed_statement::SignedStatement;
use sealane_trust::tls::TlsIdentity;
use tonic::{Code, Status};

/// Sends a readmission request with a token and the previous key's signature.
pub(super) async fn readmit(
    bench: &TestServers,
    token: &JoinToken,
    previous: &TlsIdentity,
    key: &PrivateKey,
) -> Result<pb::JoinReply, Status> {
    let csr = Csr::create(key).unwrap().der().to_vec();
    let signed =
        SignedStatement::new(previous, READMIT_PURPOSE, [&token.secret_hash()[..], &csr].concat()).unwrap();
    let request = pb::ReadmitRequest {
        secret: token.secret().to_vec(),
        csr,
        signature: signed.signature,
        chain: signed.chain.iter().map(|certificate| certificate.to_vec()).collect(),
    };
    EnrollClient::new(bench.channel(1, None)).readmit(request).await.map(tonic::Response::into_inner)
}

/// A member's stored identity, with an expired certificate.
fn expired(bench: &TestServers, member: &TestMember) -> TlsIdentity {
    let now = clock::now();
    // Make the certificate expire less than a minute ago. An expired chain is verified as of its leaf's expiry, and the
    // backdated CA certificates must already be valid at that time.
    let validity = Validity { not_before: Millis(now.0 - 50_000), not_after: Millis(now.0 - 30_000) };
    let (key, name) = (PrivateKey::generate().unwrap(), member.name.parse().unwrap());
    let pki = &bench.servers[&1].serving.pki;
    let issued = pki.issue_agent(key.public(), (member.id, &name, 0), validity).unwrap();
    TlsIdentity::new(issued.chain, &key).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn readmission_revokes_previous_keys() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let session = east.publish(&bench, 1, 1, &["shop/cart"]).await;
    let (token, key) = (bench.token(1, Some("east")).await, PrivateKey::generate().unwrap());
    let previous = expired(&bench, &east);
    let first = readmit(&bench, &token, &previous, &key).await.unwrap();
    let again = TestMember::of("east", first, &key);
    assert_eq!((again.id, again.identity.current().generation), (east.id, 1));
    // Repeat the readmission request, as an agent would after a lost reply.
    let second = readmit(&bench, &token, &previous, &key).await.unwrap();
    assert_eq!(TestMember::of("east", second, &key).identity.current().generation, 1);

    // The previous certificate is rejected although it has not expired.
    let refused = east.watch(&bench, 1, subscribe(&bench)).await.err().unwrap();
    assert!(refused.message().contains("an old copy of the identity of cluster east"), "{refused}");
    let csr = Csr::create(&PrivateKey::generate().unwrap()).unwrap().der().to_vec();
    for old in [&east.identity, &previous] {
        let request = pb::RenewRequest { csr: csr.clone() };
        let refused = EnrollClient::new(bench.channel(1, Some(old))).renew(request).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    }
    eventually("its open connections are closed", || async {
        TestSession::open(&bench, 1, &east, 7, 1).await.is_err().then_some(())
    })
    .await;
    drop(session);
    again.session(&bench, 1, 8).await.expect("it goes on with the new one");

    // A renewed certificate keeps the key generation of the certificate that it replaces.
    let request = pb::RenewRequest { csr };
    let renewed = EnrollClient::new(bench.channel(1, Some(&again.identity))).renew(request).await.unwrap();
    let leaf = renewed.into_inner().chain.remove(0).into();
    assert_eq!(sealane_trust::svid::Svid::parse(&leaf).unwrap().generation, 1);
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readmission_token_cannot_hijack_a_member() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let (token, key) = (bench.token(1, Some("east")).await, PrivateKey::generate().unwrap());
    // An attacker has the token but not the agent's key.
    let thief = bench.enroll(1, &token, &key).await.unwrap_err();
    assert!(thief.message().contains("admits cluster east again"), "{thief}");
    // Another cluster received the readmission token by mistake, and cannot use it.
    let mistaken = readmit(&bench, &token, &west.identity, &key).await.unwrap_err();
    assert!(mistaken.message().contains("has the identity of another cluster"), "{mistaken}");
    // A certificate chain captured from a connection, without its private key.
    let csr = Csr::create(&key).unwrap().der().to_vec();
    let chain: Vec<Vec<u8>> = east.identity.chain().iter().map(|c| c.to_vec()).collect();
    let signed =
        SignedStatement::new(&west.identity, READMIT_PURPOSE, [&token.secret_hash()[..], &csr].concat())
            .unwrap();
    let forged =
        pb::ReadmitRequest { secret: token.secret().to_vec(), csr, signature: signed.signature, chain };
    let forged = EnrollClient::new(bench.channel(1, None)).readmit(forged).await.unwrap_err();
    assert!(forged.message().contains("the signature does not match"), "{forged}");
    // The agent has its key but no valid readmission token.
    let unknown = bench.token(1, Some("new")).await;
    let alone = readmit(&bench, &unknown, &east.identity, &key).await.unwrap_err();
    assert!(alone.message().contains("is not for a cluster that is a member already"), "{alone}");
    // None of the refused readmission attempts consumed the token or affected the member cluster.
    east.session(&bench, 1, 1).await.unwrap();
    readmit(&bench, &token, &east.identity, &key).await.unwrap();
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readmission_does_not_change_grants() {
    use pb::create_token_request::Scope;
    let bench = TestServers::new().await;
    bench.member(1, "east").await;
    let create = async |trust_domain: &str, exports: &[&str]| {
        let scope = pb::ClusterScope {
            name: "east".to_owned(),
            trust_domain: trust_domain.to_owned(),
            exports: exports.iter().map(|e| (*e).to_owned()).collect(),
            ..Default::default()
        };
        let request = pb::CreateTokenRequest {
            key: super::harness::admin_key(),
            secret_hash: sealane_trust::random::<32>().unwrap().to_vec(),
            ttl_s: 60,
            scope: Some(Scope::Cluster(scope)),
        };
        bench.admin(1).create_token(request).await.map(|reply| reply.into_inner().member)
    };
    assert!(create("", &[]).await.unwrap());
    assert!(create("east.fed.test", &[]).await.unwrap());
    for refused in [create("other", &[]).await, create("", &["shop"]).await] {
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), Code::AlreadyExists, "{refused}");
    }
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_gives_its_identity_grant_and_cannot_widen_that_of_a_member() {
    let bench = TestServers::new().await;
    let create = async |identities: &[&str]| {
        let root = bench.servers[&1].serving.pki.root_hash();
        let (federation, servers) =
            (bench.servers[&1].serving.federation, vec![bench.servers[&1].address.to_string()]);
        let token =
            JoinToken::new(federation, sealane_trust::join_token::TokenKind::Cluster, root, servers).unwrap();
        let identities = identities.iter().map(|&pattern| pattern.to_owned()).collect();
        let scope = pb::ClusterScope { name: "east".to_owned(), identities, ..Default::default() };
        let request = pb::CreateTokenRequest {
            key: super::harness::admin_key(),
            secret_hash: token.secret_hash().to_vec(),
            ttl_s: 60,
            scope: Some(pb::create_token_request::Scope::Cluster(scope)),
        };
        bench.admin(1).create_token(request).await.map(|_| token)
    };
    assert_eq!(create(&["Shop"]).await.err().map(|refused| refused.code()), Some(Code::InvalidArgument));
    let token = create(&["shop"]).await.unwrap();
    bench.enroll(1, &token, &PrivateKey::generate().unwrap()).await.unwrap();
    let answer = bench.get(1, "/api/v1/clusters/east").await.1;
    assert_eq!(
        serde_json::from_slice::<sealane_api::OneCluster>(&answer).unwrap().cluster.identities,
        ["shop"]
    );
    assert_eq!(create(&["*"]).await.err().map(|refused| refused.code()), Some(Code::AlreadyExists));
    assert!(create(&[]).await.is_ok(), "a readmission keeps the grant");
    bench.stop().await;
}
