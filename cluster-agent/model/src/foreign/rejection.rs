//! Why a ForeignMesh or a ForeignService is not accepted. The messages appear in the object's conditions.

use super::MAX_FOREIGN_MESHES;
use super::trust::BundleRejection;
use crate::index::FieldError;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::name::{ClusterName, NameError, Namespace, ServiceKey, ServiceName, TrustDomain};

#[derive(Debug, thiserror::Error)]
pub(super) enum MeshRejection {
    #[error("a ForeignMesh counts only in the namespace {0}")]
    OutsideSystemNamespace(Namespace),
    #[error("metadata.name: {0}")]
    InvalidName(NameError),
    #[error(transparent)]
    InvalidSpec(#[from] FieldError),
    #[error("the trust domain {0} is the federation's own, or below it")]
    DomainOfFederation(TrustDomain),
    #[error("the trust domain {domain} belongs to the member {member}")]
    DomainOfMember { domain: TrustDomain, member: ClusterName },
    #[error("a member is named {0}: give the ForeignMesh another name")]
    NameOfMember(ClusterName),
    #[error("the trust domain {domain} belongs to the ForeignMesh {other}")]
    DomainOfOlderMesh { domain: TrustDomain, other: ClusterName },
    #[error("the ForeignMesh {other} has the trust domain {domain} too: delete one of them")]
    DuplicateDomain { domain: TrustDomain, other: ServiceName },
    #[error("spec.bundle.roots: {0}")]
    Roots(BundleRejection),
    #[error("spec.gateways: {0} is an address of each caller's own node")]
    NodeLocalGateway(GatewayAddress),
    #[error("a cluster can have {MAX_FOREIGN_MESHES} ForeignMeshes")]
    TooManyMeshes,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ServiceRejection {
    #[error("spec.mesh: the namespace {namespace} has no accepted ForeignMesh {mesh}")]
    UnknownMesh { namespace: Namespace, mesh: ClusterName },
    #[error("the name is taken by a Service {0}: rename one of them")]
    NameTaken(ServiceKey),
    #[error("spec.identities: {id} is outside the mesh's trust domain {domain}")]
    IdentityOutsideMesh { id: SpiffeId, domain: TrustDomain },
    #[error("spec.host: Istio routes by name, so write the service's DNS name there")]
    IstioHostIsAddress,
    #[error("spec.host: {0} leads back into this cluster: give the ForeignMesh gateways")]
    LocalHost(GatewayHost),
}
