//! One look at an issuer: its discovery document, then its keys.

use super::Source;
use sealane_core::state::IssuerKey;
use sealane_runtime::egress::{Egress, ProxyError};
use sealane_trust::oidc::{self, DiscoveryError, JwksError, MAX_DOCUMENT};
use sealane_trust::{CertificateDer, rustls, tls};
use std::time::Duration;

/// How long connecting may take.
const CONNECT: Duration = Duration::from_secs(2);
/// How long one document may take.
const DOCUMENT: Duration = Duration::from_secs(4);
/// Where OpenID providers say what they are.
const WELL_KNOWN: &str = "/.well-known/openid-configuration";

/// Keys can not be fetched.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    /// There is nothing to verify the issuer by.
    #[error("the issuer's certificate cannot be verified (add the cluster again with --oidc-ca): {0}")]
    Roots(String),
    /// The client can not be made.
    #[error("cannot create an HTTPS client: {0}")]
    Client(#[from] reqwest::Error),
    /// The forward proxy can not be used.
    #[error(transparent)]
    Proxy(ProxyError),
    /// The forward proxy speaks TLS, and the issuer has authorities of its own.
    #[error(
        "{0} has certificates of its own (--oidc-ca), and is not asked through a proxy whose address begins with https://: \
         name it in NO_PROXY, or use a proxy at http://"
    )]
    SecuredProxy(String),
    /// It did not answer, or not as it should.
    #[error("GET {url}: {why}")]
    Get {
        /// Of what.
        url: String,
        /// Why.
        why: String,
    },
    /// It says something else.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// Its keys can not be used.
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

/// Refuses a proxy that can not be used. The client verifies a proxy that speaks TLS by the same authorities as the issuer, and
/// those of a single cluster have no say about proxies.
fn usable(egress: &Egress, source: &Source, url: &str) -> Result<(), FetchError> {
    let proxy = egress.address_of_proxy(url).map_err(FetchError::Proxy)?;
    if !source.authorities.is_empty() && proxy.is_some_and(|address| address.starts_with("https:")) {
        return Err(FetchError::SecuredProxy(url.to_owned()));
    }
    Ok(())
}

async fn client(source: &Source, egress: Egress) -> Result<reqwest::Client, FetchError> {
    let given: Vec<_> = source.authorities.iter().map(|a| CertificateDer::from(a.clone())).collect();
    let roots =
        if given.is_empty() { sealane_runtime::native_roots::roots_of_this_machine().await } else { given };
    let tls = tls::web_client(&roots).map_err(|e: rustls::Error| FetchError::Roots(e.to_string()))?;
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .https_only(true)
        .redirect(reqwest::redirect::Policy::none())
        .proxy(reqwest::Proxy::custom(move |url| {
            egress.address_of_proxy(url.as_str()).ok().flatten().map(|address| address.to_string())
        }))
        .connect_timeout(CONNECT)
        .timeout(DOCUMENT);
    Ok(client.build()?)
}

async fn get(client: &reqwest::Client, url: String) -> Result<Vec<u8>, FetchError> {
    let failed = |why: String| FetchError::Get { url: url.clone(), why };
    let mut answer = client.get(&url).send().await.map_err(|e| failed(cause(e)))?;
    if !answer.status().is_success() {
        return Err(failed(format!("the answer was {}", answer.status())));
    }
    let mut document = Vec::new();
    while let Some(piece) = answer.chunk().await.map_err(|e| failed(cause(e)))? {
        if document.len() + piece.len() > MAX_DOCUMENT {
            return Err(failed(format!("the answer is larger than {MAX_DOCUMENT} bytes")));
        }
        document.extend_from_slice(&piece);
    }
    Ok(document)
}

/// Why a request failed: the outer errors say only that it did, and where.
fn cause(error: reqwest::Error) -> String {
    match (error.is_timeout(), error.is_connect()) {
        (true, true) => format!("no connection within {} s", CONNECT.as_secs()),
        (true, false) => format!("no answer within {} s", DOCUMENT.as_secs()),
        (false, _) => sealane_runtime::error_text::root_cause(&error.without_url()),
    }
}
