//! Compares the shares of the Gateways' rules before and after a simulated change. Pure.

use super::shares::{TrafficModel, changes_settings, reachable_rules, rule_name};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::Translation;
use sealane_api::routes::{RuleShares, SharesChange, have_same_shares};
use sealane_ingress::config::VirtualHostKey;
use sealane_route::redact::ConfigSharing;
use sealane_route::table::{Backend, Rule};
use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;

/// The most changed rules that one answer lists. An outage can change thousands.
const MAX_LISTED_RULES: usize = 100;

/// One side of a comparison.
#[derive(Clone, Copy)]
pub(super) struct GatewayModel<'a> {
    pub(super) traffic: TrafficModel<'a>,
    pub(super) translation: &'a Translation,
}

/// How the traffic of one Gateway changes.
#[derive(Default)]
pub(super) struct GatewayDiff {
    /// For each listener and host name, the rules whose shares change.
    pub(super) changes: Vec<SharesChange>,
    /// The number of changed rules beyond the limit.
    pub(super) omitted_rules: u32,
    /// The rules that change in more than their backends.
    pub(super) changed_settings: BTreeSet<String>,
    /// The clusters that get traffic, before and after.
    pub(super) clusters: [BTreeSet<String>; 2],
}

/// A rule that can get traffic.
struct ReachableRule<'a> {
    rule: &'a Rule<Backend>,
    shares: RuleShares,
}

/// The rules of one host name, by their names.
type HostRules<'a> = BTreeMap<String, ReachableRule<'a>>;

impl<'a> GatewayModel<'a> {
    fn rules(self, gateway: &ObjectName, key: &VirtualHostKey) -> HostRules<'a> {
        let host = self.translation.gateways.get(gateway).and_then(|gateway| gateway.virtual_hosts.get(key));
        let mut rules = HostRules::new();
        for table in host.into_iter().flat_map(|host| &host.tables) {
            for rule in reachable_rules(table) {
                let shares = self.traffic.rule_shares(table.kind, rule);
                rules.insert(rule_name(table.kind, rule), ReachableRule { rule, shares });
            }
        }
        rules
    }
}

impl GatewayDiff {
    /// Fills `change` with the rules that differ, at most `budget` of them.
    fn add_host(&mut self, mut change: SharesChange, sides: &[HostRules<'_>; 2], budget: &mut usize) {
        for (clusters, rules) in self.clusters.iter_mut().zip(sides) {
            let backends = rules.values().flat_map(|rule| &rule.shares.backends);
            clusters.extend(backends.flat_map(|backend| backend.used_clusters().map(str::to_owned)));
        }
        for name in BTreeSet::from_iter(sides.iter().flat_map(BTreeMap::keys)) {
            let (old, new) = (sides[0].get(name), sides[1].get(name));
            if let Some((old, new)) = old.zip(new) {
                self.changed_settings.extend(changes_settings(old.rule, new.rule).then(|| name.clone()));
                if have_same_shares(from_ref(&old.shares), from_ref(&new.shares)) {
                    continue;
                }
            }
            if *budget == 0 {
                self.omitted_rules += 1;
            } else {
                *budget -= 1;
                change.before.extend(old.map(|rule| rule.shares.clone()));
                change.after.extend(new.map(|rule| rule.shares.clone()));
            }
        }
        if !change.before.is_empty() || !change.after.is_empty() {
            self.changes.push(change);
        }
    }
}

/// Both sides must have the same Gateways and listeners.
pub(super) fn compare_gateways<'a>(
    before: GatewayModel<'a>,
    after: GatewayModel<'a>,
) -> BTreeMap<ObjectName, GatewayDiff> {
    let (mut diffs, mut budget) = (BTreeMap::<_, GatewayDiff>::new(), MAX_LISTED_RULES);
    for (name, gateway) in &before.translation.gateways {
        let versions = after.translation.gateways.get(name).into_iter().chain([gateway]);
        for key in BTreeSet::from_iter(versions.flat_map(|version| version.virtual_hosts.keys())) {
            let Some(listener) =
                gateway.config.listeners.iter().find(|listener| listener.name == key.listener)
            else {
                continue;
            };
            let host = match before.traffic.sharing == ConfigSharing::NamesOnly {
                true => String::new(),
                false => format!(", host {}", key.hostname),
            };
            let change = SharesChange {
                cluster: before.traffic.cluster.to_string(),
                caller_namespace: None,
                parent: format!("Gateway {name} (listener {}{host})", listener.name),
                port: listener.port,
                before: Vec::new(),
                after: Vec::new(),
            };
            let sides = [before, after].map(|side| side.rules(name, key));
            diffs.entry(name.clone()).or_default().add_host(change, &sides, &mut budget);
        }
    }
    diffs
}
