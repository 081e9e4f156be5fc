//! The TLS client of all loads. It offers one version, one cipher suite and one group, so every product uses the same.

use crate::datapath::load::{self, RESPONSE_TIMEOUT};
use anyhow::{Context, Result, ensure};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, kx_group};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use sealane_demo::harness::ingress::HOST;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(super) type TlsStream = tokio_rustls::client::TlsStream<TcpStream>;

/// A client of one proxy.
pub(super) struct TlsClient {
    entry: SocketAddr,
    connector: TlsConnector,
}

impl TlsClient {
    pub(super) fn new(
        entry: SocketAddr,
        certificate: CertificateDer<'static>,
        alpn: &str,
        resumption: Resumption,
    ) -> Result<Self> {
        let provider = CryptoProvider {
            cipher_suites: vec![cipher_suite::TLS13_AES_128_GCM_SHA256],
            kx_groups: vec![kx_group::X25519],
            ..sealane_trust::tls::web_client_provider()
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ExpectedCertificate(certificate)))
            .with_no_client_auth();
        config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
        config.resumption = resumption;
        Ok(TlsClient { entry, connector: TlsConnector::from(Arc::new(config)) })
    }

    pub(super) async fn connect(&self) -> Result<TlsStream> {
        let handshake = self.connector.connect(ServerName::try_from(HOST)?, load::open(self.entry).await?);
        let stream = tokio::time::timeout(RESPONSE_TIMEOUT, handshake).await;
        let stream = stream.context("the handshake timed out")?.context("the handshake failed")?;
        ensure!(stream.get_ref().1.alpn_protocol().is_some(), "the proxy selected no protocol with ALPN");
        Ok(stream)
    }
}

/// Compares the certificate's bytes and verifies no signature, so it authenticates nobody. Verifying costs more than
/// signing, and would make the client the bottleneck of full handshakes.
#[derive(Debug)]
struct ExpectedCertificate(CertificateDer<'static>);

impl ServerCertVerifier for ExpectedCertificate {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if leaf[..] == self.0[..] {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}
