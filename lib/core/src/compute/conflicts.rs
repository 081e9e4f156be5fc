//! Detects and describes conflicts between the exports of one service (KEP-1645).

use super::imports::{ValidExport, families};
use super::ports;
use crate::model::service::{ExportSpec, IpFamily, Port, ServiceType, TRAFFIC_POLICY_ANNOTATION};
use crate::view::{Conflict, ConflictField};
use std::collections::{BTreeMap, BTreeSet};

const CONFLICT_FIELDS: [ConflictField; 9] = [
    ConflictField::Port,
    ConflictField::Type,
    ConflictField::SessionAffinity,
    ConflictField::SessionAffinityConfig,
    ConflictField::InternalTrafficPolicy,
    ConflictField::TrafficDistribution,
    ConflictField::Labels,
    ConflictField::Annotations,
    ConflictField::IpFamily,
];

/// Returns the conflicts between the exports, which are sorted oldest first and not empty. `merged` is their merge result.
pub(super) fn conflicts(valid_exports: &[ValidExport<'_>], merged: &ExportSpec) -> Vec<Conflict> {
    CONFLICT_FIELDS.into_iter().filter_map(|field| conflict(valid_exports, merged, field)).collect()
}

fn conflict(
    valid_exports: &[ValidExport<'_>],
    merged: &ExportSpec,
    field: ConflictField,
) -> Option<Conflict> {
    let (oldest, first) = *valid_exports.first()?;
    let disagree = valid_exports.iter().filter(|(_, spec)| !agrees(field, spec, first, merged)).count();
    if disagree == 0 {
        return None;
    }
    let winner = match field {
        ConflictField::IpFamily => families(valid_exports).map_or(oldest, |(cluster, _)| cluster),
        _ => oldest,
    };
    let ((subject, source), all) = (field_wording(field), valid_exports.len());
    let value = shorten(&merged_value(field, merged));
    let mut message = format!(
        "Conflicting {subject}. Using \"{value}\" {source} \"{winner}\". {disagree}/{all} clusters disagree."
    );
    match field {
        ConflictField::Port => {
            message.extend(truncated_sentences(&ports::contradictions(valid_exports, &merged.ports)))
        }
        ConflictField::Annotations => message.extend(truncated_sentences(&overruled(valid_exports, first))),
        _ => {}
    }
    Some(Conflict { field, message })
}

/// Whether an export matches the oldest export in one property. IP families are compared with the oldest export that has
/// any.
fn agrees(field: ConflictField, spec: &ExportSpec, first: &ExportSpec, merged: &ExportSpec) -> bool {
    // Session affinity has no effect on a headless import, so it cannot conflict there.
    let headless = merged.service_type == ServiceType::Headless;
    match field {
        ConflictField::Port => port_set(spec) == port_set(first),
        ConflictField::Type => spec.service_type == first.service_type,
        ConflictField::SessionAffinity => headless || spec.session_affinity == first.session_affinity,
        ConflictField::SessionAffinityConfig => {
            headless || spec.session_affinity_timeout_s == first.session_affinity_timeout_s
        }
        ConflictField::InternalTrafficPolicy => spec.internal_traffic_policy == first.internal_traffic_policy,
        ConflictField::TrafficDistribution => spec.traffic_distribution == first.traffic_distribution,
        ConflictField::Labels => spec.labels == first.labels,
        ConflictField::Annotations => {
            let exported = |spec: &ExportSpec| {
                let mut exported = spec.annotations.clone();
                exported.remove(TRAFFIC_POLICY_ANNOTATION);
                exported
            };
            exported(spec) == exported(first) && !is_overruled(spec, first)
        }
        ConflictField::IpFamily => {
            let has = |spec: &ExportSpec, family| spec.ip_families.contains(family);
            // An export with extra IP families is no conflict, because every import address still reaches all exporters. A
            // headless import has no addresses and exposes the endpoints of each family, so its families must match.
            spec.ip_families.is_empty()
                || (merged.ip_families.iter().all(|f| has(spec, f))
                    && (!headless || spec.ip_families.iter().all(|f| has(merged, f))))
        }
    }
}

/// Whether an export sets a traffic policy that differs from the oldest export's. An export without one agrees.
fn is_overruled(spec: &ExportSpec, first: &ExportSpec) -> bool {
    spec.annotations
        .get(TRAFFIC_POLICY_ANNOTATION)
        .is_some_and(|chosen| first.annotations.get(TRAFFIC_POLICY_ANNOTATION) != Some(chosen))
}

/// Describes each export whose traffic policy has no effect.
fn overruled(valid_exports: &[ValidExport<'_>], first: &ExportSpec) -> Vec<String> {
    let overruled = valid_exports.iter().filter(|(_, spec)| is_overruled(spec, first));
    let sentences = overruled.map(|(cluster, spec)| {
        let chosen = spec.annotations.get(TRAFFIC_POLICY_ANNOTATION).map_or("", String::as_str);
        format!("{TRAFFIC_POLICY_ANNOTATION}={chosen} in {cluster} has no effect: the oldest service export decides")
    });
    sentences.collect()
}

/// Formats the merged value of a field, which importers get.
fn merged_value(field: ConflictField, merged: &ExportSpec) -> String {
    match field {
        ConflictField::Port => show_ports(&merged.ports),
        ConflictField::Type => merged.service_type.as_str().to_owned(),
        ConflictField::SessionAffinity => merged.session_affinity.as_str().to_owned(),
        ConflictField::SessionAffinityConfig => show_timeout(merged),
        ConflictField::InternalTrafficPolicy => merged.internal_traffic_policy.as_str().to_owned(),
        ConflictField::TrafficDistribution => {
            merged.traffic_distribution.clone().unwrap_or_else(|| "none".to_owned())
        }
        ConflictField::Labels => show_map(&merged.labels),
        ConflictField::Annotations => show_map(&merged.annotations),
        ConflictField::IpFamily => show_families(&merged.ip_families),
    }
}

/// Returns a conflicting field's name, and the phrase that says in the conflict message where its value comes from. Merged
/// fields do not come from the oldest export alone.
fn field_wording(field: ConflictField) -> (&'static str, &'static str) {
    const OLDEST: &str = "from oldest service export in";
    match field {
        ConflictField::Port => ("ports", "merged from all service exports, oldest first from the one in"),
        ConflictField::Type => ("type", OLDEST),
        ConflictField::SessionAffinity => ("sessionAffinity", OLDEST),
        ConflictField::SessionAffinityConfig => ("sessionAffinityConfig", OLDEST),
        ConflictField::InternalTrafficPolicy => ("internalTrafficPolicy", OLDEST),
        ConflictField::TrafficDistribution => ("trafficDistribution", OLDEST),
        ConflictField::Labels => ("exportedLabels", OLDEST),
        ConflictField::Annotations => ("exportedAnnotations", OLDEST),
        ConflictField::IpFamily => ("ipFamilies", OLDEST),
    }
}

/// Formats the first three sentences for a conflict message, followed by "And N more." if there are others.
fn truncated_sentences(sentences: &[String]) -> impl Iterator<Item = String> {
    const MOST: usize = 3;
    let more = sentences.len().saturating_sub(MOST);
    let rest = (more > 0).then(|| format!(" And {more} more."));
    sentences.iter().take(MOST).map(|sentence| format!(" {}.", shorten(sentence))).chain(rest)
}

fn port_set(spec: &ExportSpec) -> BTreeSet<&Port> {
    spec.ports.iter().collect()
}

fn show_ports(ports: &[Port]) -> String {
    ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn show_timeout(spec: &ExportSpec) -> String {
    spec.session_affinity_timeout_s.map_or_else(|| "none".to_owned(), |s| format!("timeoutSeconds: {s}"))
}

fn show_map(map: &BTreeMap<String, String>) -> String {
    map.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

fn show_families(families: &[IpFamily]) -> String {
    families.iter().map(|family| family.as_str()).collect::<Vec<_>>().join(",")
}

/// Truncates a value to fit a condition's message.
fn shorten(value: &str) -> String {
    const MOST: usize = 160;
    if value.chars().count() <= MOST {
        return value.to_owned();
    }
    let truncated: String = value.chars().take(MOST).collect();
    format!("{truncated}…")
}
