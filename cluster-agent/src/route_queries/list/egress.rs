//! Describes an EgressPolicy for `sealane policies`.

use super::{MAX_ENTRIES_PER_OBJECT, bounded, condition, is_selected};
use sealane_agent_model::desired::ConditionDraft;
use sealane_agent_model::index::{ClusterIndex, IndexedEgressPolicy, PolicyKey};
use sealane_agent_model::truncated_list::TruncatedList;
use sealane_api::config_objects::{ConfigFilter, ConfigObject};
use sealane_core::name::ClusterName;
use sealane_route::access::PolicyMode;
use sealane_route::egress::{EgressProtocol, EgressRule};

/// `None` if the filter excludes the policy. A service selects the policies of its pods, and those that name it as an exit.
pub(super) fn listed_policy(
    cluster: &ClusterName,
    index: &ClusterIndex,
    key: &PolicyKey,
    conditions: Vec<ConditionDraft>,
    filter: &ConfigFilter,
) -> Option<ConfigObject> {
    let policy = index.egress_policies.get(key)?;
    let services = index.services_matching(key, &policy.selector);
    let exits = policy.rules.iter().filter_map(|rule| Some(&rule.via.as_ref()?.service));
    is_selected(filter, &key.namespace, services.iter().chain(exits)).then(|| ConfigObject {
        cluster: cluster.to_string(),
        kind: IndexedEgressPolicy::KIND.to_owned(),
        namespace: key.namespace.to_string(),
        name: key.name.clone(),
        services: services.iter().take(MAX_ENTRIES_PER_OBJECT).map(ToString::to_string).collect(),
        gateways: Vec::new(),
        federated: false,
        description: bounded(describe(index, key, policy)),
        conditions: conditions.into_iter().map(condition).collect(),
        findings: Vec::new(),
    })
}

fn describe(index: &ClusterIndex, key: &PolicyKey, policy: &IndexedEgressPolicy) -> Vec<String> {
    let scope =
        if index.is_system(key.namespace.as_str()) { " in every namespace, as a ceiling" } else { "" };
    let mut lines = vec![match policy.selector.is_empty() {
        true => format!("applies to all pods{scope}"),
        false => format!("applies to the pods with {}{scope}", policy.selector),
    }];
    lines.extend((policy.mode == PolicyMode::Audit).then(|| "audit mode: it refuses nothing".to_owned()));
    let strict = Vec::from_iter(policy.strict.iter().map(|check| check.as_str())).join(", ");
    lines.extend((!strict.is_empty()).then(|| format!("strict: {strict}")));
    lines.extend(policy.rules.is_empty().then(|| "allows no outside destination".to_owned()));
    lines.extend(policy.rules.iter().map(describe_rule));
    lines
}

fn describe_rule(rule: &EgressRule) -> String {
    let mut destinations = TruncatedList::from_iter(&rule.hosts);
    rule.addresses.iter().for_each(|range| destinations.add(range));
    let mut listed = TruncatedList::from_iter(&rule.ports);
    rule.port_ranges.iter().for_each(|range| listed.add(range));
    let ports = match (&rule.ports[..], &rule.port_ranges[..]) {
        ([], []) => "all ports".to_owned(),
        ([port], []) => format!("port {port}"),
        _ => format!("ports {listed}"),
    };
    let protocol = match rule.protocol {
        Some(EgressProtocol::Tcp) => " (TCP)",
        Some(EgressProtocol::Udp) => " (UDP)",
        None => "",
    };
    let exit = rule
        .via
        .as_ref()
        .map(|via| format!(", via {} in {}", via.service, TruncatedList::from_iter(&via.clusters)));
    format!("allows {destinations} on {ports}{protocol}{}", exit.unwrap_or_default())
}
