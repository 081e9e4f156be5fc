//! A request's affinity: a key that the client sends, or a session cookie that the proxy sets.

use sealane_balance::hash::stable_hash;
use sealane_http::HeaderEdit;
use sealane_route::matches::RouteRequest;
use sealane_route::policy::{Affinity, SessionCookie};

#[derive(Default)]
pub(super) struct RequestAffinity {
    /// Selects the route's backend, the group of clusters, and the pod unless a session names one.
    pub(super) hash: Option<u64>,
    pub(super) session: Option<Box<Session>>,
}

/// The cookie's value is a random hash and the pod's id, in hexadecimal. A forged value can only select among the pods that the
/// request may use anyway.
pub(super) struct Session {
    cookie: SessionCookie,
    /// The pod that the request's cookie names.
    pod: Option<u64>,
}

/// The first value of a cookie that `parse` accepts.
fn cookie<T>(request: &impl RouteRequest, name: &str, parse: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    let header = request.header("cookie")?;
    header
        .split(|byte| *byte == b';')
        .find_map(|pair| parse(pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=")?))
}

fn parse_session(value: &[u8]) -> Option<(u64, u64)> {
    let value = u128::from_str_radix(str::from_utf8(value).ok().filter(|text| text.len() == 32)?, 16).ok()?;
    Some(((value >> 64) as u64, value as u64))
}

impl RequestAffinity {
    pub(super) fn of(
        affinity: &Affinity,
        request: &impl RouteRequest,
        client_hash: impl Fn() -> u64,
    ) -> Self {
        if let Some(settings) = &affinity.session_cookie {
            let (hash, pod) = cookie(request, &settings.name, parse_session).unzip();
            let session = Some(Box::new(Session { cookie: settings.clone(), pod }));
            return RequestAffinity { hash: Some(hash.unwrap_or_else(rand::random)), session };
        }
        let hash = match (&affinity.cookie, &affinity.header) {
            (Some(name), _) => cookie(request, name, |value| Some(stable_hash(value))),
            (None, Some(name)) => request.header(name).map(|value| stable_hash(&value)),
            (None, None) => Some(client_hash()),
        };
        RequestAffinity { hash, session: None }
    }

    /// The key for picking a pod. A new session has none, so it is balanced by load.
    pub(super) fn key(&self) -> Option<u64> {
        self.hash.filter(|_| self.session.as_ref().is_none_or(|session| session.pod.is_some()))
    }

    pub(super) fn session_pod(&self) -> Option<u64> {
        self.session.as_ref()?.pod
    }

    /// Lets the session begin anew, so that the response binds it to another pod.
    pub(super) fn leave_pod(&mut self) {
        self.session.iter_mut().for_each(|session| session.pod = None);
    }

    /// The header that binds the session to a pod.
    pub(super) fn set_cookie(&self, pod: u64) -> Option<HeaderEdit> {
        let SessionCookie { name, max_age_seconds, secure } = &self.session.as_ref()?.cookie;
        let max_age = max_age_seconds.map(|seconds| format!("; Max-Age={seconds}")).unwrap_or_default();
        let (hash, secure) = (self.hash?, if *secure { "; Secure" } else { "" });
        Some(HeaderEdit::add(
            "Set-Cookie",
            format!("{name}={hash:016x}{pod:016x}; Path=/; HttpOnly{max_age}{secure}"),
        ))
    }
}
