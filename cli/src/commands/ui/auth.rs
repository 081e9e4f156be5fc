//! Authentication for the local UI proxy. Other users' programs and other sites' pages can also reach a loopback port.

use anyhow::Result;
use data_encoding::HEXLOWER;
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, header};
use sealane_trust::sha256;
use std::sync::{Mutex, PoisonError};

/// The path of the login link.
const LOGIN_PATH: &str = "/open";

/// Authorizes browser requests with the login link and session cookie that one run of `sealane ui` generates.
#[derive(Debug)]
pub(super) struct UiAuth {
    port: u16,
    /// The one-time secret in the login link; `None` once used.
    link: Mutex<Option<UiSecret>>,
    /// The session cookie that the browser gets at login.
    cookie: UiSecret,
}

/// A secret of 128 random bits, in hexadecimal.
struct UiSecret(String);

impl std::fmt::Debug for UiSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

impl UiSecret {
    fn new() -> Result<Self> {
        Ok(UiSecret(HEXLOWER.encode(&sealane_trust::random::<16>()?)))
    }

    /// Whether `text` equals the secret. Compares hashes, so that timing reveals nothing.
    fn matches(&self, text: &str) -> bool {
        sha256(self.0.as_bytes()) == sha256(text.as_bytes())
    }
}

/// What an authorized browser request may do: log in, or be forwarded to a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum UiAccess {
    /// Log the browser in: set this session cookie, and redirect to the web UI.
    Login(String),
    /// Forward the request to a server.
    Forward,
}

type UiRejection = (StatusCode, &'static str);

impl UiAuth {
    pub(super) fn new(port: u16) -> Result<Self> {
        Ok(UiAuth { port, link: Mutex::new(Some(UiSecret::new()?)), cookie: UiSecret::new()? })
    }

    /// The single-use login link.
    pub(super) fn link(&self) -> String {
        let link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        let secret = link.as_ref().map_or("", |secret| secret.0.as_str());
        format!("http://127.0.0.1:{}{LOGIN_PATH}?{secret}", self.port)
    }

    /// The name of the session cookie. It includes the port, because cookies are shared between the ports of a host.
    fn cookie_name(&self) -> String {
        format!("sealane-{}", self.port)
    }

    pub(super) fn authorize(&self, head: &Parts) -> Result<UiAccess, UiRejection> {
        if !self.is_our_host(&head.headers) {
            let message = "the UI is served only at 127.0.0.1: open the link that `sealane ui` printed";
            return Err((StatusCode::MISDIRECTED_REQUEST, message));
        }
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed"));
        }
        let authenticated = self.has_cookie(&head.headers);
        if head.uri.path() == LOGIN_PATH {
            return match authenticated || self.consume_link(head.uri.query().unwrap_or_default()) {
                true => Ok(UiAccess::Login(format!(
                    "{}={}; Path=/; HttpOnly; SameSite=Strict",
                    self.cookie_name(),
                    self.cookie.0
                ))),
                false => Err((StatusCode::FORBIDDEN, "this link was already used: run `sealane ui` again")),
            };
        }
        if !authenticated {
            return Err((StatusCode::FORBIDDEN, "open the link that `sealane ui` printed"));
        }
        // Check `Sec-Fetch-Site`: pages served from other ports of this machine count as the same site, so their requests
        // would carry the session cookie.
        let from = head.headers.get("sec-fetch-site").map(|value| value.as_bytes());
        if from.is_some_and(|from| from != b"same-origin" && from != b"none") {
            return Err((StatusCode::FORBIDDEN, "cross-site requests are not allowed"));
        }
        if !is_forwarded_path(head.uri.path()) {
            return Err((StatusCode::NOT_FOUND, "only the web UI and the status API are served here"));
        }
        Ok(UiAccess::Forward)
    }

    fn is_our_host(&self, headers: &HeaderMap) -> bool {
        let mut hosts = headers.get_all(header::HOST).iter();
        let (Some(host), None) = (hosts.next(), hosts.next()) else { return false };
        ["127.0.0.1", "localhost"]
            .iter()
            .any(|name| host.as_bytes() == format!("{name}:{}", self.port).as_bytes())
    }

    fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let name = self.cookie_name();
        let texts = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut cookies =
            texts.flat_map(|text| text.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
        cookies.any(|(key, value)| key == name && self.cookie.matches(value))
    }

    fn consume_link(&self, secret: &str) -> bool {
        let mut link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        let is_right = link.as_ref().is_some_and(|link| link.matches(secret));
        if is_right {
            *link = None;
        }
        is_right
    }
}

/// Whether a path is forwarded to the servers: the UI pages and the status API are, but not the possibly large backup.
fn is_forwarded_path(path: &str) -> bool {
    let is_below = ["/ui/", "/api/v1/"].iter().any(|root| path.starts_with(root));
    matches!(path, "/" | "/ui") || (is_below && path != "/api/v1/backup")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn ask(auth: &UiAuth, method: &str, path: &str, headers: &[(&str, &str)]) -> Result<UiAccess, u16> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, ()) = request.body(()).unwrap().into_parts();
        auth.authorize(&head).map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn link_logs_in_once_and_cookie_works_afterwards() {
        let auth = UiAuth::new(4000).unwrap();
        let host = ("host", "127.0.0.1:4000");
        let link = auth.link();
        let path = link.strip_prefix("http://127.0.0.1:4000").unwrap();
        assert_eq!(ask(&auth, "GET", "/ui/", &[host]), Err(403));
        assert_eq!(ask(&auth, "GET", "/open?0123", &[host]), Err(403));
        let Ok(UiAccess::Login(set)) = ask(&auth, "GET", path, &[host]) else {
            panic!("the link does not open")
        };
        assert!(set.ends_with("; Path=/; HttpOnly; SameSite=Strict"), "{set}");
        assert_eq!(ask(&auth, "GET", path, &[host]), Err(403), "it was used");
        assert!(!auth.link().contains(path));

        let all = format!("other=1; {}", set.split(';').next().unwrap());
        let cookie = ("cookie", all.as_str());
        assert_eq!(ask(&auth, "GET", "/ui/", &[host, cookie]), Ok(UiAccess::Forward));
        assert!(matches!(ask(&auth, "GET", path, &[host, cookie]), Ok(UiAccess::Login(_))));
        assert_eq!(ask(&auth, "GET", "/ui/", &[host, ("cookie", "sealane-4000=")]), Err(403));
    }

    #[test]
    fn only_same_origin_reads_of_pages_are_forwarded() {
        let auth = UiAuth::new(4000).unwrap();
        let cookie = format!("sealane-4000={}", auth.cookie.0);
        let ask = |method, path, host, site| {
            ask(&auth, method, path, &[("host", host), ("cookie", cookie.as_str()), ("sec-fetch-site", site)])
        };
        let cases = [
            ("GET", "/api/v1/events?after=1.7", "localhost:4000", "same-origin", Ok(UiAccess::Forward)),
            ("HEAD", "/", "127.0.0.1:4000", "none", Ok(UiAccess::Forward)),
            ("GET", "/ui/", "evil.example:4000", "none", Err(421)),
            ("GET", "/ui/", "127.0.0.1", "none", Err(421)),
            ("GET", "/ui/", "127.0.0.1:4000", "same-site", Err(403)),
            ("GET", "/ui/", "127.0.0.1:4000", "cross-site", Err(403)),
            ("POST", "/api/v1/what-if", "127.0.0.1:4000", "same-origin", Err(405)),
            ("GET", "/api/v1/backup", "127.0.0.1:4000", "same-origin", Err(404)),
            ("GET", "/readyz", "127.0.0.1:4000", "same-origin", Err(404)),
        ];
        for (method, path, host, site, expected) in cases {
            assert_eq!(ask(method, path, host, site), expected, "{method} {path} at {host} from {site}");
        }
    }
}
