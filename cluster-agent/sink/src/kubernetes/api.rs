//! The sink's access to API resources. Every request has a timeout.

use super::cache::object::{Kind, ObjectKey};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ApiResource, GroupVersionKind};
use kube::core::Status;
use kube::{Client, Error};
use sealane_agent_k8s::leader_election::WRITE;
use sealane_agent_k8s::object::Object;
use std::future::Future;

/// The API group of ServiceImports and ServiceExports.
pub(super) const MCS: &str = "multicluster.x-k8s.io";
/// The supported versions, in order of preference. Their schemas are the same.
pub(super) const MCS_VERSIONS: [&str; 2] = ["v1beta1", "v1alpha1"];

/// The served versions of imports and exports. Their CRDs may be of different releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    pub(super) imports: &'static str,
    pub(super) exports: &'static str,
}

impl Versions {
    /// The `apiVersion` (group and version) of a kind.
    pub(super) fn of(self, kind: Kind) -> String {
        match kind {
            Kind::Import => format!("{MCS}/{}", self.imports),
            Kind::Export => format!("{MCS}/{}", self.exports),
            Kind::Service => "v1".to_owned(),
            Kind::Slice => "discovery.k8s.io/v1".to_owned(),
        }
    }
}

/// A resource version that makes an apply create-only: it creates a missing object and conflicts with any existing one. No
/// object has this version, because its namespace or CRD was written earlier.
pub(super) const UNMADE: &str = "1";

/// The status reasons of the API server itself.
const REASONS: [&str; 18] = [
    "AlreadyExists",
    "BadRequest",
    "Conflict",
    "Expired",
    "Forbidden",
    "Gone",
    "InternalError",
    "Invalid",
    "MethodNotAllowed",
    "NotAcceptable",
    "NotFound",
    "RequestEntityTooLarge",
    "ServerTimeout",
    "ServiceUnavailable",
    "Timeout",
    "TooManyRequests",
    "Unauthorized",
    "UnsupportedMediaType",
];

/// A failed request to the API server.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The API server rejected the request.
    #[error("{0}")]
    Refused(String, Box<Status>),
    /// The API server could not be reached.
    #[error("cannot reach the API server: {}", sealane_agent_k8s::why(.0))]
    Failed(Error),
    /// The API server did not answer in time.
    #[error("the API server did not answer within {} s", WRITE.as_secs())]
    Late,
}

impl RequestError {
    /// The reason as a metric label from a fixed list, since a webhook may return any reason.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            RequestError::Refused(_, status) => {
                REASONS.iter().find(|known| **known == status.reason).copied().unwrap_or("Other")
            }
            RequestError::Failed(_) => "Unreachable",
            RequestError::Late => "Late",
        }
    }

    /// Whether the object or its whole kind does not exist. It checks the code, because a missing kind has no reason.
    pub(super) fn is_absence(&self) -> bool {
        self.status().is_some_and(|status| status.code == 404)
    }

    /// The API server's status response.
    pub(super) fn status(&self) -> Option<&Status> {
        match self {
            RequestError::Refused(_, status) => Some(status),
            RequestError::Failed(_) | RequestError::Late => None,
        }
    }
}

/// Runs a request with the leader's write timeout.
pub(super) async fn ask<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, RequestError> {
    match tokio::time::timeout(WRITE, request).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(Error::Api(status))) => Err(RequestError::Refused(status.message.clone(), status)),
        Ok(Err(error)) => Err(RequestError::Failed(error)),
        Err(_) => Err(RequestError::Late),
    }
}

/// The resources that the sink watches and writes.
#[derive(Clone)]
pub(crate) struct Resources {
    client: Client,
    import: ApiResource,
    export: ApiResource,
    service: ApiResource,
    slice: ApiResource,
}

impl Resources {
    /// Creates the resources for the served versions of imports and exports.
    pub(super) fn new(client: Client, versions: Versions) -> Self {
        let mcs = |kind: Kind, version, plural| {
            ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(MCS, version, kind.as_str()), plural)
        };
        Resources {
            client,
            import: mcs(Kind::Import, versions.imports, "serviceimports"),
            export: mcs(Kind::Export, versions.exports, "serviceexports"),
            service: ApiResource::erase::<Service>(&()),
            slice: ApiResource::erase::<EndpointSlice>(&()),
        }
    }

    pub(super) fn client(&self) -> Client {
        self.client.clone()
    }

    pub(super) fn of(&self, kind: Kind) -> &ApiResource {
        match kind {
            Kind::Import => &self.import,
            Kind::Export => &self.export,
            Kind::Service => &self.service,
            Kind::Slice => &self.slice,
        }
    }

    pub(super) fn all(&self, kind: Kind) -> Api<Object> {
        Api::all_with(self.client.clone(), self.of(kind))
    }

    pub(super) fn beside(&self, key: &ObjectKey) -> Api<Object> {
        Api::namespaced_with(self.client.clone(), key.namespace.as_str(), self.of(key.kind))
    }
}
