//! A TLS client with a real identity that bypasses all outbound proxies.

use super::cluster::LabCluster;
use anyhow::{Context, Result};
use data_encoding::BASE64URL_NOPAD;
use sealane_core::name::TrustDomain;
use sealane_proto::agent::v1::IssueRequest;
use sealane_proto::agent::v1::identity_client::IdentityClient;
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_trust::CertificateDer;
use sealane_trust::bundle::Bundle;
use sealane_trust::csr::Csr;
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::{self, ALPN_H2, TlsIdentity, TrustDomainPolicy};
use serde::Deserialize;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The ALPN protocol between proxies.
pub const ALPN: &[u8] = b"sealane-tcp/1";
/// The timeout of one connection attempt.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// The contents of a workload token file.
#[derive(Deserialize)]
struct CallerTokenFile {
    agent: Vec<String>,
    trust_domain: String,
    roots: Vec<String>,
    secret: String,
}

/// Why a proxy did not accept a connection.
#[derive(Debug, thiserror::Error)]
pub enum DialRefusal {
    /// The peer sent a TLS alert.
    #[error("refused: {0}")]
    Alert(String),
    /// The connection was lost.
    #[error("lost: {0}")]
    Lost(String),
}

/// A test client with a cluster's workload identity and that cluster's root certificates.
#[derive(Debug)]
pub struct DirectCaller {
    /// The client's certificate and key.
    pub identity: TlsIdentity,
    /// The root certificates of the client's trust domain.
    pub bundle: Bundle,
}

impl DirectCaller {
    /// Gets an SVID from a cluster's agent, with a workload token.
    ///
    /// # Errors
    /// Fails if the agent refuses.
    pub async fn enrol(site: &LabCluster, namespace: &str, account: &str) -> Result<Self> {
        Self::enrol_as(site, &["--namespace", namespace, "--service-account", account]).await
    }

    /// Like `enrol`, gets an SVID from the cluster's agent, but passes these options to `sealane agent workload-token`.
    ///
    /// # Errors
    /// Fails if the agent refuses.
    pub async fn enrol_as(site: &LabCluster, options: &[&str]) -> Result<Self> {
        let file = site.workload_token("caller", options).await?;
        let token: CallerTokenFile =
            serde_json::from_slice(&std::fs::read(file).context("cannot read the token file")?)?;
        let roots = token.roots.iter().map(|pem| sealane_trust::pem::certificates(pem.as_bytes()));
        let roots: Vec<_> = roots.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        let domain = TrustDomain::parse(&token.trust_domain)?;
        let bundle = Bundle::new(domain, roots).context("the token's roots")?;
        let agent = sealane_core::identity::SpiffeId::cluster_agent(bundle.trust_domain());
        let policy = TrustDomainPolicy::matching(bundle.clone(), move |svid| svid.spiffe_id == agent);
        let config = tls::client_config(None, Arc::new(policy), &[ALPN_H2]);
        let channel = channel(&token.agent, config, &DialOptions::default())?;
        let key = PrivateKey::generate()?;
        let request = IssueRequest {
            token: BASE64URL_NOPAD.decode(token.secret.as_bytes()).context("the token's secret")?,
            csr: Csr::create(&key)?.der().to_vec(),
        };
        let reply = IdentityClient::new(channel).issue(request).await?.into_inner();
        let chain = reply.chain.into_iter().map(CertificateDer::from).collect();
        Ok(DirectCaller { identity: TlsIdentity::new(chain, &key)?, bundle })
    }

    /// Opens an mTLS connection to a proxy with this SNI, and returns the proxy's SPIFFE ID. The inner `Result` is an error
    /// if the proxy refuses the connection.
    ///
    /// # Errors
    /// Fails if the TCP connect fails, or the handshake times out.
    pub async fn dial(
        &self,
        address: SocketAddr,
        sni: &str,
        trust: &Bundle,
    ) -> Result<Result<String, DialRefusal>> {
        self.dial_with_alert_timeout(address, sni, trust, Duration::from_millis(200)).await
    }

    /// Like `dial`, but a silent connection counts as accepted only after `alert_timeout`. Use it where the proxy must refuse
    /// the client's certificate, because a busy proxy sends that alert late.
    ///
    /// # Errors
    /// Fails like `dial`.
    pub async fn dial_with_alert_timeout(
        &self,
        address: SocketAddr,
        sni: &str,
        trust: &Bundle,
        alert_timeout: Duration,
    ) -> Result<Result<String, DialRefusal>> {
        let policy = TrustDomainPolicy::matching(trust.clone(), |_| true);
        let config = tls::client_config(Some(&self.identity), Arc::new(policy), &[ALPN]);
        let name = sni.to_owned().try_into().context("invalid server name")?;
        let stream = TcpStream::connect(address).await.context("cannot connect")?;
        let handshake = TlsConnector::from(config.preferred()).connect(name, stream);
        let mut stream = match tokio::time::timeout(DIAL_TIMEOUT, handshake)
            .await
            .context("the TLS handshake timed out")?
        {
            Ok(stream) => stream,
            Err(error) => return Ok(Err(refusal(&error))),
        };
        let peer = tls::peer(stream.get_ref().1).context("the peer has no identity")?.spiffe_id.to_string();
        // In TLS 1.3 a refusal of the client's certificate arrives after the client has finished its handshake.
        let mut byte = [0u8; 1];
        match tokio::time::timeout(alert_timeout, stream.read(&mut byte)).await {
            Err(_) | Ok(Ok(1..)) => Ok(Ok(peer)),
            Ok(Ok(0)) => Ok(Err(DialRefusal::Lost("closed immediately".into()))),
            Ok(Err(error)) => Ok(Err(refusal(&error))),
        }
    }
}

fn refusal(error: &std::io::Error) -> DialRefusal {
    match error.get_ref().and_then(|e| e.downcast_ref::<sealane_trust::rustls::Error>()) {
        Some(sealane_trust::rustls::Error::AlertReceived(alert)) => DialRefusal::Alert(format!("{alert:?}")),
        _ => DialRefusal::Lost(error.to_string()),
    }
}
