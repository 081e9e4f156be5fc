//! Keeps new pods from starting without their EgressPolicies (ADR 65).

use super::{ConfigService, ConnectedProxy};
use sealane_agent_model::index::KindKnowledge;
use sealane_agent_model::proxy_config::ProxyConfigRole;
use sealane_proto::hello::{FEATURE_EGRESS, FEATURE_HAS_EGRESS_POLICIES, has_feature};
use std::sync::PoisonError;
use tonic::Status as Refusal;

impl ConfigService {
    /// Refuses a pod's proxy that has no EgressPolicies, while the agent does not know them either. The proxy retries.
    pub(super) fn require_egress_policies(&self, proxy: &ConnectedProxy) -> Result<(), Refusal> {
        let lacks_them = matches!(proxy.role, ProxyConfigRole::Sidecar(Some(_)))
            && has_feature(&proxy.hello, FEATURE_EGRESS)
            && !has_feature(&proxy.hello, FEATURE_HAS_EGRESS_POLICIES);
        let knowledge = || self.index.read().unwrap_or_else(PoisonError::into_inner).egress_knowledge;
        if lacks_them && knowledge() == KindKnowledge::Unknown {
            return Err(Refusal::unavailable(
                "the agent cannot list EgressPolicies, so this pod waits; `sealane status` says why",
            ));
        }
        Ok(())
    }
}
