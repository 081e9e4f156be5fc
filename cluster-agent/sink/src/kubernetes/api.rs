//! The sink's access to API resources. Every request has a timeout.

use super::cache::object::{ObjectKey, SinkKind};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ApiResource};
use kube::core::Status;
use kube::{Client, Error};
use sealane_agent_k8s::api_resource;
use sealane_agent_k8s::leader_election::LEADER_WRITE_TIMEOUT;
use sealane_agent_k8s::object::LenientObject;
use sealane_core::kind::Kind;
use std::future::Future;

/// The API group of ServiceImports and ServiceExports.
pub(super) const MCS_API_GROUP: &str = Kind::ServiceImport.group();
/// The supported API versions of ServiceImports and ServiceExports, in order of preference. Their schemas are the same.
pub(super) const MCS_VERSIONS: [&str; 2] =
    [Kind::ServiceImport.versions()[0], Kind::ServiceImport.versions()[1]];

/// The served versions of imports and exports. Their CRDs may be of different releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct McsApiVersions {
    pub(super) imports: &'static str,
    pub(super) exports: &'static str,
}

impl McsApiVersions {
    /// The `apiVersion` (group and version) of a kind.
    pub(super) fn of(self, kind: SinkKind) -> String {
        match kind {
            SinkKind::Import => format!("{MCS_API_GROUP}/{}", self.imports),
            SinkKind::Export => format!("{MCS_API_GROUP}/{}", self.exports),
            SinkKind::Service => "v1".to_owned(),
            SinkKind::Slice => "discovery.k8s.io/v1".to_owned(),
        }
    }
}

/// A resource version that makes an apply create-only: it creates a missing object and conflicts with any existing one. No
/// object has this version, because its namespace or CRD was written earlier.
pub(super) const CREATE_ONLY_VERSION: &str = "1";

/// The `Status.reason` values that the API server itself returns. Only these are used as metric labels.
const STANDARD_STATUS_REASONS: [&str; 18] = [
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
pub enum SinkRequestError {
    /// The API server rejected the request.
    #[error("{0}")]
    Refused(String, Box<Status>),
    /// The API server could not be reached.
    #[error("cannot reach the API server: {}", sealane_agent_k8s::describe_api_error(.0))]
    Failed(Error),
    /// The API server did not answer in time.
    #[error("the API server did not answer within {} s", LEADER_WRITE_TIMEOUT.as_secs())]
    Timeout,
}

impl SinkRequestError {
    /// The reason as a metric label from a fixed list, since a webhook may return any reason.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            SinkRequestError::Refused(_, status) => STANDARD_STATUS_REASONS
                .iter()
                .find(|known| **known == status.reason)
                .copied()
                .unwrap_or("Other"),
            SinkRequestError::Failed(_) => "Unreachable",
            SinkRequestError::Timeout => "Late",
        }
    }

    /// Whether the object or its whole kind does not exist. Checks the HTTP status code, because the response for a missing
    /// kind has no `reason`.
    pub(super) fn is_not_found(&self) -> bool {
        self.status().is_some_and(|status| status.code == 404)
    }

    /// The API server's status response.
    pub(super) fn status(&self) -> Option<&Status> {
        match self {
            SinkRequestError::Refused(_, status) => Some(status),
            SinkRequestError::Failed(_) | SinkRequestError::Timeout => None,
        }
    }
}

/// Runs a request with the leader's write timeout.
pub(super) async fn with_write_timeout<T>(
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, SinkRequestError> {
    match tokio::time::timeout(LEADER_WRITE_TIMEOUT, request).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(Error::Api(status))) => Err(SinkRequestError::Refused(status.message.clone(), status)),
        Ok(Err(error)) => Err(SinkRequestError::Failed(error)),
        Err(_) => Err(SinkRequestError::Timeout),
    }
}

/// The Kubernetes API resources that the sink (the reconciler for imports) watches and writes: ServiceImports,
/// ServiceExports, Services and EndpointSlices.
#[derive(Clone)]
pub(crate) struct SinkApiResources {
    client: Client,
    import: ApiResource,
    export: ApiResource,
    service: ApiResource,
    slice: ApiResource,
}

impl SinkApiResources {
    /// Creates the API resource descriptors, with the ServiceImport and ServiceExport versions that the API server serves.
    pub(super) fn new(client: Client, versions: McsApiVersions) -> Self {
        SinkApiResources {
            client,
            import: api_resource(Kind::ServiceImport, versions.imports),
            export: api_resource(Kind::ServiceExport, versions.exports),
            service: ApiResource::erase::<Service>(&()),
            slice: ApiResource::erase::<EndpointSlice>(&()),
        }
    }

    pub(super) fn client(&self) -> Client {
        self.client.clone()
    }

    pub(super) fn of(&self, kind: SinkKind) -> &ApiResource {
        match kind {
            SinkKind::Import => &self.import,
            SinkKind::Export => &self.export,
            SinkKind::Service => &self.service,
            SinkKind::Slice => &self.slice,
        }
    }

    pub(super) fn all(&self, kind: SinkKind) -> Api<LenientObject> {
        Api::all_with(self.client.clone(), self.of(kind))
    }

    pub(super) fn namespaced(&self, key: &ObjectKey) -> Api<LenientObject> {
        Api::namespaced_with(self.client.clone(), key.namespace.as_str(), self.of(key.kind))
    }
}
