//! State invariants, one function each.

use super::{InvariantViolation, error};
use crate::state::{Cluster, ExportTally, MAX_ADMIN_RESULTS, State};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) const STATE_INVARIANTS: &[fn(&State) -> Vec<InvariantViolation>] = &[
    names_are_indexed,
    trust_domains_are_indexed,
    interests_are_indexed,
    exports_are_indexed,
    export_sizes_are_tallied,
    services_are_indexed,
    shards_belong_to_members,
    exports_are_granted,
    lanes_join_members,
    ids_are_below_their_counters,
    observations_are_unique,
    bundles_are_of_their_clusters,
    endpoints_are_of_their_clusters,
    tokens_point_to_members,
    admissions_are_of_their_clusters,
    results_are_bounded,
    limits_are_kept,
    ownership_is_of_members_and_exports,
];

fn ownership_is_of_members_and_exports(state: &State) -> Vec<InvariantViolation> {
    let invalid = state.ownership.iter().filter(|(service, record)| {
        let is_sent = |object| state.exporters(service).any(|exporter| exporter.copy_of(object).is_some());
        state.shards_of(service).next().is_none()
            || !record.precedence.iter().all(|id| state.clusters.contains_key(id))
            || !record.retained.iter().all(is_sent)
    });
    invalid
        .map(|(service, _)| {
            error(service, "its ownership names a cluster, an export or an object that is gone")
        })
        .collect()
}

fn names_are_indexed(state: &State) -> Vec<InvariantViolation> {
    let built: imbl::OrdMap<_, _> = state.clusters.values().map(|c| (c.name.clone(), c.id)).collect();
    check_index(built == state.by_name && built.len() == state.clusters.len(), "by_name")
}

fn trust_domains_are_indexed(state: &State) -> Vec<InvariantViolation> {
    let built: imbl::OrdMap<_, _> = state.clusters.values().map(|c| (c.trust_domain.clone(), c.id)).collect();
    check_index(built == state.by_trust_domain && built.len() == state.clusters.len(), "by_trust_domain")
}

fn interests_are_indexed(state: &State) -> Vec<InvariantViolation> {
    let of = |c: &Arc<Cluster>| c.interest.iter().map(|n| (n.clone(), c.id)).collect::<Vec<_>>();
    let built: imbl::OrdSet<_> = state.clusters.values().flat_map(of).collect();
    check_index(built == state.interested, "interested")
}

fn exports_are_indexed(state: &State) -> Vec<InvariantViolation> {
    let built: imbl::OrdSet<_> = state.shards.keys().map(|(service, id)| (*id, service.clone())).collect();
    check_index(built == state.exported, "exported")
}

fn export_sizes_are_tallied(state: &State) -> Vec<InvariantViolation> {
    let mut built = std::collections::BTreeMap::<_, ExportTally>::new();
    for ((_, id), shard) in &state.shards {
        let tally = built.entry(*id).or_default();
        *tally = tally.with(None, Some(shard));
    }
    let weight: u64 = built.values().map(|tally| tally.bytes).sum();
    let mut notes = check_index(built.iter().eq(&state.tallies), "tallies");
    notes.extend(check_index(weight == state.exports_bytes, "exports_weight"));
    notes
}

fn services_are_indexed(state: &State) -> Vec<InvariantViolation> {
    let mut built = State::empty();
    for ((service, id), shard) in &state.shards {
        built.set_shard(service, *id, Some(shard.clone()));
    }
    let is_counted = state.service_index.count == state.services().count();
    check_index(is_counted && built.service_index == state.service_index, "service_index")
}

fn check_index(holds: bool, index: &str) -> Vec<InvariantViolation> {
    if holds {
        Vec::new()
    } else {
        vec![error(format!("index {index}"), "the index disagrees with the records")]
    }
}

fn shards_belong_to_members(state: &State) -> Vec<InvariantViolation> {
    let orphans = state.shards.keys().filter(|(_, id)| !state.clusters.contains_key(id));
    orphans
        .map(|(service, id)| error(service, format!("exported by cluster {id}, which is not a member")))
        .collect()
}

fn exports_are_granted(state: &State) -> Vec<InvariantViolation> {
    let granted = |service: &crate::name::ServiceKey, id| {
        state.clusters.get(id).is_none_or(|cluster| cluster.exports.covers(&service.namespace))
    };
    let beyond = state.shards.keys().filter(|(service, id)| !granted(service, id));
    beyond.map(|(service, id)| error(service, format!("outside the export grant of cluster {id}"))).collect()
}

fn lanes_join_members(state: &State) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for cluster in state.clusters.values() {
        for target in cluster.lanes.keys() {
            if *target == cluster.id || !state.clusters.contains_key(target) {
                let sentence = format!("it has a lane to {target}, which is not another member");
                notes.push(error(format!("cluster {}", cluster.name), sentence));
            }
        }
    }
    notes
}

fn ids_are_below_their_counters(state: &State) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    if state.clusters.keys().any(|id| id.0 >= state.meta.next_cluster) {
        notes.push(error("next_cluster", "an id would be assigned twice"));
    }
    if state.servers.keys().any(|id| id.0 >= state.meta.next_server) {
        notes.push(error("next_server", "an id would be assigned twice"));
    }
    if state.shards.values().any(|shard| shard.observed >= state.meta.next_observed) {
        notes.push(error("next_observed", "a new export would sort as older than an existing one"));
    }
    notes
}

fn observations_are_unique(state: &State) -> Vec<InvariantViolation> {
    let mut seen = BTreeSet::new();
    let twice = state.shards.iter().filter(|(_, shard)| !seen.insert(shard.observed));
    twice
        .map(|((service, id), _)| {
            error(
                service,
                format!("the export of cluster {id} shares its observation number with another export"),
            )
        })
        .collect()
}

fn bundles_are_of_their_clusters(state: &State) -> Vec<InvariantViolation> {
    let invalid = state.clusters.values().filter(|cluster| {
        cluster.bundle.as_ref().is_some_and(|bundle| bundle.trust_domain != cluster.trust_domain)
    });
    invalid
        .map(|cluster| {
            error(format!("cluster {}", cluster.name), "its bundle belongs to another trust domain")
        })
        .collect()
}

fn endpoints_are_of_their_clusters(state: &State) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for ((service, id), shard) in &state.shards {
        let Some(cluster) = state.clusters.get(id) else { continue };
        for endpoint in shard.endpoints.iter() {
            let own = endpoint.spiffe_id.as_ref().is_none_or(|id| *id.trust_domain() == cluster.trust_domain);
            if !own {
                notes.push(error(
                    service,
                    format!("endpoint {} does not belong to cluster {}", endpoint.id, cluster.name),
                ));
            }
        }
    }
    notes
}

fn tokens_point_to_members(state: &State) -> Vec<InvariantViolation> {
    let joined = state.tokens.values().filter_map(|token| token.consumed.as_ref()?.cluster);
    let invalid = joined.filter(|id| !state.clusters.contains_key(id));
    invalid
        .map(|id| error("tokens", format!("a token was consumed by cluster {id}, which is no member")))
        .collect()
}

fn admissions_are_of_their_clusters(state: &State) -> Vec<InvariantViolation> {
    let invalid = state.admissions.iter().filter(|(name, admission)| {
        let member = state.cluster_named(name);
        admission.cluster != **name || member.is_some_and(|m| m.trust_domain != admission.trust_domain)
    });
    invalid
        .map(|(name, _)| {
            error(format!("admission of {name}"), "it belongs to another cluster or trust domain")
        })
        .collect()
}

fn results_are_bounded(state: &State) -> Vec<InvariantViolation> {
    let keys: BTreeSet<_> = state.admin_results.values().map(|result| (&result.by, result.key)).collect();
    if state.admin_results.len() > MAX_ADMIN_RESULTS || keys.len() != state.admin_results.len() {
        return vec![error("admin results", "there are too many, or an idempotency key occurs twice")];
    }
    Vec::new()
}

fn limits_are_kept(state: &State) -> Vec<InvariantViolation> {
    let limits = &state.meta.limits;
    let mut notes = Vec::new();
    for cluster in state.clusters.values() {
        let over = state.services_of(cluster.id).count() > limits.services as usize
            || cluster.gateways.len() > limits.gateways as usize
            || cluster.interest.len() > limits.namespaces as usize;
        if over {
            notes.push(error(format!("cluster {}", cluster.name), "it exceeds a limit"));
        }
    }
    let big = state.shards.iter().filter(|(_, shard)| shard.endpoints.len() > limits.endpoints as usize);
    notes.extend(big.map(|((service, id), _)| {
        error(service, format!("cluster {id} has too many endpoints for this service"))
    }));
    notes
}
