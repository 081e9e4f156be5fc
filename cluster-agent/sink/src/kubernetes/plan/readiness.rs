//! Computes an import's addresses and its `Ready` condition.

use super::{Planner, WAITING, taken_message};
use crate::kubernetes::cache::object::ObjectKey;
use crate::kubernetes::objects::{derived, remote_networks};
use sealane_agent_model::desired::{Draft, family_of, shorten, with_notes};
use sealane_agent_model::proxy_config::Outbound;
use sealane_core::compute::reachability::{Front, Gaps, Ground, OutOfReach, reach};
use sealane_core::model::service::{InternalTrafficPolicy, IpFamily, ServiceType};
use sealane_core::name::ClusterName;
use sealane_core::view::{Import, Path};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The condition reason for an import whose IP families, or its endpoints', are not this cluster's.
pub const UNSUPPORTED: &str = "IPFamilyNotSupported";

/// An import's `Ready` condition, addresses and IP families.
pub(super) struct Standing {
    pub(super) draft: Draft,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) families: Vec<IpFamily>,
}

impl Planner<'_> {
    /// Computes the import's addresses and its `Ready` condition.
    pub(super) fn standing(&self, outbound: &Outbound, derived: &ObjectKey) -> Standing {
        let import = &outbound.import;
        if import.service_type == ServiceType::Headless {
            let families = import.ip_families.clone();
            // Clients of a headless import connect from this cluster's IP families directly to the endpoints.
            let draft = self.ready(outbound, "this cluster", &self.setting.families);
            return Standing { draft, addresses: Vec::new(), families };
        }
        let families = self.families(&import.ip_families, derived);
        let unsupported = self.unsupported(&import.ip_families);
        if families.is_empty() {
            let draft =
                unsupported.unwrap_or_else(|| Draft::new("Ready", "False", "Pending", WAITING.to_owned()));
            return Standing { draft, addresses: Vec::new(), families };
        }
        let pending = |message: String| Draft::new("Ready", "False", "Pending", message);
        let seen = self.derived(derived);
        let addresses = derived::fitting(&self.held(derived), &families);
        let draft = match (seen, &self.learnt.taken) {
            (Some(_), _) if addresses.len() == families.len() => {
                unsupported.unwrap_or_else(|| self.ready(outbound, "the import", &families))
            }
            (None, Some(taken)) if *taken == addresses => pending(taken_message(taken)),
            _ => pending(WAITING.to_owned()),
        };
        Standing { draft, addresses, families }
    }

    /// The condition for a service whose IP families this cluster does not support; `None` if it supports one.
    fn unsupported(&self, of_import: &[IpFamily]) -> Option<Draft> {
        let own = &self.setting.families;
        if of_import.is_empty() || of_import.iter().any(|family| own.contains(family)) {
            return None;
        }
        let (theirs, ours) = (show(of_import), show(own));
        let message =
            format!("the service has {theirs} addresses, but Services of this cluster can only have {ours}");
        Some(Draft::new("Ready", "False", UNSUPPORTED, message))
    }

    /// The `Ready` condition of an import that has its addresses: true if some client can connect over `families`. `subject`
    /// names their owner in messages.
    fn ready(&self, outbound: &Outbound, who: &str, families: &[IpFamily]) -> Draft {
        let import = &outbound.import;
        let ground = Ground::of(import, Front::KubeProxy, |cluster| self.sources.common.stands_in(cluster));
        let gaps = match reach(import, &ground.with_doors(self.is_opened(import, families))) {
            Ok(gaps) => gaps,
            Err(OutOfReach { reason, message }) => {
                return Draft::new("Ready", "False", &reason, shorten(message));
            }
        };
        if let Some((clusters, theirs)) = of_other_families(&outbound.import, families) {
            let clusters = clusters.into_iter().map(ClusterName::as_str).collect::<Vec<_>>().join(", ");
            let (theirs, ours) = (show(&theirs.into_iter().collect::<Vec<_>>()), show(families));
            let message = format!(
                "no ready endpoint is reached from this cluster: those of {clusters} have {theirs} addresses, but {who} has \
                 {ours}; give the Service there {ours} as well"
            );
            return Draft::new("Ready", "False", UNSUPPORTED, shorten(message));
        }
        // A shortage of gateway ports matters only if there are gateways.
        let short = remote_networks::shortage(import, &self.learnt.doors, self.setting.addressed);
        if let Some(message) = short.filter(|_| !self.setting.gateways.listening.is_empty()) {
            return Draft::new("Ready", "False", "Failed", message);
        }
        Draft::new("Ready", "True", "Ready", ready_message(&outbound.import, &gaps))
    }

    /// The derived Service's IP families: its existing ones, then the import's, as far as this cluster supports them. A
    /// family that the import dropped stays, so that a change of exporters never removes an address.
    fn families(&self, of_import: &[IpFamily], derived: &ObjectKey) -> Vec<IpFamily> {
        let own = &self.setting.families;
        let wanted = match of_import {
            [] => own.get(..1).unwrap_or_default(),
            some => some,
        };
        let mut families: Vec<IpFamily> = Vec::new();
        for family in self.held(derived).into_iter().map(family_of).chain(wanted.iter().copied()) {
            if own.contains(&family) && !families.contains(&family) {
                families.push(family);
            }
        }
        families
    }

    /// The derived Service's addresses, or the import's if the Service is missing or has none.
    fn held(&self, derived: &ObjectKey) -> Vec<IpAddr> {
        let service = self.derived(derived).filter(|service| !service.addresses.is_empty());
        service.or(self.scene.import()).map(|seen| seen.addresses.clone()).unwrap_or_default()
    }
}

/// The message of a ready import: its exporters, and any reachability gaps.
fn ready_message(import: &Import, gaps: &Gaps) -> String {
    let clusters: Vec<&str> = import.clusters.iter().map(ClusterName::as_str).collect();
    let mut message = format!("exported by {}", clusters.join(", "));
    if import.internal_traffic_policy == InternalTrafficPolicy::Local {
        message.push_str(
            "; internalTrafficPolicy Local: a client without a proxy reaches only endpoints on its own node",
        );
    }
    with_notes(message, &gaps.sentences())
}

/// The clusters and IP families of the endpoints, if there are some and none is in `families`. A gateway counts as reachable
/// in any family.
fn of_other_families<'a>(
    import: &'a Import,
    families: &[IpFamily],
) -> Option<(BTreeSet<&'a ClusterName>, BTreeSet<IpFamily>)> {
    let (mut clusters, mut theirs) = (BTreeSet::new(), BTreeSet::new());
    for candidate in &import.candidates {
        match &candidate.path {
            Path::Direct { address, .. } if !families.contains(&family_of(*address)) => {
                clusters.insert(&candidate.cluster);
                theirs.insert(family_of(*address));
            }
            Path::Direct { .. } | Path::Gateway { .. } => return None,
        }
    }
    (!clusters.is_empty()).then_some((clusters, theirs))
}

fn show(families: &[IpFamily]) -> String {
    families.iter().map(|f| f.as_str()).collect::<Vec<_>>().join(" and ")
}
