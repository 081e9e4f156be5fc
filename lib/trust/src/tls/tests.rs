use super::*;
use crate::fixture::{DAY, TestPki, id};
use rustls_pki_types::ServerName;
use sealane_core::identity::SpiffeId;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

type TlsStreamPair = (client::TlsStream<DuplexStream>, server::TlsStream<DuplexStream>);

/// Runs both sides of a handshake. The client sees a rejection of its certificate only when it reads.
async fn connect(
    client: Arc<TlsClientConfig>,
    server: Arc<ServerConfig>,
) -> (io::Result<TlsStreamPair>, Option<String>) {
    let (near, far) = duplex(64 * 1024);
    let name = ServerName::try_from("ignored.example").unwrap();
    let (client, server) = tokio::join!(
        TlsConnector::from(client.preferred()).connect(name, near),
        TlsAcceptor::from(server).accept(far)
    );
    match (client, server) {
        (Ok(client), Ok(server)) => (Ok((client, server)), None),
        (client, server) => {
            let server = server.err().map(|e| e.to_string());
            (Err(client.err().unwrap_or_else(|| io::Error::other("server refused"))), server)
        }
    }
}

fn peers(federation: &TestPki) -> Arc<dyn PeerPolicy> {
    Arc::new(TrustDomainPolicy::matching(federation.bundle(), |_| true))
}

fn ids(pair: &TlsStreamPair) -> (Option<SpiffeId>, Option<SpiffeId>) {
    let id = |c: &CommonState| peer(c).map(|v| v.spiffe_id.clone());
    (id(pair.0.get_ref().1), id(pair.1.get_ref().1))
}

#[tokio::test]
async fn both_ends_know_each_other() {
    let federation = TestPki::generate();
    let server =
        server_config(&federation.identity("server/1"), ClientAuth::Required(peers(&federation)), &[ALPN_H2]);
    let client = client_config(Some(&federation.identity("agent/west")), peers(&federation), &[ALPN_H2]);
    let pair = connect(client, server).await.0.unwrap();
    assert_eq!(ids(&pair), (Some(id("server/1")), Some(id("agent/west"))));
    assert_eq!(pair.0.get_ref().1.alpn_protocol(), Some(ALPN_H2));
    assert_eq!(pair.0.get_ref().1.protocol_version(), Some(rustls::ProtocolVersion::TLSv1_3));
}

#[tokio::test]
async fn anonymous_client_is_accepted_only_where_optional() {
    let federation = TestPki::generate();
    let identity = federation.identity("server/1");
    let anonymous = client_config(None, peers(&federation), &[]);
    let optional = server_config(&identity, ClientAuth::Optional(peers(&federation)), &[]);
    let pair = connect(Arc::clone(&anonymous), optional).await.0.unwrap();
    assert_eq!(ids(&pair), (Some(id("server/1")), None));
    let required = server_config(&identity, ClientAuth::Required(peers(&federation)), &[]);
    assert!(connect(anonymous, required).await.0.is_err());
}

#[tokio::test]
async fn untrusted_peers_are_rejected_on_either_side() {
    let (federation, other) = (TestPki::generate(), TestPki::generate());
    let server = |of: &TestPki, trusts: &TestPki| {
        server_config(&of.identity("server/1"), ClientAuth::Optional(peers(trusts)), &[])
    };
    let client = |of: &TestPki| client_config(Some(&of.identity("agent/west")), peers(&federation), &[]);
    let (refused, _) = connect(client(&federation), server(&other, &federation)).await;
    assert!(refused.unwrap_err().to_string().contains("UnknownIssuer"));
    // A bad certificate is rejected even where client certificates are optional.
    let (refused, why) = connect(client(&other), server(&federation, &federation)).await;
    assert!(refused.is_err() && why.unwrap().contains("UnknownIssuer"));
}

#[tokio::test]
async fn unauthorized_identity_is_rejected_by_name() {
    let federation = TestPki::generate();
    let server = server_config(&federation.identity("agent/west"), ClientAuth::None, &[]);
    let bundle = || federation.bundle();
    for policy in
        [TrustDomainPolicy::servers(bundle()), TrustDomainPolicy::exactly(bundle(), id("agent/east"))]
    {
        let (refused, _) = connect(client_config(None, Arc::new(policy), &[]), Arc::clone(&server)).await;
        let text = refused.unwrap_err().to_string();
        assert!(text.contains("agent/west"), "{text}");
    }
    let policy = Arc::new(TrustDomainPolicy::exactly(bundle(), id("agent/west")));
    assert!(connect(client_config(None, policy, &[]), server).await.0.is_ok());
}

#[tokio::test]
async fn identity_rotates_without_closing_connections() {
    let federation = TestPki::generate();
    let identity = federation.identity("server/1");
    let server = server_config(&identity, ClientAuth::None, &[]);
    let client = client_config(None, peers(&federation), &[]);
    let (mut near, mut far) = connect(Arc::clone(&client), Arc::clone(&server)).await.0.unwrap();
    let serial = |c: &client::TlsStream<DuplexStream>| peer(c.get_ref().1).unwrap().serial.clone();
    let before = identity.current().serial;
    assert_eq!(serial(&near), before);

    let (issued, key) = federation.leaf("server/1", DAY);
    identity.replace(issued.chain.clone(), &key).unwrap();
    let (next, _far) = connect(client, server).await.0.unwrap();
    assert_eq!(serial(&next), issued.serial);
    assert_ne!(issued.serial, before);

    near.write_all(b"still here").await.unwrap();
    near.flush().await.unwrap();
    let mut bytes = [0; 10];
    far.read_exact(&mut bytes).await.unwrap();
    assert_eq!(&bytes, b"still here");

    let wrong_key = crate::key::PrivateKey::generate().unwrap();
    assert_eq!(identity.replace(issued.chain, &wrong_key), Err(IdentityError::WrongKey));
}

#[tokio::test]
async fn replaced_roots_apply_to_new_handshakes() {
    let (federation, other) = (TestPki::generate(), TestPki::generate());
    let policy = Arc::new(TrustDomainPolicy::servers(federation.bundle()));
    let server = server_config(&other.identity("server/1"), ClientAuth::None, &[]);
    let client = client_config(None, Arc::clone(&policy) as Arc<dyn PeerPolicy>, &[]);
    assert!(connect(Arc::clone(&client), Arc::clone(&server)).await.0.is_err());
    assert!(policy.replace(other.bundle()));
    assert!(connect(client, server).await.0.is_ok());
    let elsewhere = TestPki::of(&sealane_core::name::TrustDomain::parse("other.example").unwrap());
    assert!(!policy.replace(elsewhere.bundle()));
}

#[tokio::test]
async fn no_session_is_resumed() {
    let federation = TestPki::generate();
    let server = server_config(&federation.identity("server/1"), ClientAuth::None, &[]);
    let client = client_config(None, peers(&federation), &[]);
    for _ in 0..2 {
        let (mut near, mut far) = connect(Arc::clone(&client), Arc::clone(&server)).await.0.unwrap();
        // Send bytes in both directions, so that any session ticket would arrive.
        far.write_all(b"x").await.unwrap();
        far.flush().await.unwrap();
        near.read_u8().await.unwrap();
        assert_eq!(near.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
        assert_eq!(near.get_ref().1.tls13_tickets_received(), 0);
    }
}

#[tokio::test]
async fn modes_negotiate_their_key_exchange_in_one_round_trip() {
    use PostQuantumMode::{Off, Prefer, Require};
    use rustls::NamedGroup::{X25519, X25519MLKEM768};
    let federation = TestPki::generate();
    let identity = Arc::new(federation.identity("server/1"));
    let (hybrid, classical) = (Some(X25519MLKEM768), Some(X25519));
    // `Off` has the groups of the versions before 0.4.
    for (server_mode, expected) in [
        (Prefer, [hybrid, hybrid, classical]),
        (Require, [hybrid, hybrid, None]),
        (Off, [classical, None, classical]),
        (Require.for_public_listener(), [hybrid, hybrid, classical]),
        (Off.for_public_listener(), [classical, None, classical]),
    ] {
        for (client_mode, expected) in [Prefer, Require, Off].into_iter().zip(expected) {
            let server = server_config_with_resolver(server_mode, identity.clone(), ClientAuth::None, &[]);
            let client = TlsClientConfig::new(client_mode, None, peers(&federation), &[]);
            let group = connect(client, server).await.0.ok().and_then(|(near, _)| {
                assert_eq!(near.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
                crate::post_quantum::key_exchange(near.get_ref().1)
            });
            assert_eq!(group, expected, "{client_mode:?} to {server_mode:?}");
        }
    }
}

#[tokio::test]
async fn fallback_keeps_the_identity_the_protocols_and_the_peer_policy() {
    let federation = TestPki::generate();
    let client = client_config(None, peers(&federation), &[])
        .with_identity(&federation.identity("agent/west"))
        .with_alpn(|protocols| protocols.push(ALPN_H2.to_vec()));
    let fallback = TlsClientConfig::external(Arc::unwrap_or_clone(client.fallback()));
    let server = |of: &TestPki| {
        server_config(&of.identity("server/1"), ClientAuth::Required(peers(&federation)), &[ALPN_H2])
    };
    let (near, _far) = connect(Arc::clone(&fallback), server(&federation)).await.0.unwrap();
    assert_eq!(near.get_ref().1.alpn_protocol(), Some(ALPN_H2));
    assert!(connect(fallback, server(&TestPki::generate())).await.0.is_err());
}

#[tokio::test]
async fn require_does_not_apply_to_a_foreign_mesh() {
    let mesh = TestPki::generate();
    let own = mesh.bundle();
    let roots: Vec<Vec<u8>> = own.roots().iter().map(|root| root.to_vec()).collect();
    let bundle = crate::bundle::Bundle::foreign(own.trust_domain().clone(), &roots, None).unwrap();
    let policy = Arc::new(TrustDomainPolicy::matching(bundle, |_| true));
    let client = TlsClientConfig::new(PostQuantumMode::Require, None, policy, &[]);
    let identity = Arc::new(mesh.identity("server/1"));
    let server = server_config_with_resolver(PostQuantumMode::Off, identity, ClientAuth::None, &[]);
    assert!(connect(client, server).await.0.is_ok());
}
