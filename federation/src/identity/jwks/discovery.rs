//! Fetches an issuer's OIDC discovery document, then its keys.

use super::Source;
use sealane_core::state::IssuerKey;
use sealane_runtime::egress::{Egress, Proxy, ProxyError, Target};
use sealane_runtime::https::{self, GetError};
use sealane_trust::oidc::{self, DiscoveryError, JwksError, MAX_DOCUMENT};
use sealane_trust::{CertificateDer, rustls, tls};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for connecting to an OIDC issuer.
const CONNECT: Duration = Duration::from_secs(2);
/// Timeout for fetching one document.
const DOCUMENT: Duration = Duration::from_secs(4);
/// The path of the OIDC discovery document.
const WELL_KNOWN: &str = "/.well-known/openid-configuration";

/// An error fetching an issuer's signing keys.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    /// No usable CA certificates are available to verify the issuer.
    #[error("the issuer's certificate cannot be verified (add the cluster again with --oidc-ca): {0}")]
    Roots(String),
    /// The forward proxy can not be used.
    #[error(transparent)]
    Proxy(ProxyError),
    /// The forward proxy uses TLS, and the issuer has its own CAs.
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
        /// The cause.
        why: String,
    },
    /// The discovery document is invalid or does not match the issuer.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The JWKS is unusable.
    #[error(transparent)]
    Jwks(#[from] JwksError),
}

pub(super) async fn keys(source: &Source) -> Result<Vec<IssuerKey>, FetchError> {
    // An issuer may be anywhere on the Internet, and so behind a forward proxy.
    let egress = Egress::of_environment();
    let client = client(source, egress.clone()).await?;
    let url = format!("{}{WELL_KNOWN}", source.url.trim_end_matches('/'));
    usable(&egress, source, &url)?;
    let keys = oidc::jwks_uri(&get(&client, url).await?, &source.url)?;
    usable(&egress, source, &keys)?;
    Ok(oidc::keys(&get(&client, keys).await?)?)
}

/// Rejects an unusable proxy, and an `https://` proxy for an issuer that has its own CA.
fn usable(egress: &Egress, source: &Source, url: &str) -> Result<(), FetchError> {
    let Some(target) = url.parse().ok().and_then(|uri| Target::of(&uri)) else { return Ok(()) };
    let proxy = egress.proxy(&target).map_err(FetchError::Proxy)?;
    if !source.authorities.is_empty() && proxy.is_some_and(Proxy::is_secured) {
        return Err(FetchError::SecuredProxy(url.to_owned()));
    }
    Ok(())
}

async fn client(source: &Source, egress: Egress) -> Result<https::Client, FetchError> {
    let given: Vec<_> = source.authorities.iter().map(|a| CertificateDer::from(a.clone())).collect();
    let roots =
        if given.is_empty() { sealane_runtime::native_roots::roots_of_this_machine().await } else { given };
    let tls = tls::web_client(&roots).map_err(|e: rustls::Error| FetchError::Roots(e.to_string()))?;
    Ok(https::Client { tls: Arc::new(tls), egress, connect: CONNECT, answer: DOCUMENT, most: MAX_DOCUMENT })
}

/// Fetches one document. The timeout includes the connect, and redirects are not followed.
async fn get(client: &https::Client, url: String) -> Result<Vec<u8>, FetchError> {
    let result = tokio::time::timeout(DOCUMENT, client.get(&url)).await;
    let why = match result.unwrap_or(Err(GetError::Silent(DOCUMENT))) {
        Ok((status, document)) if status.is_success() => return Ok(document.into()),
        Ok((status, _)) => format!("the answer was {status}"),
        Err(error) => error.to_string(),
    };
    Err(FetchError::Get { url, why })
}
