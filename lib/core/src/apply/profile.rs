//! The parts of a catalog other than exports: profile (network, locality, probe addresses), gateways, trust bundle, interest
//! (imported namespaces) and lanes.

use super::capacity;
use super::draft::StateDraft;
use super::exports::{invalid, not_a_member};
use crate::apply::events::ClusterFact;
use crate::identity::ClusterId;
use crate::model::endpoint::{Gateway, GatewayAddress, Locality};
use crate::model::trust_bundle::Bundle;
use crate::name::{ClusterName, Namespace, NetworkName};
use crate::reply::{Refusal, RefusalCode};
use crate::state::{Cluster, Lane, LaneVerdict, NAMESPACE_OVERHEAD_BYTES};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of probe endpoints per cluster.
pub const MAX_PROBES: usize = 8;
/// Maximum number of root certificates in a trust bundle, and maximum size of each.
const MAX_ROOTS: usize = 8;
const MAX_ROOT_BYTES: usize = 8 * 1024;
/// How far a trust bundle's sequence number (its creation time) may be ahead of the log time, to allow for clock skew.
const BUNDLE_CLOCK_SKEW_WINDOW_MS: u64 = 86_400_000;

pub(super) fn put(
    draft: &mut StateDraft,
    id: ClusterId,
    network: &NetworkName,
    locality: &Locality,
    probes: &[GatewayAddress],
) -> Result<(), Refusal> {
    let Some(cluster) = draft.cluster(id) else { return Err(not_a_member()) };
    if probes.len() > MAX_PROBES {
        return Err(invalid(format!(
            "there are {} probe endpoints; at most {MAX_PROBES} are allowed",
            probes.len()
        )));
    }
    validate_addresses("probe endpoint", probes.iter())?;
    if cluster.network != *network {
        draft.edit(id, Some(ClusterFact::Network), |cluster| cluster.network = network.clone());
    }
    if cluster.locality != *locality {
        draft.edit(id, Some(ClusterFact::Locality), |cluster| cluster.locality = locality.clone());
    }
    if *cluster.probes != probes {
        draft.edit(id, Some(ClusterFact::Probes), |cluster| cluster.probes = Arc::new(probes.to_vec()));
    }
    Ok(())
}

pub(super) fn put_gateways(
    draft: &mut StateDraft,
    id: ClusterId,
    gateways: &[Gateway],
) -> Result<(), Refusal> {
    let Some(cluster) = draft.cluster(id) else { return Err(not_a_member()) };
    let max = draft.state.meta.limits.gateways as usize;
    if gateways.len() > max {
        return Err(invalid(format!("there are {} gateways; at most {max} are allowed", gateways.len())));
    }
    validate_addresses("gateway", gateways.iter().map(|gateway| &gateway.address))?;
    if *cluster.gateways != gateways {
        draft.edit(id, Some(ClusterFact::Gateways), |cluster| cluster.gateways = Arc::new(gateways.to_vec()));
    }
    Ok(())
}

fn validate_addresses<'a>(
    what: &str,
    addresses: impl Iterator<Item = &'a GatewayAddress>,
) -> Result<(), Refusal> {
    let mut seen = BTreeSet::new();
    for address in addresses {
        if address.port == 0 {
            return Err(invalid(format!("{what} {address}: port 0 is not a valid port")));
        }
        if !seen.insert(address) {
            return Err(invalid(format!("{what} {address} is there twice")));
        }
    }
    Ok(())
}

pub(super) fn put_bundle(draft: &mut StateDraft, id: ClusterId, bundle: &Bundle) -> Result<(), Refusal> {
    let Some(cluster) = draft.cluster(id) else { return Err(not_a_member()) };
    validate_bundle(&cluster, bundle)?;
    match cluster.bundle.as_deref() {
        Some(current) if current == bundle => Ok(()),
        Some(current) if blocks_replacement(draft, current, bundle) => Err(invalid(format!(
            "the bundle has the sequence number {}, but {} is already published: every change needs a higher number",
            bundle.sequence, current.sequence
        ))),
        _ => {
            let bundle = Arc::new(bundle.clone());
            draft.edit(id, Some(ClusterFact::Bundle), |cluster| cluster.bundle = Some(bundle));
            Ok(())
        }
    }
}

/// Whether the published trust bundle's sequence number (its creation time) prevents `bundle` from replacing it. A number
/// far in the future blocks no lower number; otherwise a cluster that lost its roots could not publish for years.
fn blocks_replacement(draft: &StateDraft, current: &Bundle, bundle: &Bundle) -> bool {
    let is_ahead = draft.state.meta.cluster_version >= 4
        && current.sequence > draft.now().0.saturating_add(BUNDLE_CLOCK_SKEW_WINDOW_MS);
    current.sequence == bundle.sequence || (current.sequence > bundle.sequence && !is_ahead)
}

fn validate_bundle(cluster: &Cluster, bundle: &Bundle) -> Result<(), Refusal> {
    if bundle.trust_domain != cluster.trust_domain {
        let rule = format!(
            "the bundle is of the trust domain {}, but cluster {} may publish only that of {}",
            bundle.trust_domain, cluster.name, cluster.trust_domain
        );
        return Err(Refusal::new(RefusalCode::Forbidden, rule));
    }
    if bundle.roots.is_empty() || bundle.roots.len() > MAX_ROOTS {
        return Err(invalid(format!(
            "a bundle must have 1 to {MAX_ROOTS} roots; this one has {}",
            bundle.roots.len()
        )));
    }
    if bundle.roots.iter().any(|root| root.is_empty() || root.len() > MAX_ROOT_BYTES) {
        return Err(invalid(format!("a root certificate must have 1 to {MAX_ROOT_BYTES} bytes")));
    }
    Ok(())
}

pub(super) fn put_interest(
    draft: &mut StateDraft,
    id: ClusterId,
    namespaces: &BTreeSet<Namespace>,
) -> Result<(), Refusal> {
    let Some(cluster) = draft.cluster(id) else { return Err(not_a_member()) };
    let max = draft.state.meta.limits.namespaces as usize;
    if namespaces.len() > max {
        return Err(invalid(format!("there are {} namespaces; at most {max} are allowed", namespaces.len())));
    }
    if *cluster.interest != *namespaces {
        let more = namespaces.len().saturating_sub(cluster.interest.len());
        capacity::check_capacity(&draft.state, more as u64 * NAMESPACE_OVERHEAD_BYTES)?;
        for gone in cluster.interest.difference(namespaces) {
            draft.state.interested.remove(&(gone.clone(), id));
        }
        draft.state.interested.extend(namespaces.difference(&cluster.interest).map(|new| (new.clone(), id)));
        let namespaces = Arc::new(namespaces.clone());
        draft.edit(id, Some(ClusterFact::Interest), |cluster| cluster.interest = namespaces);
    }
    Ok(())
}

/// Stores a cluster's lane verdicts: whether its health checks reach other members. The first verdicts of a session replace
/// all earlier ones. A lane to a non-member (often a cluster just removed) is named in the refusal, and the other lanes
/// still apply.
pub(super) fn put_lanes(
    draft: &mut StateDraft,
    id: ClusterId,
    lanes: &[(ClusterName, LaneVerdict, Option<u32>)],
) -> Result<(), Refusal> {
    let first = |c: &Arc<Cluster>| c.session.as_ref().is_some_and(|session| !session.synced);
    if draft.state.meta.cluster_version >= 3
        && let Some(cluster) = draft.cluster(id).filter(first)
    {
        let named: BTreeSet<&ClusterName> = lanes.iter().map(|(name, ..)| name).collect();
        let targets = cluster.lanes.keys().filter_map(|target| Some(&draft.state.clusters.get(target)?.name));
        let stale = targets.filter(|name| !named.contains(name)).cloned().collect();
        remove_lanes(draft, id, &stale);
    }
    let mut non_members = BTreeSet::new();
    for (name, verdict, rtt_us) in lanes {
        match draft.state.by_name.get(name).copied().filter(|target| *target != id) {
            Some(target) => put_lane(draft, id, target, *verdict, *rtt_us),
            None => {
                non_members.insert(name.as_str());
            }
        }
    }
    if non_members.is_empty() {
        return Ok(());
    }
    let names: Vec<&str> = non_members.into_iter().collect();
    let rule = format!("a lane targets {}, which is not another member of this federation", names.join(", "));
    Err(Refusal::new(RefusalCode::NotFound, rule))
}

/// Removes a cluster's lanes (its health check verdicts on other clusters). Unknown lanes and lanes to removed clusters are
/// ignored.
pub(super) fn remove_lanes(draft: &mut StateDraft, id: ClusterId, targets: &BTreeSet<ClusterName>) {
    for name in targets {
        let target = draft.state.by_name.get(name).copied();
        let lane_target =
            draft.cluster(id).and_then(|cluster| target.filter(|t| cluster.lanes.contains_key(t)));
        if let Some(target) = lane_target {
            draft.edit(id, None, |cluster| {
                cluster.lanes.remove(&target);
            });
            draft.events.lanes.insert((id, target));
        }
    }
}

fn put_lane(
    draft: &mut StateDraft,
    id: ClusterId,
    target: ClusterId,
    verdict: LaneVerdict,
    rtt_us: Option<u32>,
) {
    let previous = draft.state.clusters.get(&id).and_then(|cluster| cluster.lanes.get(&target).copied());
    let verdict_changed = previous.is_none_or(|lane| lane.verdict != verdict);
    let since = previous.filter(|_| !verdict_changed).map_or(draft.now(), |lane| lane.since);
    let lane = Lane { verdict, since, rtt_us };
    if previous == Some(lane) {
        return;
    }
    draft.edit(id, None, |cluster| {
        cluster.lanes.insert(target, lane);
    });
    if verdict_changed {
        draft.events.lanes.insert((id, target));
    }
}
