//! What `explain` and `check` are about: a service of the mesh, a URL that a Gateway serves, or an outside host.

use clap::error::ErrorKind;
use sealane_api::egress::{InvalidOutsideTarget, OutsideTarget};
use sealane_api::ingress::UrlRequest;
use sealane_core::name::{ClusterName, NameError, ServiceKey};
use std::str::FromStr;

/// The first argument of `explain` and `check`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// A service.
    Service(ServiceKey),
    /// A GET request for a URL.
    Url(Box<UrlRequest>),
    /// A host outside the cluster.
    Outside(OutsideTarget),
}

/// Why a text is no [`Destination`].
#[derive(Debug, thiserror::Error)]
pub enum InvalidDestination {
    /// It has no scheme, and is no service.
    #[error("{0}; a URL begins with https:// or http://, and an outside host is HOST:PORT")]
    Service(#[from] NameError),
    /// It has a scheme, and is no HTTP URL.
    #[error("expected https://HOST[:PORT][/PATH] or http://HOST[:PORT][/PATH], without a user name")]
    Url,
    /// It has a port and no scheme, and is no host.
    #[error(transparent)]
    Outside(#[from] InvalidOutsideTarget),
}

impl FromStr for Destination {
    type Err = InvalidDestination;

    fn from_str(text: &str) -> Result<Self, InvalidDestination> {
        match text.contains("://") {
            true => Ok(Destination::Url(Box::new(parse_url(text).ok_or(InvalidDestination::Url)?))),
            false if text.contains(':') && !text.contains('/') => Ok(Destination::Outside(text.parse()?)),
            false => Ok(Destination::Service(text.parse()?)),
        }
    }
}

/// Reads a URL as a browser does.
fn parse_url(text: &str) -> Option<UrlRequest> {
    let url = reqwest::Url::parse(text).ok().filter(|url| {
        ["https", "http"].contains(&url.scheme()) && url.username().is_empty() && url.password().is_none()
    })?;
    Some(UrlRequest {
        method: "GET".to_owned(),
        tls: url.scheme() == "https",
        host: url.host_str()?.to_owned(),
        port: url.port_or_known_default()?,
        path: url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path())),
        headers: Vec::new(),
        client: None,
        cluster: None,
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DestinationKind {
    Service,
    Url,
    Outside,
}

/// Options by their flags: whether each was given, and the kinds of destination that take it.
type GivenOptions<'a> = &'a [(&'a str, bool, &'a [DestinationKind])];

impl Destination {
    /// Checks the options that depend on the kind of destination, which clap cannot express.
    pub(super) fn check_options(
        &self,
        from: Option<&ClusterName>,
        options: GivenOptions<'_>,
    ) -> Result<(), clap::Error> {
        let (kind, noun) = match self {
            Destination::Service(_) => (DestinationKind::Service, "a service"),
            Destination::Url(_) => (DestinationKind::Url, "a URL"),
            Destination::Outside(_) => (DestinationKind::Outside, "an outside host"),
        };
        if kind != DestinationKind::Url && from.is_none() {
            let message = format!("{noun} needs the calling cluster: add --from <CLUSTER>\n");
            return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
        }
        let unusable = options.iter().find(|(_, is_given, kinds)| *is_given && !kinds.contains(&kind));
        unusable.map_or(Ok(()), |(flag, ..)| {
            Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{flag} cannot be used with {noun}\n")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_browsers_do() {
        let read = |text| parse_url(text).map(|url| format!("{url} {}", url.port));
        assert_eq!(read("https://Shop.Example.com").unwrap(), "https://shop.example.com/ 443");
        assert_eq!(read("http://[::1]:8080/a b?c#d").unwrap(), "http://[::1]:8080/a%20b?c 8080");
        assert_eq!(["ftp://a/", "https://me@a/", "https://a:99999/"].map(read), [None, None, None]);
    }
}
