//! A TLS server outside the mesh, with a certificate for `local.test`.

use super::*;
use rustls::pki_types::PrivateKeyDer;
use sealane_core::name::DnsName;
use sealane_trust::issue::{LeafParams, Validity};
use sealane_trust::key::PrivateKey;

pub(super) const SERVER_ID: &str = "spiffe://backend.test/ns/shop/sa/local";

fn server_config(ca: &Ca) -> Arc<rustls::ServerConfig> {
    let key = PrivateKey::generate().unwrap();
    let validity = Validity::starting(sealane_trust::clock::now(), Duration::from_secs(600));
    let (spiffe_id, dns_sans) =
        (SpiffeId::parse(SERVER_ID).unwrap(), vec![DnsName::parse("local.test").unwrap()]);
    let leaf = LeafParams { spiffe_id, cluster_id: None, validity, dns_sans };
    let chain = ca.authority().issue(key.public(), &leaf).unwrap().chain;
    let (provider, mut store) =
        (Arc::new(sealane_trust::tls::web_client_provider()), rustls::RootCertStore::empty());
    store.add_parsable_certificates(ca.authority().chain().to_vec());
    let clients =
        rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(store), Arc::clone(&provider));
    let builder =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_client_cert_verifier(clients.allow_unauthenticated().build().unwrap());
    let mut config =
        builder.with_single_cert(chain, PrivateKeyDer::Pkcs8(key.to_pkcs8_der().to_vec().into())).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
}

/// Starts a server that decrypts connections, and relays them to the application that `select` returns.
pub(super) async fn terminate_tls(
    ca: &Ca,
    select: impl Fn(&rustls::ServerConnection) -> SocketAddr + Send + 'static,
) -> SocketAddr {
    let (acceptor, (socket, address)) =
        (tokio_rustls::TlsAcceptor::from(server_config(ca)), listener().await);
    tokio::spawn(async move {
        while let Ok((stream, _)) = socket.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let app = select(stream.get_ref().1);
            let mut app = TcpStream::connect(app).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut app).await });
        }
    });
    address
}
