//! Fetches one key set by OIDC discovery, from its URL, or from the API server.
//!
//! Invariant: a direct connection goes to an address that was checked. The name is not resolved again, so DNS rebinding has no effect.

use super::address_filter;
use http::{StatusCode, Uri};
use hyper::body::Bytes;
use sealane_agent_model::index::policy::KeySource;
use sealane_agent_model::token_keys::{IssuerDocument, KeyFetchError, MAX_USABLE_KEY_BYTES, RequestError};
use sealane_core::net::cidr::Cidr;
use sealane_jwt::{KeySet, MAX_KEY_SET_BYTES};
use sealane_runtime::egress::{DnsCache, Egress, EgressTarget};
use sealane_runtime::https::{ConnectFailure, HttpsClient, HttpsError};
use sealane_runtime::native_roots::load_system_roots;
use sealane_trust::oidc::{self, DiscoveryError};
use sealane_trust::tls::TlsClientConfig;
use sealane_trust::{pem, tls};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::timeout;

const CLUSTER_KEYS_PATH: &str = "/openid/v1/jwks";
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
/// Behind a forward proxy, the agent's own DNS may never answer for outside names.
const PROXIED_DNS_TIMEOUT: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The HTTPS client for issuers.
pub(crate) struct KeyFetcher {
    egress: Egress,
    allowed_ranges: Vec<Cidr>,
    /// `None` outside Kubernetes.
    api_server: Option<kube::Client>,
    /// Loaded by the first fetch without `caBundle`.
    system_roots: OnceCell<Arc<TlsClientConfig>>,
}

impl KeyFetcher {
    pub(crate) fn new(egress: Egress, allowed_ranges: Vec<Cidr>) -> Self {
        KeyFetcher { egress, allowed_ranges, api_server: None, system_roots: OnceCell::new() }
    }

    pub(crate) fn with_api_server(self, api_server: Option<kube::Client>) -> Self {
        KeyFetcher { api_server, ..self }
    }

    /// Asks with the agent's own credentials, because most API servers refuse anonymous requests. No policy chooses the URL.
    async fn cluster_keys(&self) -> Result<String, KeyFetchError> {
        let client = self.api_server.as_ref().ok_or(KeyFetchError::NoApiServer)?;
        let request = http::Request::get(CLUSTER_KEYS_PATH).body(Vec::new()).expect("the path is valid");
        let error = match timeout(RESPONSE_TIMEOUT, client.request_text(request)).await {
            Ok(Ok(document)) => return usable_keys(document.as_bytes()),
            Ok(Err(kube::Error::Api(status))) => RequestError::Status(status.code),
            Ok(Err(_)) => RequestError::InvalidResponse,
            Err(_) => RequestError::Timeout,
        };
        Err(KeyFetchError::Request(IssuerDocument::KeySet, error))
    }

    /// The source's usable public keys, as JSON.
    pub(super) async fn fetch(&self, source: &KeySource) -> Result<String, KeyFetchError> {
        let (client, uri) = match source {
            KeySource::Inline { jwks } => return usable_keys(jwks),
            KeySource::Cluster => return self.cluster_keys().await,
            KeySource::Uri { uri, ca_bundle } => (self.client(ca_bundle.as_deref()).await?, uri.clone()),
            KeySource::Discovery { issuer, ca_bundle } => {
                let client = self.client(ca_bundle.as_deref()).await?;
                let url = oidc::discovery_url(issuer);
                let response = self.get(&client, &url).await;
                let document =
                    response.map_err(|error| KeyFetchError::Request(IssuerDocument::Discovery, error))?;
                (client, jwks_uri(&document, issuer)?)
            }
        };
        let response = self.get(&client, &uri).await;
        usable_keys(&response.map_err(|error| KeyFetchError::Request(IssuerDocument::KeySet, error))?)
    }

    async fn client(&self, ca_bundle: Option<&str>) -> Result<HttpsClient, KeyFetchError> {
        let tls = if let Some(bundle) = ca_bundle {
            let roots = pem::certificates(bundle.as_bytes()).map_err(|_| KeyFetchError::InvalidCaBundle)?;
            TlsClientConfig::external(tls::web_client(&roots).map_err(|_| KeyFetchError::InvalidCaBundle)?)
        } else {
            let load =
                || async { tls::web_client(&load_system_roots().await).map(TlsClientConfig::external) };
            self.system_roots.get_or_try_init(load).await.map_err(|_| KeyFetchError::NoSystemRoots)?.clone()
        };
        Ok(HttpsClient {
            tls,
            egress: self.egress.clone(),
            connect_timeout: CONNECT_TIMEOUT,
            response_timeout: RESPONSE_TIMEOUT,
            max_response_bytes: MAX_KEY_SET_BYTES,
        })
    }

    async fn get(&self, client: &HttpsClient, url: &str) -> Result<Bytes, RequestError> {
        let target = target_of(url).ok_or(RequestError::InvalidUrl)?;
        let is_proxied =
            target.tls && self.egress.proxy(&target).map_err(|_| RequestError::ForwardProxy)?.is_some();
        let lookup = DnsCache::system().resolve_fresh(&target.host, target.port);
        let lookup = timeout(if is_proxied { PROXIED_DNS_TIMEOUT } else { DNS_TIMEOUT }, lookup).await;
        let resolved = lookup.ok().and_then(Result::ok).unwrap_or_default();
        let response = if is_proxied {
            // The forward proxy resolves the name itself, and may choose any address. Only its own rules cover those that the
            // agent does not see.
            address_filter::check_all(&resolved, &self.allowed_ranges)?;
            client.get(url).await
        } else {
            let addresses = address_filter::allowed_addresses(&resolved, &self.allowed_ranges)?;
            if target.tls {
                client.get_from(url, addresses).await
            } else {
                client.get_in_plaintext(url, &addresses).await
            }
        };
        match response.map_err(|error| request_error(&error, is_proxied))? {
            (StatusCode::OK, body) => Ok(body),
            (status, _) if status.is_redirection() => Err(RequestError::Redirect(status.as_u16())),
            (status, _) => Err(RequestError::Status(status.as_u16())),
        }
    }
}

fn target_of(url: &str) -> Option<EgressTarget> {
    let uri: Uri = url.parse().ok()?;
    let is_valid =
        matches!(uri.scheme_str(), Some("https" | "http")) && !uri.authority()?.as_str().contains('@');
    EgressTarget::from_uri(&uri).filter(|_| is_valid)
}

/// Drops the error's text, which may quote a certificate or the response of a forward proxy.
fn request_error(error: &HttpsError, is_proxied: bool) -> RequestError {
    match error {
        HttpsError::InvalidUrl => RequestError::InvalidUrl,
        HttpsError::ConnectTimeout(..) | HttpsError::ResponseTimeout(_) => RequestError::Timeout,
        HttpsError::TooLarge(_) => RequestError::TooLarge,
        HttpsError::UnknownIssuer => RequestError::UnknownCa,
        HttpsError::Connect(ConnectFailure::Certificate, _) => RequestError::InvalidCertificate,
        HttpsError::Connect(ConnectFailure::Tls, _) => RequestError::Tls,
        HttpsError::Connect(ConnectFailure::Io(_), _) if is_proxied => RequestError::ForwardProxy,
        HttpsError::Connect(ConnectFailure::Io(kind), _) => RequestError::Connect(*kind),
        HttpsError::Failed(_) => RequestError::InvalidResponse,
    }
}

/// The `jwks_uri` of a discovery document. Its issuer must match exactly, as the `iss` of tokens must.
fn jwks_uri(document: &[u8], issuer: &str) -> Result<String, KeyFetchError> {
    let found = oidc::jwks_uri(document, issuer).or_else(|error| match error {
        DiscoveryError::BadUri(_) => plaintext_jwks_uri(document, issuer).ok_or(error),
        other => Err(other),
    });
    found.map_err(|error| match error {
        DiscoveryError::Malformed(_) => KeyFetchError::InvalidDiscovery,
        DiscoveryError::OtherIssuer(other) if other.trim_end_matches('/') == issuer.trim_end_matches('/') => {
            KeyFetchError::IssuerTrailingSlash
        }
        DiscoveryError::OtherIssuer(_) => KeyFetchError::IssuerMismatch,
        DiscoveryError::BadUri(_) => KeyFetchError::Request(IssuerDocument::KeySet, RequestError::InvalidUrl),
    })
}

/// An issuer that a policy has allowed in plaintext may name an `http` URL too, but only at its own host and port.
fn plaintext_jwks_uri(document: &[u8], issuer: &str) -> Option<String> {
    let authority = issuer.strip_prefix("http://")?.split('/').next()?;
    let document: serde_json::Value = serde_json::from_slice(document).ok()?;
    document["jwks_uri"]
        .as_str()
        .filter(|uri| uri.starts_with(&format!("http://{authority}/")))
        .map(str::to_owned)
}

fn usable_keys(document: &[u8]) -> Result<String, KeyFetchError> {
    let json = KeySet::parse(document)?.to_json();
    if json.len() > MAX_USABLE_KEY_BYTES {
        return Err(KeyFetchError::KeysTooLarge);
    }
    Ok(String::from_utf8_lossy(&json).into_owned())
}

#[cfg(test)]
mod tests;
