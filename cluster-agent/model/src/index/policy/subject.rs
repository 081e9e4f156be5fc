//! What decides which policies apply to an endpoint. A gateway gets it as text, and sends it back to ask for these policies.

use crate::index::{ClusterIndex, PodInfo};
use sealane_core::name::{Namespace, PodKey, ServiceKey};
use sealane_route::access::AccessTable;
use std::fmt;

const EXIT_PREFIX: &str = "exit:";

/// The pod, the namespace or the exit whose policies apply to an endpoint.
#[derive(Debug, Clone, Copy)]
pub enum PolicySubject<'a> {
    /// A pod, with its UID if that is known. It has the policies of its own namespace, also behind a Service of another.
    Pod(&'a PodKey, Option<&'a str>),
    /// The Service's namespace, for an endpoint without a pod.
    Namespace(&'a Namespace),
    /// An exit.
    Exit(&'a ServiceKey),
}

impl PolicySubject<'_> {
    pub(crate) fn namespace(&self) -> &Namespace {
        match self {
            PolicySubject::Pod(key, _) => &key.namespace,
            PolicySubject::Namespace(namespace) => namespace,
            PolicySubject::Exit(key) => &key.namespace,
        }
    }

    /// The current policies; `None` if the pod is unknown.
    pub(crate) fn access(self, index: &ClusterIndex) -> Option<AccessTable> {
        let pod = match self {
            PolicySubject::Pod(key, uid) => Some(index.pod_with_uid(key, uid)?),
            PolicySubject::Namespace(_) => None,
            PolicySubject::Exit(key) => return Some(index.access_to_exit(key)),
        };
        Some(index.access_to(self.namespace(), pod))
    }

    /// Like [`Self::access`], for the text form.
    pub(crate) fn access_by_text(index: &ClusterIndex, text: &str) -> Option<AccessTable> {
        if let Some(exit) = text.strip_prefix(EXIT_PREFIX) {
            return Some(index.access_to_exit(&ServiceKey::parse(exit).ok()?));
        }
        let mut parts = text.splitn(3, '/');
        let namespace = parts.next()?.parse().ok()?;
        match parts.next() {
            Some(name) => {
                PolicySubject::Pod(&PodKey { namespace, name: name.into() }, parts.next()).access(index)
            }
            None => PolicySubject::Namespace(&namespace).access(index),
        }
    }
}

impl fmt::Display for PolicySubject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PolicySubject::Pod(key, Some(uid)) => write!(f, "{key}/{uid}"),
            PolicySubject::Pod(key, None) => write!(f, "{key}"),
            PolicySubject::Namespace(namespace) => write!(f, "{namespace}"),
            PolicySubject::Exit(key) => write!(f, "{EXIT_PREFIX}{key}"),
        }
    }
}

impl ClusterIndex {
    /// Finds a pod, but not a later one with the same name.
    pub(crate) fn pod_with_uid(&self, key: &PodKey, uid: Option<&str>) -> Option<&PodInfo> {
        self.pods
            .get(key)
            .filter(|pod| uid.zip(pod.uid.as_deref()).is_none_or(|(wanted, found)| wanted == found))
    }
}
