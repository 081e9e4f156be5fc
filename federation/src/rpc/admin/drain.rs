//! Starts and ends the drain of a cluster.

use super::AdminService;
use crate::rpc::invalid;
use sealane_core::command::AdminAction;
use sealane_core::model::drain::DrainSpec;
use sealane_core::name::ClusterName;
use sealane_proto::Wire;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use tonic::{Request, Status};

impl AdminService {
    pub(super) async fn handle_drain_cluster(
        &self,
        request: Request<pb::DrainClusterRequest>,
    ) -> Result<pb::DrainClusterReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let pb::DrainClusterRequest { key, name, spec } = request.into_inner();
        let name: ClusterName = field::name(&name, "name").map_err(|e| invalid(&e))?;
        let spec = spec.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
        let spec = DrainSpec::from_wire(spec).map_err(|e| invalid(&e))?;
        // Check before the write too, so that an oversized reason never reaches the log.
        if let Some(flaw) = spec.validation_error() {
            return Err(Status::invalid_argument(flaw));
        }
        let keep_percent = spec.keep_percent;
        let revision = self.commit(&admin, &key, AdminAction::Drain { name: name.clone(), spec }).await?;
        tracing::info!(%admin, cluster = %name, keep_percent, "drained a cluster");
        Ok(pb::DrainClusterReply { revision: Some(revision.to_wire()) })
    }

    pub(super) async fn handle_undrain_cluster(
        &self,
        request: Request<pb::UndrainClusterRequest>,
    ) -> Result<pb::UndrainClusterReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let pb::UndrainClusterRequest { key, name } = request.into_inner();
        let name: ClusterName = field::name(&name, "name").map_err(|e| invalid(&e))?;
        let revision = self.commit(&admin, &key, AdminAction::Undrain { name: name.clone() }).await?;
        tracing::info!(%admin, cluster = %name, "ended the drain of a cluster");
        Ok(pb::UndrainClusterReply { revision: Some(revision.to_wire()) })
    }
}
