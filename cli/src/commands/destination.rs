//! What `explain` and `check` are about: a service of the mesh, or a URL that a Gateway serves.

use clap::error::ErrorKind;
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
}

/// Why a text is no [`Destination`].
#[derive(Debug, thiserror::Error)]
pub enum InvalidDestination {
    /// It has no scheme, and is no service.
    #[error("{0}; a URL begins with https:// or http://")]
    Service(#[from] NameError),
    /// It has a scheme, and is no HTTP URL.
    #[error("expected https://HOST[:PORT][/PATH] or http://HOST[:PORT][/PATH], without a user name")]
    Url,
}

impl FromStr for Destination {
    type Err = InvalidDestination;

    fn from_str(text: &str) -> Result<Self, InvalidDestination> {
        match text.contains("://") {
            true => Ok(Destination::Url(Box::new(parse_url(text).ok_or(InvalidDestination::Url)?))),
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

/// Options by their flags, and whether each was given.
type GivenOptions<'a> = &'a [(&'a str, bool)];

impl Destination {
    /// Checks the options that depend on the kind of destination, which clap cannot express.
    pub(super) fn check_options(
        &self,
        from: Option<&ClusterName>,
        of_services: GivenOptions<'_>,
        of_urls: GivenOptions<'_>,
    ) -> Result<(), clap::Error> {
        let (kind, others) = match self {
            Destination::Service(_) if from.is_none() => {
                let message = "a service needs the calling cluster: add --from <CLUSTER>\n";
                return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
            }
            Destination::Service(_) => ("a service", of_urls),
            Destination::Url(_) => ("a URL", of_services),
        };
        others.iter().find(|(_, is_given)| *is_given).map_or(Ok(()), |(flag, _)| {
            Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{flag} cannot be used with {kind}\n")))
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
