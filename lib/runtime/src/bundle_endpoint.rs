//! The client of a SPIFFE bundle endpoint, with the profiles `https_spiffe` and `https_web`.

use crate::egress::Egress;
use crate::https::HttpsClient;
use crate::native_roots::load_system_roots;
use sealane_core::identity::SpiffeId;
use sealane_trust::bundle::Bundle;
use sealane_trust::spiffe_bundle::{MAX_DOCUMENT_BYTES, SpiffeBundle};
use sealane_trust::tls::{self, TlsClientConfig, TrustDomainPolicy};
use std::sync::Arc;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches a bundle. With `endpoint`, the server must prove that ID under those roots of the ID's trust domain. Without it,
/// the server is verified by its host name and the system's roots. Redirects are not followed.
///
/// # Errors
/// Fails if the request fails, or the document is refused.
pub async fn fetch(url: &str, endpoint: Option<(&SpiffeId, &[Vec<u8>])>) -> Result<SpiffeBundle, String> {
    let tls = match endpoint {
        Some((id, roots)) => {
            let bundle =
                Bundle::foreign(id.trust_domain().clone(), roots, None).map_err(|e| e.to_string())?;
            tls::client_config(None, Arc::new(TrustDomainPolicy::exactly(bundle, id.clone())), &[])
        }
        None => {
            TlsClientConfig::external(tls::web_client(&load_system_roots().await).map_err(|e| e.to_string())?)
        }
    };
    let client = HttpsClient {
        tls,
        egress: Egress::from_env(),
        connect_timeout: CONNECT_TIMEOUT,
        response_timeout: RESPONSE_TIMEOUT,
        max_response_bytes: MAX_DOCUMENT_BYTES,
    };
    match client.get(url).await.map_err(|error| error.to_string())? {
        (status, document) if status.is_success() => {
            SpiffeBundle::parse(&document).map_err(|e| e.to_string())
        }
        (status, _) if status.is_redirection() => {
            Err(format!("the response is {status}: use the redirect's target"))
        }
        (status, _) => Err(format!("the response is {status}")),
    }
}
