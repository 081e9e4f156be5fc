//! Previews and transfers the ownership of services from one cluster to another.

use super::AdminService;
use crate::rpc::invalid;
use sealane_core::command::AdminAction;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_diagnostics::what_if::{TransferError, TransferPlan};
use sealane_proto::Wire;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use std::collections::BTreeSet;
use tonic::{Request, Status};

impl AdminService {
    pub(super) async fn handle_preview_transfer(
        &self,
        request: Request<pb::PreviewTransferRequest>,
    ) -> Result<pb::PreviewTransferReply, Status> {
        self.authenticate_after_catch_up(&request).await?;
        let (from, to, named) = parse_selection(request.into_inner().selection)?;
        let plan =
            TransferPlan::preview(&self.serving.state(), &from, &to, named).map_err(|e| error_status(&e))?;
        Ok(pb::PreviewTransferReply { plan: Some(plan_to_wire(&plan)) })
    }

    pub(super) async fn handle_transfer_ownership(
        &self,
        request: Request<pb::TransferOwnershipRequest>,
    ) -> Result<pb::TransferOwnershipReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let pb::TransferOwnershipRequest { key, selection } = request.into_inner();
        let (from, to, named) = parse_selection(selection)?;
        let plan =
            TransferPlan::new(&self.serving.state(), &from, &to, named).map_err(|e| error_status(&e))?;
        let mut reply = pb::TransferOwnershipReply { revision: None, plan: Some(plan_to_wire(&plan)) };
        let services = plan.services.len();
        if services > 0 {
            let action = AdminAction::TransferOwnership { services: plan.services, to: to.clone() };
            reply.revision = Some(self.commit(&admin, &key, action).await?.to_wire());
            tracing::info!(%admin, %from, %to, services, "transferred the ownership of services");
        }
        Ok(reply)
    }
}

/// Returns the present owner, the new owner and the named services.
fn parse_selection(
    selection: Option<pb::TransferSelection>,
) -> Result<(ClusterName, ClusterName, BTreeSet<ServiceKey>), Status> {
    let pb::TransferSelection { from, to, services } = selection.unwrap_or_default();
    let from = field::name(&from, "selection.from").map_err(|e| invalid(&e))?;
    let to = field::name(&to, "selection.to").map_err(|e| invalid(&e))?;
    let named = services.iter().map(|service| ServiceKey::parse(service)).collect::<Result<_, _>>();
    let named = named.map_err(|error| Status::invalid_argument(format!("selection.services: {error}")))?;
    Ok((from, to, named))
}

fn plan_to_wire(plan: &TransferPlan) -> pb::TransferPlan {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    pb::TransferPlan {
        services: plan.services.iter().map(ToString::to_string).collect(),
        remaining: count(plan.remaining),
        not_exported: count(plan.not_exported),
        dropped: plan.dropped.clone(),
        replaced: plan.replaced.clone(),
        omitted: count(plan.omitted),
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
