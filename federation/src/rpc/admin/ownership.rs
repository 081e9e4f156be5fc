//! Transfers the ownership of services from one cluster to another.

use super::AdminService;
use crate::rpc::invalid;
use sealane_core::command::AdminAction;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_diagnostics::what_if::{TransferError, TransferPlan};
use sealane_proto::Wire;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use tonic::{Request, Status};

impl AdminService {
    pub(super) async fn handle_transfer_ownership(
        &self,
        request: Request<pb::TransferOwnershipRequest>,
    ) -> Result<pb::TransferOwnershipReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let pb::TransferOwnershipRequest { key, services, to, from } = request.into_inner();
        let from: ClusterName = field::name(&from, "from").map_err(|e| invalid(&e))?;
        let to: ClusterName = field::name(&to, "to").map_err(|e| invalid(&e))?;
        let named = services.iter().map(|service| ServiceKey::parse(service)).collect::<Result<_, _>>();
        let named = named.map_err(|error| Status::invalid_argument(format!("services: {error}")))?;
        let plan =
            TransferPlan::new(&self.serving.state(), &from, &to, named).map_err(|e| error_status(&e))?;
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let mut reply = pb::TransferOwnershipReply {
            revision: None,
            services: plan.services.iter().map(ToString::to_string).collect(),
            remaining: count(plan.remaining),
            not_exported: count(plan.not_exported),
            dropped: plan.dropped,
        };
        if !plan.services.is_empty() {
            let action = AdminAction::TransferOwnership { services: plan.services, to: to.clone() };
            reply.revision = Some(self.commit(&admin, &key, action).await?.to_wire());
            tracing::info!(%admin, %from, %to, services = reply.services.len(), "transferred the ownership of services");
        }
        Ok(reply)
    }
}

fn error_status(error: &TransferError) -> Status {
    let message = error.to_string();
    match error {
        TransferError::NoCluster(_) | TransferError::NotExported { .. } => Status::not_found(message),
        TransferError::SameCluster(_) | TransferError::TooManyServices => Status::invalid_argument(message),
        TransferError::OtherOwner { .. } => Status::failed_precondition(message),
    }
}
