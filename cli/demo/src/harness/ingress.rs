//! The Gateway `shop/public` of a lab cluster: its manifests, its proxy, and an HTTPS client.

use super::cluster::LabCluster;
use super::federation::os_args;
use super::http::{self, KeepAliveConnection};
use super::process::{ChildProcess, READY_TIMEOUT};
use super::wait;
use anyhow::{Context, Result};
use serde_json::json;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;

pub use sealane_ingress::config::HEALTH_PORT;

/// The host name in the certificate. The listeners serve every name.
pub const HOST: &str = "shop.example.com";
/// The port of the plaintext listener.
pub const HTTP_PORT: u16 = 18_080;
/// The port of the HTTPS listener.
pub const HTTPS_PORT: u16 = 18_443;
/// The name of the manifest that holds the Secret.
pub const SECRET_MANIFEST: &str = "shop.public.secret";
/// The port of the admin listener.
pub const ADMIN_PORT: u16 = 15_100;

/// A Gateway with one proxy.
#[derive(Debug)]
pub struct LocalIngress {
    address: Ipv4Addr,
    /// The latest certificate. It is self-signed, and the only one that [`Self::connect`] trusts.
    pub certificate: CertificateDer<'static>,
    /// The proxy's process, while it runs.
    pub proxy: Option<ChildProcess>,
}

impl LocalIngress {
    /// Writes a Gateway with a route to the ServiceImport `shop/SERVICE`, and starts its proxy at `address`.
    ///
    /// # Errors
    /// Fails if the proxy does not become ready.
    pub async fn start(cluster: &LabCluster, address: Ipv4Addr, service: &str) -> Result<Self> {
        let certificate = write_secret(cluster)?;
        cluster.apply("shop.public.gateway", &gateway_and_route(service))?;
        Self::enrol(cluster, address, certificate, &[]).await
    }

    /// Starts the proxy at `address` with these options, for a Gateway and a Secret that the caller has written.
    ///
    /// # Errors
    /// Fails if the proxy does not become ready.
    pub async fn enrol(
        cluster: &LabCluster,
        address: Ipv4Addr,
        certificate: CertificateDer<'static>,
        options: &[&str],
    ) -> Result<Self> {
        let mut ingress = LocalIngress { address, certificate, proxy: None };
        let identity = ["--namespace", "shop", "--service-account", "sealane-ingress-public"];
        let token = cluster.workload_token("ingress", &identity).await?;
        let mut arguments = os_args(options);
        arguments.extend([OsString::from("--token-file"), token.into()]);
        ingress.run_proxy(cluster, &arguments).await?;
        Ok(ingress)
    }

    /// Starts the proxy with its saved state and these options.
    ///
    /// # Errors
    /// Fails if the proxy does not become ready.
    pub async fn run_proxy(&mut self, cluster: &LabCluster, options: &[OsString]) -> Result<()> {
        let [admin, health] = [ADMIN_PORT, HEALTH_PORT].map(|port| self.socket(port).to_string());
        let mut arguments = os_args(&["--role", "ingress", "--gateway", "public", "--admin", &admin]);
        arguments.extend(os_args(&[
            "--listen-address",
            &self.address.to_string(),
            "--health-listen",
            &health,
        ]));
        for (option, folder) in [("--dir", "ingress"), ("--key-dir", "ingress-keys")] {
            arguments.extend([option.into(), cluster.root().join(folder).into()]);
        }
        arguments.extend_from_slice(options);
        self.proxy = Some(cluster.start_proxy(&format!("{}-ingress", cluster.name()), None, &arguments)?);
        let is_ready = async || Ok(http::get(self.socket(ADMIN_PORT), "/readyz").await?.status == 200);
        wait::until_true("the ingress is ready", READY_TIMEOUT, is_ready).await.map(drop)
    }

    /// The address of one of the proxy's ports.
    #[must_use]
    pub fn socket(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.address, port))
    }

    /// Replaces the Secret's certificate and key, as cert-manager does.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn renew_certificate(&mut self, cluster: &LabCluster) -> Result<()> {
        self.certificate = write_secret(cluster)?;
        Ok(())
    }

    /// Opens an HTTPS connection to [`HOST`].
    ///
    /// # Errors
    /// Fails if the proxy does not present the latest certificate.
    pub async fn connect(&self) -> Result<KeepAliveConnection> {
        let stream = TcpStream::connect(self.socket(HTTPS_PORT)).await.context("cannot connect")?;
        let mut config = sealane_trust::tls::web_client(std::slice::from_ref(&self.certificate))?;
        config.alpn_protocols.clear();
        let handshake = TlsConnector::from(Arc::new(config)).connect(HOST.try_into()?, stream);
        let stream = tokio::time::timeout(http::REQUEST_TIMEOUT, handshake).await??;
        KeepAliveConnection::over(stream, HOST.to_owned()).await
    }
}

/// The manifest of the Gateway's Secret, from two PEM texts.
#[must_use]
pub fn secret(certificate: &str, key: &str) -> String {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": {"name": "shop-tls", "namespace": "shop"},
        "stringData": {"tls.crt": certificate, "tls.key": key},
    });
    format!("{secret}\n")
}

/// A new self-signed certificate, and the manifest of its Secret.
///
/// # Errors
/// Fails if no key can be generated.
pub fn new_certificate() -> Result<(CertificateDer<'static>, String)> {
    let pair = rcgen::generate_simple_self_signed([HOST.to_owned()])?;
    Ok((pair.cert.der().clone(), secret(&pair.cert.pem(), &pair.signing_key.serialize_pem())))
}

fn write_secret(cluster: &LabCluster) -> Result<CertificateDer<'static>> {
    let (certificate, manifest) = new_certificate()?;
    cluster.apply(SECRET_MANIFEST, &manifest).map(|()| certificate)
}

/// The manifest of the Gateway, with a route to the ServiceImport `shop/SERVICE`.
#[must_use]
pub fn gateway_and_route(service: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: public, namespace: shop}}
spec:
  gatewayClassName: sealane
  listeners:
  - {{name: http, port: {HTTP_PORT}, protocol: HTTP}}
  - {{name: https, port: {HTTPS_PORT}, protocol: HTTPS, tls: {{certificateRefs: [{{name: shop-tls}}]}}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: public, namespace: shop}}
spec:
  parentRefs: [{{name: public}}]
  rules:
  - backendRefs: [{{group: multicluster.x-k8s.io, kind: ServiceImport, name: {service}, port: 80}}]
"
    )
}
