//! The wire types of ForeignMeshes and ForeignServices.

use super::partial_object::{SlimMetadata, SlimObject};
use sealane_agent_model::index::foreign::{ForeignMeshSpec, ForeignServiceSpec, IndexedForeign};
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject};
use sealane_core::kind::Kind;
use serde::Deserialize;
use serde_json::Value;

/// A ForeignMesh, or else a ForeignService.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimForeign<const IS_MESH: bool> {
    metadata: SlimMetadata,
    #[serde(default)]
    spec: Value,
    #[serde(default)]
    status: Value,
}

impl<const IS_MESH: bool> SlimObject for SlimForeign<IS_MESH> {
    const KIND: Kind = if IS_MESH { Kind::ForeignMesh } else { Kind::ForeignService };

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, _: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let (metadata, spec, status) = (self.metadata.into_object_meta(), &self.spec, &self.status);
        Ok(Some(if IS_MESH {
            let (key, mesh) = IndexedForeign::reduce(metadata, ForeignMeshSpec::parse(spec), status)?;
            IndexedObject::ForeignMesh(key, mesh)
        } else {
            let (key, service) = IndexedForeign::reduce(metadata, ForeignServiceSpec::parse(spec), status)?;
            IndexedObject::ForeignService(key, service)
        }))
    }
}
