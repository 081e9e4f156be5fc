//! Makes `reqwest` and `object_store` resolve names with [`sealane_runtime::dns`], instead of the C library.

use object_store::client::{DnsFuture, DnsResolver, HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions};
use rand::seq::SliceRandom;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use sealane_runtime::dns;
use std::net::SocketAddr;
use std::sync::Arc;

#[expect(clippy::disallowed_methods, reason = "this sets the resolver")]
pub(crate) fn client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder().dns_resolver(Arc::new(ReqwestResolver))
}

struct ReqwestResolver;

impl Resolve for ReqwestResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(dns::resolve(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}

/// Creates the HTTP clients for a bucket and for its credentials.
#[derive(Debug)]
pub(crate) struct BucketConnector;

impl HttpConnector for BucketConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let setting = options.get_config_value(&ClientConfigKey::RandomizeAddresses).unwrap_or_default();
        let shuffles = !matches!(setting.to_ascii_lowercase().as_str(), "0" | "false" | "off" | "no" | "n");
        let options = options.clone().with_dns_resolver(Arc::new(BucketResolver { shuffles }));
        ReqwestConnector::default().connect(&options)
    }
}

#[derive(Debug)]
struct BucketResolver {
    /// The library applies `randomize_addresses` only to its own resolver.
    shuffles: bool,
}

impl DnsResolver for BucketResolver {
    fn resolve(&self, host: &str) -> DnsFuture {
        let (host, shuffles) = (host.to_owned(), self.shuffles);
        Box::pin(async move {
            let mut found = dns::resolve(&host, 0).await?;
            if shuffles {
                found.shuffle(&mut rand::rng());
            }
            Ok(found.iter().map(SocketAddr::ip).collect())
        })
    }
}
