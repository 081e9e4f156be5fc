//! A request's affinity: a key that the client sends, or a session cookie that the proxy sets.

use sealane_balance::hash::stable_hash;
use sealane_http::HeaderEdit;
use sealane_route::matches::{RouteRequest, cookie_values};
use sealane_route::policy::{Affinity, SessionCookie};

#[derive(Default)]
pub(super) struct RequestAffinity {
    /// Selects the route's backend, the group of clusters, and the pod unless a session names one.
    pub(super) hash: Option<u64>,
    pub(super) session: Option<Box<Session>>,
}

/// The most pods that one cookie names.
const MAX_SESSION_PODS: usize = 8;
const HEX_DIGITS: usize = 16;

/// The cookie's value is a random hash and the ids of pods, in hexadecimal. Services under one host may share the cookie's name, so it
/// has a pod of each, the latest first. A forged value can only select among the pods that the request may use anyway.
pub(super) struct Session {
    cookie: SessionCookie,
    pods: Vec<u64>,
    /// The one of them that the request's backend has.
    pod: Option<u64>,
}

/// The first value of a cookie that `parse` accepts.
fn cookie<T>(request: &impl RouteRequest, name: &str, parse: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    cookie_values(&request.header("cookie")?, name).find_map(parse)
}

fn parse_session(value: &[u8]) -> Option<(u64, Vec<u64>)> {
    let (numbers, []) = value.as_chunks::<HEX_DIGITS>() else { return None };
    let parse = |digits: &[u8; HEX_DIGITS]| u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    let numbers: Vec<u64> = numbers.iter().take(1 + MAX_SESSION_PODS).map(parse).collect::<Option<_>>()?;
    numbers.split_first().filter(|(_, pods)| !pods.is_empty()).map(|(hash, pods)| (*hash, pods.to_vec()))
}

impl RequestAffinity {
    pub(super) fn of(
        affinity: &Affinity,
        request: &impl RouteRequest,
        client_hash: impl Fn() -> u64,
    ) -> Self {
        if let Some(settings) = &affinity.session_cookie {
            let (hash, pods) = cookie(request, &settings.name, parse_session).unzip();
            let pods = pods.unwrap_or_default();
            let session =
                Some(Box::new(Session { cookie: settings.clone(), pod: pods.first().copied(), pods }));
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

    /// Selects the session's pod among those of the request's backend. If the backend has none of them, the hash selects one.
    pub(super) fn select_pod(&mut self, is_of_backend: impl Fn(u64) -> bool) {
        if let Some(session) = self.session.as_deref_mut().filter(|session| session.pods.len() > 1) {
            session.pod = session.pods.iter().copied().find(|pod| is_of_backend(*pod)).or(session.pod);
        }
    }

    /// Lets the session begin anew, so that the response binds it to another pod.
    pub(super) fn leave_pod(&mut self) {
        self.session.iter_mut().for_each(|session| session.pod = None);
    }

    /// The header that binds the session to a pod, instead of the backend's others.
    pub(super) fn set_cookie(&self, pod: u64, is_of_backend: impl Fn(u64) -> bool) -> Option<HeaderEdit> {
        let Session { cookie, pods, .. } = self.session.as_deref()?;
        let others = pods.iter().copied().filter(|other| !is_of_backend(*other)).take(MAX_SESSION_PODS - 1);
        let value = String::from_iter(
            [self.hash?, pod].into_iter().chain(others).map(|number| format!("{number:016x}")),
        );
        Some(HeaderEdit::add("Set-Cookie", cookie.header_value(&value)))
    }
}
