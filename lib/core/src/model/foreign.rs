//! Foreign meshes: trust domains outside the federation. Each cluster configures its own, so none of this is replicated.

use super::endpoint::GatewayHost;
use super::service::Port;
use crate::name::TrustDomain;
use crate::time::Millis;
use std::fmt;
use std::str::FromStr;

/// How a foreign mesh expects to be called. It sets only the server name and ALPN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Dialect {
    /// Plain SPIFFE mTLS.
    #[default]
    Spiffe,
    /// The conventions of Istio's east-west gateway and sidecars.
    Istio,
}

impl Dialect {
    /// The TLS server name (SNI) for a port of a foreign service.
    #[must_use]
    pub fn server_name(self, host: &GatewayHost, port: u16) -> String {
        match self {
            Dialect::Spiffe => host.to_string(),
            Dialect::Istio => format!("outbound_.{port}_._.{host}"),
        }
    }

    /// The ALPN protocols to offer. gRPC servers require `h2`. `istio-peer-exchange` is never offered, because it puts
    /// metadata before the application's bytes. On a port that it does not know as HTTP, Istio applies rules for methods and
    /// paths only if the offer names an HTTP version.
    #[must_use]
    pub fn alpn(self, port: &Port) -> &'static [&'static [u8]] {
        match self {
            Dialect::Istio if port.is_http2() => &[b"istio-h2", b"istio"],
            Dialect::Istio if port.is_http() => &[b"istio-http/1.1", b"istio"],
            Dialect::Istio => &[b"istio"],
            Dialect::Spiffe if port.is_http2() => &[b"h2"],
            Dialect::Spiffe => &[],
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Dialect::Spiffe => "SPIFFE",
            Dialect::Istio => "Istio",
        })
    }
}

impl FromStr for Dialect {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Dialect::Spiffe, Dialect::Istio].into_iter();
        all.find(|dialect| dialect.to_string().eq_ignore_ascii_case(text))
            .ok_or_else(|| "must be SPIFFE or Istio".to_owned())
    }
}

/// The roots of a foreign trust domain, as proxies get them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForeignRoots {
    /// The root certificates in DER. Without any, nobody is trusted.
    pub roots: Vec<Vec<u8>>,
    /// When trust ends unless the bundle is fetched again; `None` for roots that are not fetched.
    pub trusted_until: Option<Millis>,
}

/// How to call a ForeignService.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignUpstream {
    /// The service's name in its mesh.
    pub host: GatewayHost,
    /// The mesh's dialect.
    pub dialect: Dialect,
    /// Whether `host` itself is dialled, at the called port, because the mesh has no gateways.
    pub is_direct: bool,
}

/// The trust domain that an identity pattern spells out; `None` if a `*` could extend or replace it. Only such a pattern can
/// match a foreign caller.
#[must_use]
pub fn pattern_domain(pattern: &str) -> Option<TrustDomain> {
    let (domain, path) = pattern.strip_prefix("spiffe://")?.split_once('/')?;
    TrustDomain::parse(domain).ok().filter(|_| !path.is_empty())
}
