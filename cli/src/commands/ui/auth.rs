//! Authentication for the local UI proxy. Other users' programs and other sites' pages can also reach a loopback port.

use anyhow::Result;
use data_encoding::HEXLOWER;
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode, header};
use sealane_trust::sha256;
use std::sync::{Mutex, PoisonError};

/// The path of the login link.
const ENTRANCE: &str = "/open";

/// Authorizes requests with the secrets of one run.
#[derive(Debug)]
pub(super) struct Door {
    port: u16,
    /// The one-time secret in the login link; `None` once used.
    link: Mutex<Option<Secret>>,
    /// The session cookie that the browser gets at login.
    cookie: Secret,
}

/// A secret of 128 random bits, in hexadecimal.
struct Secret(String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    fn new() -> Result<Self> {
        Ok(Secret(HEXLOWER.encode(&sealane_trust::random::<16>()?)))
    }

    /// Compares hashes, so that timing reveals nothing.
    fn is(&self, text: &str) -> bool {
        sha256(self.0.as_bytes()) == sha256(text.as_bytes())
    }
}

/// What an authorized request may do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Let {
    /// Log in: set this cookie, and redirect to the pages.
    Enter(String),
    /// Forward the request to a server.
    Pass,
}

type Refused = (StatusCode, &'static str);

impl Door {
    pub(super) fn new(port: u16) -> Result<Self> {
        Ok(Door { port, link: Mutex::new(Some(Secret::new()?)), cookie: Secret::new()? })
    }

    /// The single-use login link.
    pub(super) fn link(&self) -> String {
        let link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        let secret = link.as_ref().map_or("", |secret| secret.0.as_str());
        format!("http://127.0.0.1:{}{ENTRANCE}?{secret}", self.port)
    }

    /// Cookies are shared between the ports of a host, so the name includes the port.
    fn cookie_name(&self) -> String {
        format!("sealane-{}", self.port)
    }

    pub(super) fn judge(&self, head: &Parts) -> Result<Let, Refused> {
        if !self.is_our_host(&head.headers) {
            let message = "the UI is served only at 127.0.0.1: open the link that `sealane ui` printed";
            return Err((StatusCode::MISDIRECTED_REQUEST, message));
        }
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed"));
        }
        let known = self.has_cookie(&head.headers);
        if head.uri.path() == ENTRANCE {
            return match known || self.uses_link(head.uri.query().unwrap_or_default()) {
                true => Ok(Let::Enter(format!(
                    "{}={}; Path=/; HttpOnly; SameSite=Strict",
                    self.cookie_name(),
                    self.cookie.0
                ))),
                false => Err((StatusCode::FORBIDDEN, "this link was already used: run `sealane ui` again")),
            };
        }
        if !known {
            return Err((StatusCode::FORBIDDEN, "open the link that `sealane ui` printed"));
        }
        // Other ports of this machine count as the same site, so requests from their pages would carry the cookie.
        let from = head.headers.get("sec-fetch-site").map(|value| value.as_bytes());
        if from.is_some_and(|from| from != b"same-origin" && from != b"none") {
            return Err((StatusCode::FORBIDDEN, "cross-site requests are not allowed"));
        }
        if !is_passed(head.uri.path()) {
            return Err((StatusCode::NOT_FOUND, "only the web UI and the status API are served here"));
        }
        Ok(Let::Pass)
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
        cookies.any(|(key, value)| key == name && self.cookie.is(value))
    }

    fn uses_link(&self, secret: &str) -> bool {
        let mut link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        let is_right = link.as_ref().is_some_and(|link| link.is(secret));
        if is_right {
            *link = None;
        }
        is_right
    }
}

/// Whether a path is forwarded: the pages and the status API, but not the possibly large backup.
fn is_passed(path: &str) -> bool {
    let is_below = ["/ui/", "/api/v1/"].iter().any(|root| path.starts_with(root));
    matches!(path, "/" | "/ui") || (is_below && path != "/api/v1/backup")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn ask(door: &Door, method: &str, path: &str, headers: &[(&str, &str)]) -> Result<Let, u16> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (head, ()) = request.body(()).unwrap().into_parts();
        door.judge(&head).map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn the_link_opens_once_and_then_the_cookie_does() {
        let door = Door::new(4000).unwrap();
        let host = ("host", "127.0.0.1:4000");
        let link = door.link();
        let path = link.strip_prefix("http://127.0.0.1:4000").unwrap();
        assert_eq!(ask(&door, "GET", "/ui/", &[host]), Err(403));
        assert_eq!(ask(&door, "GET", "/open?0123", &[host]), Err(403));
        let Ok(Let::Enter(set)) = ask(&door, "GET", path, &[host]) else { panic!("the link does not open") };
        assert!(set.ends_with("; Path=/; HttpOnly; SameSite=Strict"), "{set}");
        assert_eq!(ask(&door, "GET", path, &[host]), Err(403), "it was used");
        assert!(!door.link().contains(path));

        let all = format!("other=1; {}", set.split(';').next().unwrap());
        let cookie = ("cookie", all.as_str());
        assert_eq!(ask(&door, "GET", "/ui/", &[host, cookie]), Ok(Let::Pass));
        assert!(matches!(ask(&door, "GET", path, &[host, cookie]), Ok(Let::Enter(_))));
        assert_eq!(ask(&door, "GET", "/ui/", &[host, ("cookie", "sealane-4000=")]), Err(403));
    }

    #[test]
    fn only_reads_of_pages_by_our_own_name_are_passed_on() {
        let door = Door::new(4000).unwrap();
        let cookie = format!("sealane-4000={}", door.cookie.0);
        let ask = |method, path, host, site| {
            ask(&door, method, path, &[("host", host), ("cookie", cookie.as_str()), ("sec-fetch-site", site)])
        };
        let cases = [
            ("GET", "/api/v1/events?after=1.7", "localhost:4000", "same-origin", Ok(Let::Pass)),
            ("HEAD", "/", "127.0.0.1:4000", "none", Ok(Let::Pass)),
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
