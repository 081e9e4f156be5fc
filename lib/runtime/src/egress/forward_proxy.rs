//! A forward proxy's address and credentials.

use super::without_brackets;
use data_encoding::BASE64;
use http::uri::Authority;
use std::fmt;
use zeroize::Zeroizing;

/// The protocol of a forward proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForwardProxyProtocol {
    /// HTTP/1.1 with CONNECT.
    Http,
    /// HTTP/1.1 with CONNECT, over TLS.
    Https,
    /// SOCKS 5. The proxy resolves names.
    Socks,
}

/// A forward proxy. `Display` omits the user and password.
#[derive(Clone, PartialEq, Eq)]
pub struct ForwardProxy {
    protocol: ForwardProxyProtocol,
    host: String,
    port: u16,
    credentials: Option<ProxyCredentials>,
}

/// A user and password, as bytes because their encoding is unspecified.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ProxyCredentials {
    pub(super) user: Zeroizing<Vec<u8>>,
    pub(super) password: Zeroizing<Vec<u8>>,
}

/// An unusable proxy URL. The error never shows the URL, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProxyUrlError {
    /// The URL is malformed.
    #[error("{0} is not the address of a proxy: write http://HOST:PORT")]
    Malformed(String),
    /// The URL's scheme is not supported.
    #[error(
        "{0} names a proxy of the kind {1}://, which Sealane cannot use: write http://HOST:PORT or socks5://HOST:PORT"
    )]
    Scheme(String, String),
}

impl ForwardProxy {
    /// Parses a proxy URL as curl and kubectl do: `[SCHEME://][USER[:PASSWORD]@]HOST[:PORT]`. `source` names the setting,
    /// for error messages.
    pub(super) fn parse(source: &str, text: &str) -> Result<Self, ProxyUrlError> {
        let malformed = || ProxyUrlError::Malformed(source.to_owned());
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (protocol, port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (ForwardProxyProtocol::Http, 80),
            "https" => (ForwardProxyProtocol::Https, 443),
            "socks5" | "socks5h" => (ForwardProxyProtocol::Socks, 1080),
            other
                if !other.is_empty()
                    && other.chars().all(|c| c.is_ascii_alphanumeric())
                    && other.len() < 10 =>
            {
                return Err(ProxyUrlError::Scheme(source.to_owned(), other.to_owned()));
            }
            _ => return Err(malformed()),
        };
        let rest = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let (user, authority) =
            rest.rsplit_once('@').map_or((None, rest), |(user, authority)| (Some(user), authority));
        let authority: Authority = authority.parse().map_err(|_| malformed())?;
        let host = without_brackets(authority.host());
        let rest = &authority.as_str()[authority.host().len()..];
        let port = match rest.strip_prefix(':') {
            Some(port) if !port.is_empty() => port.parse().map_err(|_| malformed())?,
            _ => port,
        };
        if host.is_empty() || port == 0 {
            return Err(malformed());
        }
        let credentials = user.map(ProxyCredentials::parse);
        Ok(ForwardProxy { protocol, host: host.to_owned(), port, credentials })
    }

    /// Whether the connection to the proxy itself uses TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.protocol == ForwardProxyProtocol::Https
    }

    pub(super) fn protocol(&self) -> ForwardProxyProtocol {
        self.protocol
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) fn credentials(&self) -> Option<&ProxyCredentials> {
        self.credentials.as_ref()
    }
}

impl fmt::Display for ForwardProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, scheme) = match self.protocol {
            ForwardProxyProtocol::Http => ("HTTP", "http"),
            ForwardProxyProtocol::Https => ("HTTP", "https"),
            ForwardProxyProtocol::Socks => ("SOCKS", "socks5"),
        };
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{kind} proxy {scheme}://{open}{}{close}:{}", self.host, self.port)
    }
}

impl fmt::Debug for ForwardProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({self})")
    }
}

impl ProxyCredentials {
    fn parse(text: &str) -> Self {
        let (user, password) = text.split_once(':').unwrap_or((text, ""));
        ProxyCredentials { user: percent_decode(user), password: percent_decode(password) }
    }

    /// The value of the `Proxy-Authorization` header.
    pub(super) fn basic(&self) -> Zeroizing<String> {
        let both = Zeroizing::new([self.user.as_slice(), b":", self.password.as_slice()].concat());
        Zeroizing::new(format!("Basic {}", BASE64.encode(&both)))
    }
}

/// Decodes percent escapes such as `%40`. Invalid escapes are left as they are.
fn percent_decode(text: &str) -> Zeroizing<Vec<u8>> {
    let digit =
        |byte: Option<&u8>| byte.and_then(|b| char::from(*b).to_digit(16)).and_then(|d| u8::try_from(d).ok());
    let bytes = text.as_bytes();
    let (mut out, mut at) = (Zeroizing::new(Vec::with_capacity(bytes.len())), 0);
    while let Some(byte) = bytes.get(at) {
        match (byte, digit(bytes.get(at + 1)), digit(bytes.get(at + 2))) {
            (b'%', Some(high), Some(low)) => {
                out.push(high * 16 + low);
                at += 3;
            }
            _ => {
                out.push(*byte);
                at += 1;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_curl_reads_them() {
        let cases = [
            ("http://proxy.example:3128", "HTTP proxy http://proxy.example:3128"),
            ("HTTP://proxy.example/", "HTTP proxy http://proxy.example:80"),
            ("proxy.example:3128", "HTTP proxy http://proxy.example:3128"),
            (" 192.0.2.8:3128\n", "HTTP proxy http://192.0.2.8:3128"),
            ("http://[2001:db8::8]:3128", "HTTP proxy http://[2001:db8::8]:3128"),
            ("http://me:secret@proxy.example:3128", "HTTP proxy http://proxy.example:3128"),
            ("https://proxy.example", "HTTP proxy https://proxy.example:443"),
            ("socks5://proxy.example", "SOCKS proxy socks5://proxy.example:1080"),
            ("socks5h://proxy.example:1081", "SOCKS proxy socks5://proxy.example:1081"),
        ];
        for (text, expected) in cases {
            let proxy = ForwardProxy::parse("HTTPS_PROXY", text).unwrap();
            assert_eq!(proxy.to_string(), expected);
            assert!(!format!("{proxy:?}").contains("secret"));
        }
    }

    #[test]
    fn invalid_proxy_url_is_rejected_without_showing_its_password() {
        let malformed = "HTTPS_PROXY is not the address of a proxy: write http://HOST:PORT";
        for text in [
            "",
            "http://",
            "http://:3128",
            "http://me:secret@",
            "http://a b:1",
            "http://a:secret",
            "http://a:99999",
            "://a",
        ] {
            assert_eq!(
                ForwardProxy::parse("HTTPS_PROXY", text).unwrap_err().to_string(),
                malformed,
                "{text}"
            );
        }
        let message =
            ForwardProxy::parse("HTTPS_PROXY", "socks4://me:secret@proxy.example").unwrap_err().to_string();
        assert!(
            message.starts_with("HTTPS_PROXY names a proxy of the kind socks4://")
                && !message.contains("secret"),
            "{message}"
        );
    }

    #[test]
    fn users_and_passwords_may_be_escaped() {
        let basic = |text: &str| {
            let proxy = ForwardProxy::parse("HTTPS_PROXY", text).unwrap();
            let basic = proxy.credentials().map(|c| c.basic().to_string());
            basic.map(|b| String::from_utf8(BASE64.decode(&b.as_bytes()["Basic ".len()..]).unwrap()).unwrap())
        };
        assert_eq!(basic("http://proxy.example"), None);
        assert_eq!(basic("http://me@proxy.example").as_deref(), Some("me:"));
        assert_eq!(basic("http://me:s%40e%3Acr%zzt%2@proxy.example").as_deref(), Some("me:s@e:cr%zzt%2"));
        assert_eq!(basic("http://me:a@b@proxy.example").as_deref(), Some("me:a@b"));
    }
}
