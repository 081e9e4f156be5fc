//! A token issuer on loopback, so that an agent fetches its keys and stores them.

use super::JWKS;
use crate::WAIT_TIMEOUT;
use anyhow::{Context, Result};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use sealane_demo::harness::{LabCluster, LocalLab};
use sealane_trust::rustls::ServerConfig;
use sealane_trust::tls;
use serde_json::json;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Applies a policy that names the issuer, and answers the agent's first request for the keys.
pub(super) async fn serve_keys_once(lab: &LocalLab, site: &LabCluster) -> Result<()> {
    let listener = TcpListener::bind((lab.address(9, 20), 0)).await?;
    let address = listener.local_addr()?;
    let identity = rcgen::generate_simple_self_signed([address.ip().to_string()])?;
    let url = format!("https://{address}");
    let token = json!({"issuer": url, "audiences": ["vault"], "jwksUri": format!("{url}/keys"), "caBundle": identity.cert.pem()});
    let policy = json!({
        "apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy", "metadata": {"name": "users", "namespace": "bank"},
        "spec": {"rules": [{"http": {"ports": [8080], "token": token}}]},
    });
    site.apply("bank.users.policy", &policy.to_string())?;
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], identity.signing_key.into())?;
    let serve = async {
        let stream = TlsAcceptor::from(Arc::new(config)).accept(listener.accept().await?.0).await?;
        let keys = service_fn(|_| std::future::ready(anyhow::Ok(hyper::Response::new(JWKS.to_owned()))));
        Ok(http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), keys).await?)
    };
    tokio::time::timeout(WAIT_TIMEOUT, serve).await.context("the agent does not fetch the keys")?
}
