//! Fetches an issuer's OIDC discovery document, then its keys.

use super::JwksSource;
use sealane_runtime::egress::{Egress, EgressTarget, ForwardProxy, ProxyUrlError};
use sealane_runtime::https::{self, HttpsError};
use sealane_trust::jws::{KeySet, KeySetError};
use sealane_trust::oidc::{self, DiscoveryError, MAX_DOCUMENT};
use sealane_trust::{CertificateDer, rustls, tls};
use std::time::Duration;

/// The timeout for connecting to an OIDC issuer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching one document.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// An error fetching an issuer's signing keys.
#[derive(Debug, thiserror::Error)]
pub(super) enum JwksFetchError {
    /// No usable CA certificates are available to verify the issuer.
    #[error("the issuer's certificate cannot be verified (add the cluster again with --oidc-ca): {0}")]
    Roots(String),
    /// The forward proxy cannot be used.
    #[error(transparent)]
    Proxy(ProxyUrlError),
    /// The forward proxy uses TLS and the issuer has its own CAs, which is not supported.
    #[error(
        "{0} has a custom CA (--oidc-ca), which cannot be used through an https:// proxy: add the issuer \
         to NO_PROXY, or use a proxy at http://"
    )]
    SecuredProxy(String),
    /// The request failed or got a bad response.
    #[error("GET {url}: {why}")]
    Get {
        /// The requested URL.
        url: String,
        /// The reason why the request to the issuer failed.
        why: String,
    },
    /// The discovery document is invalid or does not match the issuer.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The JWKS is unusable.
    #[error(transparent)]
    Jwks(#[from] KeySetError),
}

pub(super) async fn keys(source: &JwksSource) -> Result<KeySet, JwksFetchError> {
    // An issuer may be anywhere on the Internet, and so behind a forward proxy.
    let egress = Egress::from_env();
    let client = client(source, egress.clone()).await?;
    let url = oidc::discovery_url(&source.url);
    check_proxy(&egress, source, &url)?;
    let keys = oidc::jwks_uri(&get(&client, url).await?, &source.url)?;
    check_proxy(&egress, source, &keys)?;
    Ok(KeySet::parse(&get(&client, keys).await?)?)
}

/// Rejects a forward proxy setting that is unusable, and an `https://` forward proxy for an OIDC issuer that has its own CA.
fn check_proxy(egress: &Egress, source: &JwksSource, url: &str) -> Result<(), JwksFetchError> {
    let Some(target) = url.parse().ok().and_then(|uri| EgressTarget::from_uri(&uri)) else { return Ok(()) };
    let proxy = egress.proxy(&target).map_err(JwksFetchError::Proxy)?;
    if !source.authorities.is_empty() && proxy.is_some_and(ForwardProxy::uses_tls) {
        return Err(JwksFetchError::SecuredProxy(url.to_owned()));
    }
    Ok(())
}

async fn client(source: &JwksSource, egress: Egress) -> Result<https::HttpsClient, JwksFetchError> {
    let authorities: Vec<_> = source.authorities.iter().map(|a| CertificateDer::from(a.clone())).collect();
    let roots = if authorities.is_empty() {
        sealane_runtime::native_roots::load_system_roots().await
    } else {
        authorities
    };
    let tls = tls::web_client(&roots).map_err(|e: rustls::Error| JwksFetchError::Roots(e.to_string()))?;
    Ok(https::HttpsClient {
        tls: tls::TlsClientConfig::external(tls),
        egress,
        connect_timeout: CONNECT_TIMEOUT,
        response_timeout: REQUEST_TIMEOUT,
        max_response_bytes: MAX_DOCUMENT,
    })
}

/// Fetches one document. The timeout includes the connect, and redirects are not followed.
async fn get(client: &https::HttpsClient, url: String) -> Result<Vec<u8>, JwksFetchError> {
    let result = tokio::time::timeout(REQUEST_TIMEOUT, client.get(&url)).await;
    let why = match result.unwrap_or(Err(HttpsError::ResponseTimeout(REQUEST_TIMEOUT))) {
        Ok((status, document)) if status.is_success() => return Ok(document.into()),
        Ok((status, _)) => format!("the answer was {status}"),
        Err(error) => error.to_string(),
    };
    Err(JwksFetchError::Get { url, why })
}
