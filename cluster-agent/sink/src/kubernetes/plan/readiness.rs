//! Computes an import's addresses and its `Ready` condition.

use super::{ServicePlanner, taken_message};
use crate::kubernetes::cache::object::ObjectKey;
use crate::kubernetes::objects::{derived, instances, remote_networks};
use sealane_agent_model::catalog::EXIT_ADDRESS;
use sealane_agent_model::desired::{ConditionDraft, family_of, shorten, with_notes};
use sealane_agent_model::gateway_ports::GATEWAY_PORT_RANGE;
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::compute::reachability::{
    ImportDataplane, ReachContext, ReachabilityGaps, UnreachableImport, reach,
};
use sealane_core::model::service::{InternalTrafficPolicy, IpFamily, ServiceType};
use sealane_core::name::ClusterName;
use sealane_core::view::{CandidateRoute, Import};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The condition reason for an import whose IP families, or its endpoints', are not this cluster's.
pub const IP_FAMILY_NOT_SUPPORTED: &str = "IPFamilyNotSupported";

/// What an import's `Ready` condition says. An import that waits is starting, which is no error.
pub(super) enum ReadyState {
    Ready(String),
    WaitingForAddress,
    WaitingForGateways,
    NotReady { reason: String, message: String },
}

impl ReadyState {
    pub(super) fn not_ready(reason: &str, message: String) -> Self {
        ReadyState::NotReady { reason: reason.to_owned(), message }
    }

    pub(super) fn into_draft(self) -> ConditionDraft {
        let pending = |message| ConditionDraft::new("Ready", "False", "Pending", message);
        match self {
            ReadyState::Ready(message) => ConditionDraft::new("Ready", "True", "Ready", message),
            ReadyState::WaitingForAddress => pending("waiting for an address of this cluster".to_owned()),
            ReadyState::WaitingForGateways => pending(format!(
                "waiting for the gateways of this cluster to accept calls for the endpoints; if this lasts, check that no \
                 NetworkPolicy keeps the agents from the gateways' ports {} to {}",
                GATEWAY_PORT_RANGE.start(),
                GATEWAY_PORT_RANGE.end()
            )),
            ReadyState::NotReady { reason, message } => {
                ConditionDraft::new("Ready", "False", &reason, message)
            }
        }
    }
}

/// An import's `Ready` condition, addresses and IP families.
pub(super) struct ImportReadiness {
    pub(super) state: ReadyState,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) families: Vec<IpFamily>,
}

impl ServicePlanner<'_> {
    /// Computes the import's addresses and its `Ready` condition.
    pub(super) fn readiness(&self, outbound: &OutboundService, derived: &ObjectKey) -> ImportReadiness {
        let import = &outbound.import;
        if import.service_type == ServiceType::Headless {
            let families = import.ip_families.clone();
            // Clients of a headless import connect from this cluster's IP families directly to the endpoints.
            let state = self.ready(outbound, "this cluster", &self.context.families);
            return ImportReadiness { state, addresses: Vec::new(), families };
        }
        let families = self.families(&import.ip_families, derived);
        let unsupported = self.unsupported(&import.ip_families);
        if families.is_empty() {
            let state = unsupported.unwrap_or(ReadyState::WaitingForAddress);
            return ImportReadiness { state, addresses: Vec::new(), families };
        }
        let seen = self.derived(derived);
        let addresses = derived::matching_addresses(&self.existing_addresses(derived), &families);
        let state = match (seen, &self.feedback.taken_addresses) {
            (Some(_), _) if addresses.len() == families.len() => {
                unsupported.unwrap_or_else(|| self.ready(outbound, "the import", &families))
            }
            (None, Some(in_use)) if *in_use == addresses => {
                ReadyState::not_ready("Pending", taken_message(in_use))
            }
            _ => ReadyState::WaitingForAddress,
        };
        ImportReadiness { state, addresses, families }
    }

    /// The condition for a service whose IP families this cluster does not support; `None` if it supports one.
    fn unsupported(&self, of_import: &[IpFamily]) -> Option<ReadyState> {
        let own = &self.context.families;
        if of_import.is_empty() || of_import.iter().any(|family| own.contains(family)) {
            return None;
        }
        let (theirs, ours) = (show(of_import), show(own));
        let message =
            format!("the service has {theirs} addresses, but Services of this cluster can only have {ours}");
        Some(ReadyState::not_ready(IP_FAMILY_NOT_SUPPORTED, message))
    }

    /// The `Ready` condition of an import that has its addresses: true if some client can connect over `families`. `subject`
    /// is what messages call the owner of those families: "the import" or "this cluster".
    fn ready(&self, outbound: &OutboundService, subject: &str, families: &[IpFamily]) -> ReadyState {
        let import = &outbound.import;
        let context = ReachContext::of(import, ImportDataplane::KubeProxy, |cluster| {
            self.sources.common.has_gateways(cluster)
        });
        let gaps = match reach(import, &context.with_gateway_ports(self.has_gateways_for(import, families))) {
            Ok(gaps) => gaps,
            Err(UnreachableImport { reason, message }) => {
                return ReadyState::not_ready(&reason, shorten(message));
            }
        };
        if let Some((clusters, theirs)) = of_other_families(&outbound.import, families) {
            let clusters = clusters.into_iter().map(ClusterName::as_str).collect::<Vec<_>>().join(", ");
            let (theirs, ours) = (show(&theirs.into_iter().collect::<Vec<_>>()), show(families));
            let message = format!(
                "no ready endpoint is reached from this cluster: those of {clusters} have {theirs} addresses, but {subject} has \
                 {ours}; give the Service there {ours} as well"
            );
            return ReadyState::not_ready(IP_FAMILY_NOT_SUPPORTED, shorten(message));
        }
        // Report a shortage of gateway ports as a failure only if this cluster has gateways.
        let short =
            remote_networks::shortage(import, &self.feedback.gateway_ports, self.context.address_budget);
        if let Some(message) = short.filter(|_| !self.context.gateways.listening.is_empty()) {
            return ReadyState::not_ready("Failed", message);
        }
        if self.awaits_first_address(import) {
            return ReadyState::WaitingForGateways;
        }
        ReadyState::Ready(ready_message(&outbound.import, &gaps))
    }

    /// The derived Service's IP families: its existing ones, then the import's, as far as this cluster supports them. A
    /// family that the import dropped stays, so that a change of exporters never removes an address.
    fn families(&self, of_import: &[IpFamily], derived: &ObjectKey) -> Vec<IpFamily> {
        let own = &self.context.families;
        let wanted = match of_import {
            [] => own.get(..1).unwrap_or_default(),
            some => some,
        };
        let mut families: Vec<IpFamily> = Vec::new();
        for family in
            self.existing_addresses(derived).into_iter().map(family_of).chain(wanted.iter().copied())
        {
            if own.contains(&family) && !families.contains(&family) {
                families.push(family);
            }
        }
        families
    }

    /// The derived Service's addresses, or the import's if the Service is missing or has none.
    fn existing_addresses(&self, derived: &ObjectKey) -> Vec<IpAddr> {
        let service = self.derived(derived).filter(|service| !service.addresses.is_empty());
        service.or(self.observed.import()).map(|seen| seen.addresses.clone()).unwrap_or_default()
    }
}

/// The message of a ready import: its exporters, and any collisions of ports and reachability gaps.
fn ready_message(import: &Import, gaps: &ReachabilityGaps) -> String {
    let clusters: Vec<&str> = import.clusters.iter().map(ClusterName::as_str).collect();
    let mut message = format!("exported by {}", clusters.join(", "));
    if import.internal_traffic_policy == InternalTrafficPolicy::Local {
        message.push_str(
            "; internalTrafficPolicy Local: a client without a proxy reaches only endpoints on its own node",
        );
    }
    with_notes(
        message,
        &Vec::from_iter(instances::port_collisions(import).into_iter().chain(gaps.sentences())),
    )
}

/// The clusters and IP families of the endpoints, if there are some and none is in `families`. A gateway or an exit counts as
/// reachable in any family.
fn of_other_families<'a>(
    import: &'a Import,
    families: &[IpFamily],
) -> Option<(BTreeSet<&'a ClusterName>, BTreeSet<IpFamily>)> {
    let (mut clusters, mut theirs) = (BTreeSet::new(), BTreeSet::new());
    for candidate in &import.candidates {
        match &candidate.path {
            CandidateRoute::Direct { address, .. }
                if *address != EXIT_ADDRESS && !families.contains(&family_of(*address)) =>
            {
                clusters.insert(&candidate.cluster);
                theirs.insert(family_of(*address));
            }
            CandidateRoute::Direct { .. } | CandidateRoute::Gateway { .. } => return None,
        }
    }
    (!clusters.is_empty()).then_some((clusters, theirs))
}

fn show(families: &[IpFamily]) -> String {
    families.iter().map(|f| f.as_str()).collect::<Vec<_>>().join(" and ")
}
